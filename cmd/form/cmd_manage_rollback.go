package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/store"
)

func newManageRollbackCommand(a *app) *cobra.Command {
	var wait string
	var volumes bool
	c := &cobra.Command{
		Use: "rollback INSTANCE [N]", Short: "return to the previous disk and the pack that ran on it",
		Long: `Undoes the last release that replaced the disks, or the last N such releases. The replicas get
their earlier disks back, with the last pack that ran on them. The current disks are set aside
for a week, so a second rollback undoes the first. Rolling back a commit uses empty disks,
because the old disks contain the committed changes.

A release replaces the disks if its files differ. One that changes only settings, such as ENV
or MEMORY, keeps them, and rollback skips it. To undo such a release, ship the earlier Formfile
again, or find the earlier pack with form pack ls and run form manage update INSTANCE CID. Both
keep the disks if the files are the same.

form manage history shows where each N leads.

Volumes do not change, unless you add --volumes. They then return to their content at the end
of that release, if the node still has it. Their current content becomes a checkpoint.`,
		Example: `  form manage rollback web --wait
  form manage rollback web 2
  form manage rollback db --volumes`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one N"),
		RunE: func(cmd *cobra.Command, args []string) error {
			back := 1
			if len(args) == 2 {
				n, err := strconv.Atoi(args[1])
				if err != nil || n < 1 {
					return usererr.Errorf(api.ExitUsage, "%q is not a valid number of releases", args[1]).Hint("to go back one release: form manage rollback %s", args[0])
				}
				back = n
			}
			if err := waitFlag(wait).check(); err != nil {
				return err
			}
			return a.runRollback(cmd.Context(), args[0], back, wait, volumes)
		},
	}
	(*waitFlag)(&wait).addFlag(c.Flags())
	c.Flags().BoolVar(&volumes, "volumes", false, "roll back the volumes too")
	return c
}

func (a *app) runRollback(ctx context.Context, arg string, back int, wait string, volumes bool) (err error) {
	var i api.Instance
	var disks client.DiskSurvey
	err = a.withWholeInstance(ctx, arg, func(c *client.Client, found api.Instance) (err error) {
		if err := c.RequireOwner(found); err != nil {
			return err
		}
		i = found
		disks, err = c.SurveyDisks(ctx, i, true, client.SurveyTimeout)
		return err
	})
	if err != nil {
		return err
	}
	var former []client.NodeDisk
	var parents []string
	err = a.withStore(ctx, func(s *store.Store) error {
		parents = commitAncestors(ctx, s, i.Pack)
		former = formerReleases(ctx, s, disks.Disks, i.Pack)
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	pack, disk := "", ""
	switch {
	case back <= len(former):
		pack, disk = former[back-1].Pack, former[back-1].Name
	case back <= len(parents):
		pack = parents[back-1]
	default:
		a.client.NoteSilentNodes(ctx, disks)
		return usererr.Errorf(api.ExitNotFound, "%s cannot go back %s: rollback counts only releases that replaced the disk within the last week, and found %d",
			i.Name, phrase.Count(back, "release"), max(len(former), len(parents))).
			Hint("to undo a change of settings, ship the earlier Formfile again").
			Hint("or find the earlier pack with form pack ls, and run: form manage update %s CID", i.Name).
			Hint("both keep the disk if the files are the same; to list the disks: form manage disk ls %s", i.Name)
	}
	if volumes {
		if err := a.scheduleVolumeRollback(ctx, i, latestCheckpoints(disks.Disks, pack)); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, a.undoVolumeRollback(context.WithoutCancel(ctx), i, pack))
			}
		}()
	}
	if disk != "" && !slices.Contains(parents, pack) {
		if err := a.checkDiskUsable(i, former[back-1], disks.Disks); err != nil {
			return err
		}
		a.p.Note("going back to pack %s, which ran until %s; rollback skips releases that changed only settings", phrase.ShortCID(pack), formatTime(former[back-1].Since))
		return a.runDiskRestore(ctx, i.Name, diskRestoreOptions{disk: disk, wait: wait})
	}
	if disk != "" { // this disk contains the changes to undo
		a.p.Note("the replicas get empty disks, without the manual changes; the disks with those changes are kept for a week: form manage disk restore %s %s", i.Name, disk)
	}
	return a.runShip(ctx, pack, packer.Request{}, client.ShipRequest{Instance: i.ID, Name: i.Name, NewDisk: true}, waitFlag(wait))
}

