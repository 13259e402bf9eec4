package ship

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// CompletePack returns the pack that a request would ship, complete in the store.
func CompletePack(ctx context.Context, c *client.Client, r Request) (cid.Cid, *rootnode.Root, error) {
	p := &Plan{request: r}
	err := c.WithStore(ctx, func(s *store.Store) error {
		_, _, err := planPack(ctx, c, s, p)
		return err
	})
	return p.Pack, p.Root, err
}

// FetchLayers completes a pack in the store, and returns the files of its layers.
func FetchLayers(ctx context.Context, c *client.Client, s *store.Store, pack string) (root *rootnode.Root, files []string, err error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, nil, err
	}
	if root, err = packs.Ensure(ctx, c, s, id); err != nil {
		return nil, nil, err
	}
	for _, layer := range root.Layers {
		file, err := s.Path(layer)
		if err != nil {
			return nil, nil, err
		}
		files = append(files, file)
	}
	return root, files, nil
}

// planPack sets a plan's Before, Pack, Root and origin, and returns the instance's name.
func planPack(ctx context.Context, c *client.Client, s *store.Store, p *Plan) (au *crdt.Author, name string, err error) {
	if au, name, err = choosePack(ctx, c, s, p); err == nil {
		p.origin, err = planOrigin(ctx, c, p, au.Owner())
	}
	return au, name, err
}

// choosePack applies the overrides of this and earlier ships. An existing pack without overrides stays unchanged, which
// a rollback relies on.
func choosePack(ctx context.Context, c *client.Client, s *store.Store, p *Plan) (au *crdt.Author, name string, err error) {
	r := p.request
	d := r.Draft
	if r.Pack.Defined() {
		d = packer.Draft{ID: r.Pack}
	}
	exists := d.Root == nil
	if exists && !d.ID.Defined() {
		return nil, "", usererr.Errorf(api.ExitUsage, "the request names no pack")
	}
	if exists {
		if d.Root, err = packs.Ensure(ctx, c, s, d.ID); err != nil {
			return nil, "", err
		}
	}
	if au, err = c.LoadAuthorFor(ctx); err != nil {
		return nil, "", err
	}
	name = cmp.Or(r.Name, r.folder.name, cmp.Or(r.spec, &appspec.Spec{}).Name, d.Root.Name)
	if p.Before, err = findUpdateTarget(au.Instances(), r.Instance, name); err != nil {
		return nil, "", err
	}
	if !p.IsNew() && (r.New || r.spec != nil) {
		return nil, "", usererr.Errorf(api.ExitFailed, "%s was not created: %w", name, edit.ErrNameTaken).Hint("choose another name with --name")
	}
	if r.spec == nil && !r.isRollback() && d.Root.Run.Project == "" { // form up may move a service out of its VM
		if err := refuseServiceName(au.Instances(), cmp.Or(p.Before.Name, name)); err != nil {
			return nil, "", err
		}
	}
	if !r.Renames {
		name = cmp.Or(p.Before.Name, name)
	}
	if err := refuseOtherArch(ctx, c, s, p.Before, d.Root); err != nil {
		return nil, "", err
	}
	p.Pack, p.Root = d.ID, d.Root
	if exists && len(r.Overrides) == 0 {
		return au, name, nil
	}
	if !p.IsNew() && !exists {
		if d, err = keepKernel(ctx, c, s, p.Before.ID, d); err != nil {
			return nil, "", err
		}
	}
	if !p.IsNew() && d.DependsOnPresent() {
		if d, err = compareDraft(ctx, c, s, d, p.Before); err != nil {
			return nil, "", err
		}
	}
	own, err := packer.RecordedOverrides(d.Root.Run)
	var earlier packer.Overrides
	if err == nil && !r.Reset && !p.IsNew() {
		earlier, err = earlierOverrides(ctx, c, s, p.Before, d.Root)
	}
	if err != nil {
		return nil, "", err
	}
	earlier = earlier.Except(own)
	if kept := earlier.Except(r.Overrides); len(kept) > 0 {
		progress.Note(ctx, client.KindSettings, "%s keeps the flags of earlier ships: %s\nhint: --reset drops them", name, kept)
	}
	if p.Pack, err = packs.NewPacker(c, s).Finish(ctx, d, r.Name, earlier.MergedWith(r.Overrides)); err != nil {
		return nil, "", err
	}
	if !p.IsNew() && !exists && !r.DropCommits && !r.NewDisk {
		if present := c.FindRoot(ctx, s, p.Before.Pack); present != nil && present.Parent != nil {
			if p.Pack, err = KeepCommits(ctx, c, s, p.Before, present, p.Pack, false); err != nil {
				return nil, "", err
			}
		}
	}
	if p.Root, err = s.Pack(ctx, p.Pack); err != nil {
		return nil, "", fmt.Errorf("pack %s: %w", p.Pack, err)
	}
	return au, name, nil
}

