package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/store"
)

func newRollback(a *app) *cobra.Command {
	var wait string
	var volumes bool
	c := &cobra.Command{
		Use: "rollback INSTANCE [N]", Short: "go back to the pack before, with its disk",
		Long: `Has an instance run its former pack again, or the one N releases ago, on the disks
that the replicas had with it. The present disks are set aside for a week, so a second
rollback undoes the first. What form commit made of changes by hand goes back to the pack
before them, on empty disks: the former ones have the changes.

Volumes stay as they are. With --volumes they have again what they had when the program of
that release ended, as far as the node kept it; their present content becomes a checkpoint.`,
		Example: `  form manage rollback web --wait
  form manage rollback web 2
  form manage rollback db --volumes`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one N"),
		RunE: func(cmd *cobra.Command, args []string) error {
			back := 1
			if len(args) == 2 {
				n, err := strconv.Atoi(args[1])
				if err != nil || n < 1 {
					return cli.Errorf(api.ExitUsage, "%q is no number of releases to go back", args[1]).Hint("the one before: form manage rollback %s", args[0])
				}
				back = n
			}
			if err := waitFlag(wait).check(); err != nil {
				return err
			}
			return a.runRollback(cmd.Context(), args[0], back, wait, volumes)
		},
	}
	c.Flags().StringVar(&wait, "wait", "", "stay until it is ready; --wait=all: until every replica is")
	c.Flags().Lookup("wait").NoOptDefVal = waitReady
	c.Flags().BoolVar(&volumes, "volumes", false, "go back with the volumes too")
	return c
}

func (a *app) runRollback(ctx context.Context, arg string, back int, wait string, volumes bool) (err error) {
	var i api.Instance
	var disks survey
	err = a.withWhole(ctx, arg, func(c *swarm.Conn, found api.Instance) (err error) {
		if err := a.mine(found); err != nil {
			return err
		}
		i = found
		disks, err = a.surveyDisks(ctx, c, i, true, surveyTime)
		return err
	})
	if err != nil {
		return err
	}
	var former []nodeDisk
	var parents []string
	err = a.withStore(ctx, func(s *store.Store) error {
		parents = ancestors(ctx, s, i.Pack)
		former = formerReleases(ctx, s, disks.disks, i.Pack)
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
		return cli.Errorf(api.ExitNotFound, "%s has no disk of a release that is %d back", i.Name, back).
			Hint("what is kept: form manage disk ls %s", i.Name).
			Hint("a pack that you know, with empty disks: form manage update %s CID --new-disk", i.Name)
	}
	if volumes {
		if err := a.returnVolumes(ctx, i, lastVolumes(disks.disks, pack)); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, a.keepVolumes(context.WithoutCancel(ctx), i, pack))
			}
		}()
	}
	if disk != "" && !slices.Contains(parents, pack) {
		if err := a.diskIsHere(i, former[back-1], disks.disks); err != nil {
			return err
		}
		return a.runDiskRestore(ctx, i.Name, diskRestoreOptions{disk: disk, wait: wait})
	}
	if disk != "" { // what is to be undone was done on it
		a.p.Note("the disks begin anew, without what was changed by hand; those with it are kept for a week: form manage disk restore %s %s", i.Name, disk)
	}
	return a.runUpdate(ctx, i.Name, pack, shipOptions{update: true, newDisk: true, hold: defaultHold, wait: wait, given: func(string) bool { return false }})
}

// diskIsHere refuses to go back to a release whose latest disk is not where the instance runs:
// an older one of that release may be there, and nobody would know. Of several replicas one
// disk is enough.
func (a *app) diskIsHere(i api.Instance, latest nodeDisk, all []nodeDisk) error {
	var older *nodeDisk
	for _, d := range all {
		if d.Name == latest.Name && d.State == api.DiskAside && d.usable(i) && (older == nil || compareTimes(d.Since, older.Since) > 0) {
			older = &d
		}
	}
	if latest.usable(i) || older != nil && i.Desired.Replicas > 1 {
		return nil
	}
	err := cli.Errorf(api.ExitFailed, "the disk of that release is on %s, and %s runs on another node now", a.node(latest.Node), i.Name)
	if older != nil {
		err.Hint("there is an older one where it runs, set aside at %s: form manage disk restore %s %s", older.Since.Local().Format(time.DateTime), i.Name, latest.Name)
	}
	return err.Hint("or go back to the pack with an empty disk; the present one is kept for a week: form manage update %s %s --new-disk", i.Name, latest.Pack)
}

// ancestors are the packs that a pack was made from by form commit, the latest first, as
// far as they are here.
func ancestors(ctx context.Context, s *store.Store, pack string) (out []string) {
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

// formerReleases are the formerDisks that rollback counts: not those of commits that were made
// from the present pack.
func formerReleases(ctx context.Context, s *store.Store, all []nodeDisk, present string) []nodeDisk {
	return slices.DeleteFunc(formerDisks(all, present), func(d nodeDisk) bool {
		return slices.Contains(ancestors(ctx, s, d.Pack), present)
	})
}

// formerDisks are the disks that were set aside, one for each former release, the latest
// first. One that the present pack ran with is of no other release.
func formerDisks(all []nodeDisk, present string) []nodeDisk {
	aside := slices.DeleteFunc(slices.Clone(all), func(d nodeDisk) bool { return d.State != api.DiskAside || d.Pack == "" || d.Pack == present })
	slices.SortStableFunc(aside, func(x, y nodeDisk) int { return -compareTimes(x.Since, y.Since) })
	var out []nodeDisk
	for _, d := range aside {
		if !slices.ContainsFunc(out, func(o nodeDisk) bool { return o.Pack == d.Pack }) {
			out = append(out, d)
		}
	}
	return out
}
