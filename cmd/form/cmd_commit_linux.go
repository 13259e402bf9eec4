package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

func (a *app) runCommit(ctx context.Context, arg string, o commitOptions) error {
	h, err := client.ParseRef(arg)
	if err != nil {
		return err
	}
	if o.readyWithin < 0 {
		return usererr.Errorf(api.ExitUsage, "--ready-within %s is negative", o.readyWithin).Hint("for example: --ready-within 5m")
	}
	if o.dryRun {
		return a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
			if err := errors.Join(c.RequireOwner(i), client.RequireOneReplica(i, h, "commit")); err != nil {
				return err
			}
			files, err := a.listChanges(ctx, c, i, h)
			if err == nil {
				a.noteChanges(files)
			}
			return err
		})
	}
	var i api.Instance
	var id cid.Cid
	var parent string
	err = a.withStoreAndSwarm(ctx, func(s *store.Store, c *client.Client) (err error) {
		if i, h, err = c.Find(ctx, h); err != nil {
			return err
		}
		if err := errors.Join(c.RequireOwner(i), client.RequireOneReplica(i, h, "commit")); err != nil {
			return err
		}
		if parent, err = a.replicaPack(ctx, c, i, h); err != nil {
			return err
		}
		if id, err = a.commitChanges(ctx, c, s, i, h, parent, o); ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
		return errors.Join(a.checkNotReplaced(ctx, c, i, h, parent, err == nil), err)
	})
	if err != nil {
		return err
	}
	return errors.Join(a.rollOut(ctx, i, parent, id, o.readyWithin), a.answerCID(id))
}

// rollOut replaces the instance's pack, parent, with id. If id fails to run, it restores parent.
func (a *app) rollOut(ctx context.Context, i api.Instance, parent string, id cid.Cid, readyWithin time.Duration) error {
	c := a.client
	r := client.ShipRequest{Pack: id, Instance: i.ID, NewDisk: true, Swap: &client.Swap{From: parent}}
	done, err := c.Ship(ctx, r)
	if err == nil {
		err = c.WaitReady(ctx, i.ID, client.Ready{Pack: done.Plan.Pack.String(), All: true, Within: cmp.Or(readyWithin, client.ReadyLimit(i))})
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, client.ErrOvertaken):
		return usererr.Errorf(api.ExitFailed, "another commit or release changed %s in the meantime; this commit is kept, but does not run", i.Name).
			Hint("to see both: form manage history %s", i.Name).
			Hint("to run this commit instead, without the other's changes: form manage update %s %s", i.Name, id)
	case !errors.As(err, new(client.ReleaseFailure)): // a lost connection does not mean that the pack is bad
		if done.ID != "" {
			a.p.Note("the rollout continues without form, and is not undone if it fails: form status %s", i.Name)
		} else {
			a.p.Note("the commit is kept; to run it: form manage update %s %s", i.Name, id)
		}
		return err
	}
	a.p.Warn("the new pack does not run, so %s returns to its previous pack: %v", i.Name, err)
	// The edited replica gets its edited disk back and may never become ready, so do not wait.
	r.Pack, r.Swap = cid.MustParse(parent), &client.Swap{From: id.String(), Disk: plan.Incarnation(&done.Plan.Before, parent)}
	_, back := c.Ship(ctx, r)
	if back == nil {
		back = c.WarnShortage(ctx, i.ID)
	}
	return errors.Join(usererr.Errorf(api.ExitFailed, "%s was not changed, because the committed pack does not run", i.Name).
		Hint("the edited replica restarts with your edits; fix them and commit again").
		Hint("or drop the edits (volumes stay, and the disks are kept for a week): form manage update %s %s --new-disk", i.Name, parent).
		Hint("the pack is kept: form pack inspect %s", id), back)
}