// checkDiskUsable refuses a rollback if the release's latest disk is not on the node that runs the
// instance. Otherwise an older disk of that release could be restored unnoticed. With several
// replicas, one usable disk is enough.
func (a *app) checkDiskUsable(i api.Instance, latest client.NodeDisk, all []client.NodeDisk) error {
	var older *client.NodeDisk
	for _, d := range all {
		if d.Name == latest.Name && d.State == api.DiskAside && d.IsUsable(i) && (older == nil || client.CompareTimes(d.Since, older.Since) > 0) {
			older = &d
		}
	}
	if latest.IsUsable(i) || older != nil && i.Desired.Replicas > 1 {
		return nil
	}
	err := usererr.Errorf(api.ExitFailed, "the disk of that release is on %s, but %s runs on another node now", a.nodeName(latest.Node), i.Name)
	if older != nil {
		err.Hint("the current node has an older disk, set aside at %s: form manage disk restore %s %s", older.Since.Local().Format(time.DateTime), i.Name, latest.Name)
	}
	return err.Hint("or return to the pack with an empty disk; the current disk is kept for a week: form manage update %s %s --new-disk", i.Name, latest.Pack)
}

// commitAncestors returns a pack's chain of parents, newest first, as far as s has them.
func commitAncestors(ctx context.Context, s *store.Store, pack string) (out []string) {
	id, err := cid.Decode(pack)
	for err == nil && len(out) < 1000 {
		var root *store.Root
		if root, err = s.Pack(ctx, id); err != nil || root.Parent == nil {
			break
		}
		id = *root.Parent
		out = append(out, id.String())
	}
	return out
}

// formerReleases returns the formerDisks that form manage rollback counts. It omits the disks of
// commits that descend from the current pack.
func formerReleases(ctx context.Context, s *store.Store, all []client.NodeDisk, present string) []client.NodeDisk {
	return slices.DeleteFunc(formerDisks(all, present), func(d client.NodeDisk) bool {
		return slices.Contains(commitAncestors(ctx, s, d.Pack), present)
	})
}

// formerDisks returns one set-aside disk for each earlier pack, newest first. It omits disks of the
// current pack.
func formerDisks(all []client.NodeDisk, present string) []client.NodeDisk {
	aside := slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return d.State != api.DiskAside || d.Pack == "" || d.Pack == present })
	slices.SortStableFunc(aside, func(x, y client.NodeDisk) int { return -client.CompareTimes(x.Since, y.Since) })
	var out []client.NodeDisk
	for _, d := range aside {
		if !slices.ContainsFunc(out, func(o client.NodeDisk) bool { return o.Pack == d.Pack }) {
			out = append(out, d)
		}
	}
	return out
}

// latestCheckpoints returns, by slot, the latest checkpoint that was made while pack ran.
func latestCheckpoints(all []client.NodeDisk, pack string) map[int]client.NodeDisk {
	out := map[int]client.NodeDisk{}
	for _, d := range all {
		last, found := out[d.Slot]
		if d.State == api.DiskCheckpoint && d.Pack == pack && pack != "" && (!found || client.CompareTimes(d.Since, last.Since) > 0) {
			out[d.Slot] = d
		}
	}
	return out
}

// scheduleVolumeRollback makes each replica use its checkpoint at its next start. It succeeds for
// all replicas or for none.
func (a *app) scheduleVolumeRollback(ctx context.Context, i api.Instance, to map[int]client.NodeDisk) error {
	return a.withWholeInstance(ctx, i.Name, func(c *client.Client, i api.Instance) error {
		for _, r := range i.Replicas {
			if to[r.Slot].Name == "" || to[r.Slot].Node != r.Node {
				return usererr.Errorf(api.ExitNotFound, "no checkpoint of %s/%d remains from that release", i.Name, r.Slot).
					Hint("to list the checkpoints: form checkpoint ls %s", i.Name).
					Hint("to roll back without changing the volumes, omit --volumes")
			}
		}
		for n, r := range i.Replicas {
			if err := a.requestCheckpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: to[r.Slot].Name}); err != nil {
				i.Replicas = i.Replicas[:n] // another restore may be under way in the others
				return errors.Join(err, a.cancelVolumeRollback(context.WithoutCancel(ctx), c, i))
			}
		}
		return nil
	})
}

// undoVolumeRollback cancels scheduleVolumeRollback, unless the instance has switched to pack.
func (a *app) undoVolumeRollback(ctx context.Context, i api.Instance, pack string) error {
	return a.withWholeInstance(ctx, i.Name, func(c *client.Client, i api.Instance) error {
		if i.Pack == pack {
			return nil
		}
		return a.cancelVolumeRollback(ctx, c, i)
	})
}

func (a *app) cancelVolumeRollback(ctx context.Context, c *client.Client, i api.Instance) (err error) {
	for _, r := range i.Replicas {
		err = errors.Join(err, a.requestCheckpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn}))
	}
	return err
}
