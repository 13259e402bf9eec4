package servers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// packageHead is how much of a package the server needs to read its control files, in bytes.
const packageHead = 512 << 10

// baseNewsLimit is how long a new node may take to learn which nodes have the base.
const baseNewsLimit = 20 * time.Second

// baseFile returns the name of the server's base in a release.
func (p *AddPlan) baseFile() string { return "base-debian12-" + p.server.arch() + ".car" }

// baseName returns its name in the network.
func (p *AddPlan) baseName() string { return formfile.BaseFor(formfile.DefaultFrom, p.server.arch()) }

func (p *AddPlan) openGivenFiles() (err error) {
	for _, given := range []struct {
		flag, path string
		file       *download.File
	}{{"--package", p.request.Package, &p.pack}, {"--base", p.request.Base, &p.base}} {
		if given.path == "" {
			continue
		}
		if *given.file, err = download.HashFile(given.path); errors.Is(err, download.ErrMissing) {
			return usererr.Errorf(api.ExitNotFound, "%s: %s does not exist", given.flag, given.path).Hint("check the path")
		} else if err != nil {
			return usererr.Errorf(api.ExitUsage, "%s: %w", given.flag, err)
		}
	}
	return nil
}

// planPackage lets the server's dpkg read the package, and compare it with the installed one.
func (p *AddPlan) planPackage(ctx context.Context) (err error) {
	s := p.server
	installed, isWhole := s.installed()
	if p.pack.Path == "" {
		p.pack, err = p.laptop.Release.Fetch(ctx, download.Package.For(s.arch()))
	}
	if errors.Is(err, download.ErrMissing) && isWhole && s.has("supported") && !p.request.isUpgrade {
		progress.Warn(ctx, KindServer, "%s keeps version %s: %v", p.host(), installed, err)
		p.version = installed
		return nil
	} else if e, ok := errors.AsType[*usererr.Error](err); ok {
		return e.Hint("or name a package with --package FILE")
	} else if err != nil {
		return err
	}
	file, err := os.Open(p.pack.Path)
	if err != nil {
		return err
	}
	defer file.Close()
	out, err := s.runStep(ctx,
		rootshell.Step{Name: "package", Vars: vars{"installed": installed}, Input: file, Size: min(p.pack.Size, packageHead)}, "read the package")
	if err != nil {
		return err
	}
	deb := parseFacts(out)
	switch p.version = deb.text("version"); {
	case deb.text("name") != "formation" || deb.text("arch") != s.arch():
		return usererr.Errorf(api.ExitUsage, "%s is not the package formation for %s", p.pack.Path, s.arch()).Hint("make deb builds it, and every release has it")
	case deb.has("older"):
		return refuse(p.host(), "has version %s, which is newer than the package's %s", installed, p.version).
			Hint("upgrade form on this machine, or name the newer package with --package FILE")
	case !deb.has("supported"):
		return usererr.Errorf(api.ExitUsage, "%s has version %s, which is older than form node add", p.pack.Path, p.version).
			Hint("use the package of this form's release")
	case isWhole && installed == p.version && cmp.Or(s.text("package-sum"), p.pack.SHA256) == p.pack.SHA256:
		p.pack = download.File{}
	case installed == "" || installed == p.version:
		p.addStep("install formation %s", p.version)
	default:
		p.addStep("upgrade formation from %s to %s; the VMs keep running", installed, p.version)
	}
	return nil
}

// findPublishedBase returns the CID of the network's base if a live node has it, and otherwise "".
func findPublishedBase(ctx context.Context, c *client.Client, name string) (string, error) {
	bases, err := packs.Bases(ctx, c)
	if err != nil {
		return "", err
	}
	at := slices.IndexFunc(bases, func(b api.Base) bool { return b.Trusted && b.Name == name })
	nodes, err := c.API().Nodes(ctx)
	if at < 0 || !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Live == "alive" && slices.Contains(n.Holds, bases[at].CID) }) {
		return "", err
	}
	return bases[at].CID, nil
}

// planBase makes sure that a new node can get a base, before anything changes.
func (p *AddPlan) planBase(ctx context.Context) (err error) {
	published := ""
	if p.swarm != nil && p.base.Path == "" {
		if published, err = findPublishedBase(ctx, p.swarm, p.baseName()); err != nil {
			return err
		}
	}
	switch {
	case p.settings.Witness && p.base.Path == "":
	case published != "" && p.isNew:
		p.fetchesBase = true
		p.addStep("fetch the base %s from the other nodes", p.baseName())
	case published == "" && p.isNew && (p.isFounder() || p.swarm != nil) || p.base.Path != "":
		p.addStep("upload the base %s", p.baseName())
		return p.findBaseFile(ctx)
	}
	return nil
}