// replicaPack returns the pack that a replica's changes apply to. During a release, it differs from
// the instance's pack.
func (a *app) replicaPack(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) (pack string, err error) {
	err = c.TryReplicas(ctx, i, h, func(r api.Replica) error {
		pack = cmp.Or(r.Pack, i.Pack) // older nodes report no disks
		disks, err := c.DisksOn(ctx, r.Node, i.ID)
		if err != nil && !errors.Is(err, client.ErrOutdated) {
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
func (a *app) checkNotReplaced(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, parent string, read bool) error {
	now, err := c.API().Instance(ctx, i.ID)
	if err == nil && read {
		now.Pack, err = a.replicaPack(ctx, c, i, h)
	}
	if err != nil || now.Pack == parent {
		return err
	}
	return usererr.Errorf(api.ExitFailed, "another commit or release is replacing %s; your changes stay on its previous disk for a week", h.Text).
		Hint("when that has finished, restore the disk and commit again: form manage disk restore %s", i.Name)
}

func (a *app) commitChanges(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, h client.Ref, onto string, opts commitOptions) (id cid.Cid, err error) {
	key, err := a.openKey()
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
	o := build.CommitOptions{Parent: parent, Root: *root, Message: opts.message, Store: s, Key: key,
		CacheDir: filepath.Join(a.kitDir().Cache, "build"), Changes: build.Changes{IsGuestFile: guest.IsWrittenByAgent}}
	for _, u := range root.Run.Users {
		o.Changes.Logins = append(o.Changes.Logins, u.Name)
	}
	task := a.p.Start("reading the changes in " + i.Name)
	defer task.Done()
	var files build.ChangedFiles
	err = a.readChanges(ctx, c, i, h, !opts.noPause, func(changes io.Reader) (err error) {
		id, files, err = build.Commit(ctx, o, changes)
		return err
	})
	task.Done()
	switch {
	case errors.Is(err, build.ErrNoChanges):
		return cid.Undef, usererr.Errorf(api.ExitFailed, "nothing has changed in %s since its pack was made", i.Name).
			Hint("changes from before the last commit or release are on an earlier disk: form manage disk ls %s", i.Name)
	case errors.Is(err, build.ErrUnsupported):
		return cid.Undef, usererr.Errorf(api.ExitFailed, "%w", err)
	case err != nil:
		return cid.Undef, err
	}
	a.noteChanges(files)
	return id, nil
}

// listChanges prints the files that a commit would include.
func (a *app) listChanges(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) (files build.ChangedFiles, err error) {
	type changed struct {
		Path    string `json:"path"`
		Bytes   int64  `json:"bytes"`
		Deleted bool   `json:"deleted"`
	}
	list := []changed{}
	look := build.Changes{IsGuestFile: guest.IsWrittenByAgent, OnFile: func(name string, size int64, deleted bool) {
		list = append(list, changed{name, size, deleted})
	}}
	err = a.readChanges(ctx, c, i, h, false, func(r io.Reader) (err error) {
		files, err = look.Summarize(r)
		return err
	})
	if err != nil {
		return files, err
	}
	return files, a.p.PrintResult(list, func(w io.Writer) {
		for _, f := range list {
			mark := phrase.Bytes(uint64(f.Bytes))
			if f.Deleted {
				mark = "deleted"
			}
			name := f.Path
			if strings.ContainsFunc(name, unicode.IsControl) {
				name = strconv.Quote(name)
			}
			fmt.Fprintf(w, "%10s  %s\n", mark, name)
		}
	})
}

func (a *app) noteChanges(f build.ChangedFiles) {
	for _, w := range f.Warnings {
		a.p.Warn("%s", w)
	}
	a.p.Note("changed: %s, %s; deleted: %d", phrase.Count(f.Files, "file"), phrase.Bytes(uint64(f.Bytes)), f.Deleted)
}

// readChanges calls use with a tar stream of a replica's changes. If pause is true, the app is
// paused.
func (a *app) readChanges(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, pause bool, use func(io.Reader) error) error {
	req := guest.ExecRequest{Argv: guest.ReadChangesCommand(pause)}
	if pause && client.CountReadySlots(i, i.Pack) > 1 { // with one replica, clients are better off waiting
		req.Env = []string{guest.WithdrawEnv}
	}
	err := c.ReadGuest(ctx, i, h, req, use)
	if errors.Is(err, client.ErrPauseExpired) {
		return usererr.Errorf(api.ExitFailed, "cannot read the changes in %s: %w", i.Name, err).
			Hint("to list the changes: form commit %s --dry-run", h.Text).
			Hint("or stop its databases by hand, then commit without a pause: form commit %s --no-pause", h.Text)
	}
	return err
}
