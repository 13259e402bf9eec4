package sandbox

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// DefaultTemplate is the name that E2B's SDK sends if a program names no template.
const DefaultTemplate = "base"

const (
	packName        = "form-sandbox"
	defaultFormfile = "NAME " + packName + "\nNOCOPY\nINIT agent\nUSER username:user sudo:true\n"
)

// findTemplate returns the pack for the sandboxes of a template. It pulls an image only once.
func (p *Pool) findTemplate(ctx context.Context, c *client.Client, name string) (id cid.Cid, err error) {
	if name == DefaultTemplate {
		name = p.cfg.Template
	}
	err = c.WithStore(ctx, func(s *store.Store) error {
		if built, ok := p.built.Load(name); ok {
			id = built.(cid.Cid)
			if isComplete, err := s.Complete(ctx, id); isComplete || err != nil { // form pack prune may have removed it
				return err
			}
		}
		pk := packs.NewPacker(c, s)
		source, isBuilt, err := findSource(ctx, pk, name)
		if err != nil {
			return err
		}
		root, err := packs.Ensure(ctx, c, s, source)
		if err != nil {
			return err
		}
		if root.Run.Project != "" || root.Run.Confidential != "" || root.Run.PrivateFiles != "" {
			return usererr.Errorf(api.ExitUsage, "the template %s is confidential, has private files or belongs to a compose project", name).
				Hint("build a plain pack with {form pack build}")
		}
		if name != p.cfg.Template && !isBuilt {
			if err := refuseApp(ctx, c, name, source, root); err != nil {
				return err
			}
		}
		if id, err = pk.Sign(ctx, withoutApp(*root)); err == nil && isBuilt {
			p.built.Store(name, id)
		}
		return err
	})
	return id, err
}

// refuseApp keeps the code of the owner's apps from a program that has only the key of sandboxes.
func refuseApp(ctx context.Context, c *client.Client, name string, pack cid.Cid, root *rootnode.Root) error {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	isApp := func(s appspec.Spec) bool {
		return s.Labels[nodelabel.Tasks] == "" && (s.Name == root.Name || s.Pack == pack.String() || s.Fallback.Pack == pack.String())
	}
	if slices.ContainsFunc(au.Instances(), isApp) {
		return usererr.Errorf(api.ExitNotAllowed, "the template %s is the pack of an app, whose code the key of sandboxes may not read", name).
			Hint("its owner can allow that: {form sandbox serve --template %s}", name)
	}
	return nil
}

// findSource builds no folder or file, because the name comes from a program that must not read this machine's files.
func findSource(ctx context.Context, pk *packer.Packer, name string) (id cid.Cid, isBuilt bool, err error) {
	r := packer.Request{Source: name, Name: packName, Generated: true}
	if name == "" {
		if r.Source, err = os.MkdirTemp("", packName); err != nil {
			return id, false, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(r.Source)) }()
		if err := os.WriteFile(filepath.Join(r.Source, "Formfile"), []byte(defaultFormfile), 0o600); err != nil {
			return id, false, err
		}
	} else {
		id, err = packer.Resolve(ctx, pk.Store, name)
		if several, ok := errors.AsType[*packer.NameError](err); ok {
			return several.Matches[0], false, nil // the newest
		} else if err == nil || !packer.IsImageName(name) {
			return id, false, err
		}
	}
	draft, err := pk.Draft(ctx, r)
	if err == nil {
		id, err = pk.Finish(ctx, draft, packName, nil)
	}
	return id, true, err
}

// withoutApp keeps a pack's files, accounts, variables and size. Public ports would open a sandbox to everybody, and volumes
// would outlive it.
func withoutApp(root rootnode.Root) rootnode.Root {
	r := &root.Run
	root.Name, root.Source, r.DiskBytes = packName, nil, r.HostDisk()
	r.Entrypoint, r.Health, r.Expose, r.Volumes, r.Jobs, r.Partition, r.Sleep = nil, nil, nil, nil, nil, "", 0
	return root
}