// findBaseFile takes the given file, else the one beside the given package, else that of the release.
func (p *AddPlan) findBaseFile(ctx context.Context) (err error) {
	if p.base.Path == "" && p.request.Package != "" {
		if p.base, err = download.HashFile(filepath.Join(filepath.Dir(p.request.Package), p.baseFile())); !errors.Is(err, download.ErrMissing) {
			return err
		}
	}
	if p.base.Path != "" {
		return nil
	}
	p.base, err = p.laptop.Release.Fetch(ctx, download.Base.For(p.server.arch()))
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		return e.Hint("or name a base with --base FILE")
	}
	return err
}

// importBase checks the base's file, and stores it on this machine, where packs are built on it.
func (p *AddPlan) importBase(ctx context.Context) (id cid.Cid, err error) {
	err = p.laptop.Store.Use(ctx, func(s *store.Store) (err error) {
		if id, _, err = p.importBaseFile(ctx, s, p.base.Path); err != nil && ctx.Err() == nil {
			return usererr.Errorf(api.ExitUsage, "%w", err).Hint("name the file %s of a release with --base", p.baseFile())
		} else if err != nil {
			return err
		}
		if _, err := s.Resolve(p.baseName()); !errors.Is(err, store.ErrNotFound) && p.request.Base == "" {
			return err // the user's packs keep the base that they have
		}
		return s.SetName(p.baseName(), id, nil)
	})
	return id, err
}

func (p *AddPlan) importBaseFile(ctx context.Context, s *store.Store, path string) (id cid.Cid, b *rootnode.Base, err error) {
	defer progress.Start(ctx, KindServer, "checking the base").Done()
	file, err := os.Open(path)
	if err != nil {
		return id, nil, err
	}
	defer file.Close()
	if id, err = s.Import(ctx, file); err == nil {
		b, err = s.Base(ctx, id)
	}
	if err == nil && cmp.Or(b.Arch, "amd64") != p.server.arch() {
		err = fmt.Errorf("it is not for %s, the architecture of %s", p.server.arch(), p.host())
	}
	if err != nil {
		return id, nil, fmt.Errorf("cannot import a base from %s: %w", path, err)
	}
	return id, b, nil
}

// giveBase makes the node store the network's base. If the network has none, the node gets the file. imported
// is that file's CID, or undefined if it has not been read yet.
func (p *AddPlan) giveBase(ctx context.Context, node api.Node, imported cid.Cid) (err error) {
	title := "storing the base"
	keep := func(source string) error {
		return p.server.do(ctx, "base", vars{"source": source, "base": p.baseName()}, title, "store the base")
	}
	// The node that answers now may be the new one, which has yet to learn of the base and its holders.
	published := ""
	if _, err := poll(ctx, baseNewsLimit, func() (_ bool, err error) {
		published, err = findPublishedBase(ctx, p.swarm, p.baseName())
		return published != "" || !p.fetchesBase, err
	}); err != nil {
		return err
	}
	if published == "" && p.fetchesBase {
		progress.Note(ctx, KindServer, "no node that answers has the base any more, so it comes from this machine")
	}
	if published != "" && (p.request.Base == "" || imported.String() == published) {
		if _, err := cid.Decode(published); err != nil {
			return err
		}
		if slices.Contains(node.Holds, published) {
			title = "checking the base"
		}
		return keep(published)
	}
	if !imported.Defined() {
		if err := p.findBaseFile(ctx); err != nil {
			return err
		}
		if imported, err = p.importBase(ctx); err != nil {
			return err
		}
	}
	name, err := p.upload(ctx, p.base, ".car", "the base")
	if err == nil {
		err = keep(name)
	}
	if err != nil {
		return err
	}
	founder, err := admin.AsFounder(ctx, p.swarm)
	if founder == nil {
		return err
	}
	return founder.PublishBase(ctx, p.baseName(), imported.String())
}

// upload sends a file unless the server has it, and returns its name there.
func (p *AddPlan) upload(ctx context.Context, f download.File, extension, what string) (name string, err error) {
	name = f.SHA256 + extension
	if found, err := p.server.ask(ctx, "staged", vars{"file": name}); err != nil || found.has("staged") {
		return name, err
	}
	file, err := os.Open(f.Path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	task := progress.Start(ctx, KindServer, "uploading "+what)
	defer task.Done()
	task.State("uploading " + what)
	_, err = p.server.runStep(ctx, rootshell.Step{
		Name: "upload", Vars: vars{"file": name, "sum": f.SHA256}, Input: io.TeeReader(file, &meter{task: task, total: f.Size}), Size: f.Size,
	}, "store "+what)
	return name, err
}

// meter shows how much has been written to it.
type meter struct {
	task        *progress.Step
	done, total int64
}

func (m *meter) Write(b []byte) (int, error) {
	m.done += int64(len(b))
	m.task.Progress(m.done, m.total)
	return len(b), nil
}
