package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/packing/packer"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// Commit makes a pack from the changes in a replica, and updates the replicas one at a time. If the
// pack does not run, the instance returns to its earlier pack. Once the pack is made, Commit returns
// its CID also with an error.
func (c *Client) Commit(ctx context.Context, r CommitRequest) (id cid.Cid, err error) {
	i, h := r.Instance, r.Replica
	if err := r.Check(); err != nil {
		return cid.Undef, err
	}
	if err := errors.Join(c.RequireOwner(i), refuseSharedCommit(i), requireOneReplica(i, h, "commit")); err != nil {
		return cid.Undef, err
	}
	if err := c.checkCommit(ctx, r); err != nil {
		return cid.Undef, err
	}
	if err = c.signNext(ctx, i, edit{verb: verbRollback, givesUp: true}); err != nil {
		return cid.Undef, err
	}
	i.Pack = ServingPack(i)
	r.Instance = i
	parent, err := c.replicaPack(ctx, i, h)
	if err == nil {
		err = c.requireGrantedPack(ctx, i.ID, parent)
	}
	if err != nil {
		return cid.Undef, err
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		if id, err = c.commitChanges(ctx, s, r, parent); ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
		return errors.Join(c.checkNotReplaced(ctx, i, h, parent, err == nil), err)
	})
	if err != nil {
		return cid.Undef, err
	}
	return id, c.rollOut(ctx, i, parent, id, r.ReadyWithin)
}

// PlanCommit lists the files that Commit would include. It does not pause the app.
func (c *Client) PlanCommit(ctx context.Context, r CommitRequest) (found Changes, err error) {
	if err := errors.Join(c.RequireOwner(r.Instance), refuseSharedCommit(r.Instance), requireOneReplica(r.Instance, r.Replica, "commit")); err != nil {
		return found, err
	}
	filter, err := c.newCommitFilter(r)
	if err != nil {
		return found, err
	}
	var root *store.Root
	err = c.WithStore(ctx, func(s *store.Store) error {
		parent, err := c.replicaPack(ctx, r.Instance, r.Replica)
		if err == nil {
			root, err = c.ReadPackRoot(ctx, s, parent)
		}
		return err
	})
	if err != nil || root == nil {
		return found, cmp.Or(err, fmt.Errorf("the pack of %s is a base", r.Instance.Name))
	}
	list, look := []ChangedFile{}, filter.changes(root)
	look.OnFile = func(name string, size int64, deleted bool) {
		list = append(list, ChangedFile{Path: name, Bytes: size, Deleted: deleted})
	}
	var files build.ChangedFiles
	err = c.readChanges(ctx, r.Instance, r.Replica, false, func(changes io.Reader) (err error) {
		files, err = look.Summarize(changes)
		return err
	})
	if settings := root.Run.Settings; err == nil {
		if _, err = filter.finish(&settings); err == nil {
			err = filter.checkNodes(ctx, c, r.Instance)
		}
	}
	found = filter.summarize(files)
	found.List = append(list, filter.kept...)
	return found, explainPrivateError(err, r.Replica)
}

// rollOut replaces the instance's pack, parent, with id. If id fails to run, it restores parent.
func (c *Client) rollOut(ctx context.Context, i api.Instance, parent string, id cid.Cid, readyWithin time.Duration) error {
	r := ShipRequest{Pack: id, Instance: i.ID, NewDisk: true, Swap: &Swap{From: parent}, ReadyWithin: cmp.Or(readyWithin, ReadyLimit(i))}
	done, err := c.Ship(ctx, r)
	if err == nil {
		err = c.WaitReady(ctx, i.ID, Ready{Pack: done.Plan.Pack.String(), All: true, Within: r.ReadyWithin})
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrOvertaken):
		return usererr.Errorf(api.ExitFailed, "another commit or release changed %s in the meantime; this commit is kept, but does not run", i.Name).
			Hint("to see both: form manage history %s", i.Name).
			Hint("to run this commit instead, without the other's changes: form manage update %s %s", i.Name, id)
	case !errors.As(err, new(ReleaseFailure)): // a lost connection does not mean that the pack is bad
		if done.ID != "" {
			progress.Note(ctx, KindCommit, "the rollout continues without form: form status %s", i.Name)
		} else {
			progress.Note(ctx, KindCommit, "the commit is kept; to run it: form manage update %s %s", i.Name, id)
		}
		return err
	}
	edited := plan.Incarnation(&done.Plan.Before, parent)
	if left := c.checkEditsAtHand(ctx, i, edited); left != nil {
		return errors.Join(left, err)
	}
	progress.Warn(ctx, KindCommit, "the new pack does not run, so %s returns to its previous pack: %v", i.Name, err)
	// The edited replica gets its edited disk back and may never become ready, so do not wait.
	r.Pack, r.Swap = cid.MustParse(parent), &Swap{From: id.String(), Disk: edited}
	_, back := c.Ship(ctx, r)
	if back == nil {
		back = c.WarnShortage(ctx, i.ID)
	}
	return errors.Join(usererr.Errorf(api.ExitFailed, "%s was not changed, because the committed pack does not run", i.Name).
		Hint("the edited replica keeps your edits; fix them and commit again").
		Hint("or drop the edits (volumes stay, and the disks are kept for a week): form manage update %s %s --new-disk", i.Name, parent).
		Hint("the pack is kept: form pack inspect %s", id), back)
}