func refuseOtherArch(ctx context.Context, c *client.Client, s *store.Store, before appspec.Spec, next *rootnode.Root) error {
	if before.ID == "" {
		return nil
	}
	base, err := s.Base(ctx, next.Base) // a draft has no Arch yet
	if err != nil || base.PackArch() == before.Labels[place.ArchLabel] {
		return err
	}
	i, err := c.API().Instance(ctx, before.ID)
	if arch := appinfo.BoundArch(i); err == nil && arch != "" {
		return usererr.Errorf(api.ExitUsage, "%s runs on %s, and the pack is for %s; nothing was changed", i.Name, arch, cmp.Or(base.Arch, place.DefaultArch)).
			Hint("build it with --platform linux/%s", arch).
			Hint("to change the architecture, ship it with another --name, and restore a backup of its volumes there: {form backup %s}", i.Name)
	}
	return err
}

// compareDraft returns an instance's present pack in place of a draft that differs only because its steps ran again.
func compareDraft(ctx context.Context, c *client.Client, s *store.Store, d packer.Draft, spec appspec.Spec) (packer.Draft, error) {
	present := c.FindRoot(ctx, s, spec.Pack)
	if present == nil {
		return d, ctx.Err()
	} else if !d.Repeats(present) {
		return d, d.CheckArgs(present)
	}
	d.ID, d.Root = cid.MustParse(spec.Pack), present
	progress.Note(ctx, client.KindSettings, "%s keeps its files, because its source is unchanged\nhint: to ship the results of a new build, add --no-cache",
		spec.Name)
	_, err := packs.Ensure(ctx, c, s, d.ID)
	return d, err
}

// earlierOverrides returns the overrides that an instance's current pack was made with.
func earlierOverrides(ctx context.Context, c *client.Client, s *store.Store, spec appspec.Spec, next *rootnode.Root) (packer.Overrides, error) {
	if present := c.FindRoot(ctx, s, spec.Pack); present != nil {
		return packer.RecordedOverrides(present.Run)
	}
	if ctx.Err() != nil || next.Run.Image == "" {
		return nil, ctx.Err()
	}
	if spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept {
		return nil, usererr.Errorf(api.ExitFailed, "%s has volumes, but the pack that declares them cannot be found", spec.Name).
			Hint("try again when its node answers, or repeat its --volume and other flags and add --reset")
	}
	return nil, usererr.Errorf(api.ExitFailed, "the pack of %s has the flags of earlier ships, such as --memory, and cannot be found; nothing was changed",
		spec.Name).
		Hint("try again when its node answers, or repeat those flags and add --reset")
}

// warnLostSettings warns about settings that the next pack drops although the user did not ask for
// it.
func warnLostSettings(ctx context.Context, name string, present, next *rootnode.Root, o Request) {
	if o.Reset {
		return
	}
	if flags := packer.Label(present.Run, packer.FlagsLabel); flags != "" && packer.Label(next.Run, packer.FlagsLabel) == "" {
		progress.Warn(ctx, client.KindSettings, "%s ran with flags that this pack does not have\nhint: to set them again: {form update %s} %s", name, name, flags)
		return
	}
	if next.Run.MemoryBytes < present.Run.MemoryBytes && next.Run.Image != "" && !o.Overrides.Has("memory") {
		progress.Warn(ctx, client.KindSettings, "the memory of %s shrinks to %s\nhint: to keep it: {form update %s --memory %s}",
			name, phrase.Bytes(next.Run.MemoryBytes), name, FormfileSize(present.Run.MemoryBytes))
	}
	if next.Run.VCPU < present.Run.VCPU && next.Run.Image != "" && !o.Overrides.Has("cpus") {
		progress.Warn(ctx, client.KindSettings, "%s shrinks to %s\nhint: to keep the current number: {form update %s --cpus %d}",
			name, phrase.Count(next.Run.VCPU, "virtual CPU"), name, present.Run.VCPU)
	}
}

// findUpdateTarget returns the instance that a ship updates, or the zero spec if there is none.
func findUpdateTarget(mine []appspec.Spec, id, name string) (none appspec.Spec, _ error) {
	found := lists.Filter(mine, func(s appspec.Spec) bool { return id != "" && s.ID == id || id == "" && s.Name == name })
	switch len(found) {
	case 0:
		if id != "" {
			return none, usererr.Errorf(api.ExitNotFound, "instance %s is deleted", id)
		}
		return none, nil
	case 1:
		return found[0], nil
	}
	ids := lists.Join(found, "\n  ", func(s appspec.Spec) string { return s.ID })
	return none, usererr.Errorf(api.ExitUsage, "%d of your instances are called %q:\n  %s", len(found), name, ids).
		Hint("to update one, pass its ID and the pack to {form update}").Hint("or create another instance with --name")
}

// PathsOf returns the paths of volumes.
func PathsOf(volumes []storerun.Volume) []string {
	return lists.Map(volumes, func(v storerun.Volume) string { return v.Path })
}

// refuseServiceName fails if a ship would take the traffic of a service in a shared VM, or replace that whole VM.
func refuseServiceName(all []appspec.Spec, name string) error {
	if at := slices.IndexFunc(all, func(s appspec.Spec) bool { return s.Name == name }); at >= 0 {
		all = all[at : at+1] // an instance of that name wins over another's service
	}
	for _, spec := range all {
		services := names.Services(spec.Name, spec.Env)
		if len(services) > 1 && slices.ContainsFunc(services, func(s names.Service) bool { return s.Instance == name }) {
			return usererr.Errorf(api.ExitUsage, "%s is a compose service that shares its VM with others; nothing was changed", name).
				Hint("change it in the compose file, and run: {form up -d}").Hint("or ship under another name")
		}
	}
	return nil
}
