package ship

import (
	"cmp"
	"context"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Upgrade gives an instance the newest kernel, and the agent of its nodes. It reports whether the request is
// signed or needless, so that an error is one of waiting.
func Upgrade(ctx context.Context, c *client.Client, i api.Instance, finish await.Finish) (isDone bool, err error) {
	done, err := upgradeKernel(ctx, c, i)
	switch {
	case err != nil:
		return false, err
	case done.Plan != nil:
		progress.Note(ctx, packer.KindBase, "%s gets the kernel %s instead of %s, and keeps its disk\nhint: to undo this: {form rollback %[1]s}",
			i.Name, done.To, done.From)
		if finish.Wait && !appinfo.IsStopped(i) {
			err = await.Ready(ctx, c, i.ID, await.Release{Pack: done.Plan.Pack.String(), All: finish.All})
		}
	case !appinfo.IsStopped(i) && !i.Confidential: // the latter has its agent in its base
		progress.Note(ctx, packer.KindBase, "%s restarts, to get the agent of its nodes; that is no release, so there is nothing to undo", i.Name)
		if err := lifecycle.RestartVMs(ctx, c, i); err != nil {
			return false, err
		}
		_, err = await.FinishChange(ctx, c, i, finish)
	}
	return true, err
}

type upgraded struct {
	From, To string // versions of the kernel's package
	Plan     *Plan  // nil if the instance has the newest kernel already
}

// upgradeKernel signs a release that differs only by its kernel, and keeps the disks. The VMs restart, and so get
// the agent of their nodes too. It gives up a release that the nodes have undone.
func upgradeKernel(ctx context.Context, c *client.Client, i api.Instance) (done upgraded, err error) {
	key, err := c.Key()
	if err = cmp.Or(err, c.RequireOwner(i)); err != nil {
		return done, err
	}
	if stmt.KeyOf(key) != i.Owner { // see isOwnersChoice
		return done, usererr.Errorf(api.ExitNotAllowed, "a limited key cannot choose the kernel of %s", i.Name).Hint("use the owner's key")
	}
	present, err := cid.Decode(appinfo.ServingPack(i))
	if err == nil {
		err = c.RequireGrantedPack(ctx, i.ID, present.String())
	}
	if err != nil {
		return done, err
	}
	err = c.WithStore(ctx, func(s *store.Store) error {
		next, err := signWithNewestKernel(ctx, c, s, present, &done)
		if err != nil || !next.Defined() {
			return err
		}
		st, err := edit.LoadState(ctx, c, i)
		if err != nil {
			return err
		}
		serving := st.Serving.OrLatest(st.Spec)
		if serving.Pack != present.String() {
			return await.ErrOvertaken
		}
		shipped, err := Run(ctx, c, Request{Intent: forUpgrade(serving), Pack: next, Instance: i.ID, KeepDisk: true, InPlace: true})
		done.Plan = shipped.Plan
		return err
	})
	return done, err
}

// signWithNewestKernel fills the versions in. It returns cid.Undef if no kernel is newer.
func signWithNewestKernel(ctx context.Context, c *client.Client, s *store.Store, pack cid.Cid, versions *upgraded) (cid.Cid, error) {
	root, err := packs.Ensure(ctx, c, s, pack)
	if err != nil {
		return cid.Undef, err
	}
	base, err := s.Base(ctx, root.Base)
	if err != nil {
		return cid.Undef, err
	}
	if versions.From = base.KernelPackageVersion(); versions.From == "" {
		return cid.Undef, usererr.Errorf(api.ExitFailed, "the base %s has no kernel of Debian, so form does not replace it", base.Name).
			Hint("ship the app on a newer base")
	}
	p, next := packs.NewPacker(c, s), *root
	newest, err := p.FindNewerKernel(ctx, base, root.Run.Image != "")
	versions.To = versions.From
	if newest == nil {
		if err == nil {
			progress.Note(ctx, packer.KindBase, "form knows no newer kernel than %s\nhint: to get Debian's kernel of today: %s",
				versions.From, packer.AdviseOnKernel(base))
		}
		return cid.Undef, err
	} else if err != nil {
		progress.Warn(ctx, packer.KindBase, "an even newer kernel may exist: %v", err)
	}
	versions.To = newest.KernelPackageVersion()
	if root.Run.Image == "" && base.Runtime == nil { // its layers and disk lie on the base's files
		newest = new(base.WithKernelOf(newest))
	}
	key, err := c.Key()
	if err == nil {
		next.Base, err = s.PutBase(ctx, *newest, key)
	}
	if err != nil {
		return cid.Undef, err
	}
	return p.Sign(ctx, next)
}

// chooseBase returns the base for a pack that has just been built for an instance. That is the
// instance's base, if the pack fits it, and would otherwise undo an upgrade or bring an image another Debian.
func chooseBase(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, next *rootnode.Root) (cid.Cid, error) {
	present := appinfo.ServingPack(i) // the kernel of an undone upgrade must not stay
	root := c.FindRoot(ctx, s, present)
	if root == nil || root.Base == next.Base || root.Run.Confidential != next.Run.Confidential {
		return next.Base, ctx.Err()
	}
	built, err := packs.NewPacker(c, s).BaseToSign(ctx, next)
	if err != nil {
		return cid.Undef, err
	}
	_, has, err := c.ReadRoot(ctx, s, root.Base, cid.MustParse(present))
	if err == nil && has != nil {
		isImage := root.Run.Image != "" && next.Run.Image != "" && has.PackArch() == built.PackArch()
		// An upgrade signs its base anew, so an equal base can have another CID.
		keeps := isImage && has.Runtime == nil && (has.Name != built.Name || has.SameFiles(built) && !built.HasNewerKernel(has)) ||
			(isImage || has.Rootfs.SameFiles(built.Rootfs)) && has.HasNewerKernel(built)
		if keeps {
			keeps, err = isOwnersChoice(ctx, c, s, i.Owner, root.Base, has)
		}
		if !keeps {
			return next.Base, err
		}
		if err = fetchBaseOf(ctx, c, s, present, root); err == nil {
			return root.Base, nil
		}
	}
	progress.Warn(ctx, packer.KindBase, "%s gets the kernel %s, because no node gives its present one: %v", next.Name, built.KernelVersion, err)
	return next.Base, ctx.Err()
}

// isOwnersChoice reports whether the owner has signed a base, or the caller trusts it. A kernel that a stolen
// deploy key has shipped must not outlast the next ship.
func isOwnersChoice(ctx context.Context, c *client.Client, s *store.Store, owner stmt.Key, id cid.Cid, base *rootnode.Base) (bool, error) {
	if named, err := s.Resolve(base.Name); err == nil && named == id || stmt.Key(base.Author) == owner {
		return true, nil
	} else if base.Runtime != nil { // a publisher may be one of the hosts
		return false, nil
	}
	published, err := packs.Bases(ctx, c)
	return slices.ContainsFunc(published, func(b api.Base) bool { return b.Trusted && b.CID == id.String() }), err
}

// fetchBaseOf fetches the whole pack if its base is missing, because nodes announce only the pack.
func fetchBaseOf(ctx context.Context, c *client.Client, s *store.Store, pack string, root *rootnode.Root) error {
	isHere, err := s.Complete(ctx, root.Base)
	if err == nil && !isHere {
		_, err = packs.Ensure(ctx, c, s, cid.MustParse(pack))
	}
	return err
}

// keepKernel applies chooseBase to a draft. A stored draft stays a stored one.
func keepKernel(ctx context.Context, c *client.Client, s *store.Store, instance string, d packer.Draft) (packer.Draft, error) {
	i, err := c.API().Instance(ctx, instance)
	if err != nil {
		return d, err
	}
	root := *d.Root
	if root.Base, err = chooseBase(ctx, c, s, i, d.Root); err != nil || root.Base == d.Root.Base {
		return d, err
	}
	if d.Root = &root; d.ID.Defined() {
		d.ID, err = packs.NewPacker(c, s).Sign(ctx, root)
	}
	return d, err
}