// replicaPack returns the pack that a replica's changes apply to. During a release, it differs from
// the instance's pack.
func (c *Client) replicaPack(ctx context.Context, i api.Instance, h Ref) (pack string, err error) {
	err = c.TryReplicas(ctx, i, h, func(r api.Replica) error {
		pack = cmp.Or(r.Pack, i.Pack) // older nodes report no disks
		disks, err := c.disksOn(ctx, r.Node, i.ID)
		if err != nil && !errors.Is(err, ErrOutdated) {
			return err
		}
		for _, d := range disks {
			if d.State == api.DiskInUse && d.Slot == r.Slot {
				pack = cmp.Or(d.Pack, pack)
			}
		}
		return nil
	})
	return pack, err
}

// checkNotReplaced fails if a release replaced the replica while its changes were being read. If
// the read failed, a change of the instance's pack counts as its cause.
func (c *Client) checkNotReplaced(ctx context.Context, i api.Instance, h Ref, parent string, read bool) error {
	now, err := c.API().Instance(ctx, i.ID)
	if err == nil && read {
		now.Pack, err = c.replicaPack(ctx, i, h)
	}
	if err != nil || now.Pack == parent {
		return err
	}
	return usererr.Errorf(api.ExitFailed, "another commit or release is replacing %s; your changes stay on its previous disk for a week", h.Text).
		Hint("when that has finished, restore the disk and commit again: form manage disk restore %s", i.Name)
}

func (c *Client) commitChanges(ctx context.Context, s *store.Store, opts CommitRequest, onto string) (id cid.Cid, err error) {
	i, h := opts.Instance, opts.Replica
	filter, err := c.newCommitFilter(opts)
	if err != nil {
		return cid.Undef, err
	}
	parent, err := cid.Decode(onto)
	if err != nil {
		return cid.Undef, fmt.Errorf("pack of %s: %w", i.Name, err)
	}
	root, err := c.EnsurePack(ctx, s, parent)
	if err != nil {
		return cid.Undef, err
	}
	const baseLayers = 2 // the modules and the root file system
	if len(root.Layers) >= guest.MaxLowers-baseLayers {
		return cid.Undef, usererr.Errorf(api.ExitFailed, "the pack of %s has %d layers, which is the limit", i.Name, len(root.Layers)).
			Hint("add the changes to its Formfile and ship that instead")
	}
	site := packer.Site{Platform: cmp.Or(root.Arch, packer.DefaultArch), Instance: i.Name, Confidential: root.Run.Confidential != ""}
	p, done, err := c.Packer(s).At(ctx, site)
	if err != nil {
		return cid.Undef, err
	}
	defer done()
	o := build.CommitOptions{Parent: parent, Root: *root, Message: opts.Message, Store: s, Key: filter.key, CacheDir: p.CacheDir, Changes: filter.changes(root)}
	if o.Squash, err = p.LayerWriter(); err != nil {
		return cid.Undef, err
	}
	o.Finish = func(next *store.RunConfig) (bool, error) {
		changed, err := filter.finish(&next.Settings)
		if err != nil {
			return false, err
		}
		return changed, filter.checkNodes(ctx, c, i)
	}
	task := progress.Start(ctx, KindCommit, "reading the changes in "+i.Name)
	defer task.Done()
	var files build.ChangedFiles
	err = c.readChanges(ctx, i, h, !opts.NoPause, func(changes io.Reader) (err error) {
		id, files, err = build.Commit(ctx, o, changes)
		return err
	})
	task.Done()
	switch {
	case errors.Is(err, build.ErrNoChanges):
		for _, w := range filter.summarize(files).Warnings {
			progress.Warn(ctx, KindCommit, "%s", w)
		}
		return cid.Undef, usererr.Errorf(api.ExitFailed, "nothing has changed in %s since its pack was made", i.Name).
			Hint("changes from before the last commit or release are on an earlier disk: form manage disk ls %s", i.Name)
	case err != nil:
		return cid.Undef, explainPrivateError(err, h)
	}
	if err := c.storePrivateFiles(ctx, i, filter.secrets, root.Run.PrivateFiles); err != nil {
		return cid.Undef, err
	}
	filter.summarize(files).Report(ctx)
	return id, nil
}

// readChanges calls use with a tar stream of a replica's changes. If pause is true, the app is
// paused.
func (c *Client) readChanges(ctx context.Context, i api.Instance, h Ref, pause bool, use func(io.Reader) error) error {
	req := guest.ExecRequest{Argv: guest.ReadChangesCommand(pause)}
	if pause && CountReadySlots(i, i.Pack) > 1 { // with one replica, clients are better off waiting
		req.Env = []string{guest.WithdrawEnv}
	}
	err := c.readGuest(ctx, i, h, req, use)
	if errors.Is(err, ErrPauseExpired) {
		return usererr.Errorf(api.ExitFailed, "cannot read the changes in %s: %w", i.Name, err).
			Hint("to list the changes: form commit %s --dry-run", h.Text).
			Hint("or stop its databases by hand, then commit without a pause: form commit %s --no-pause", h.Text)
	}
	return err
}
