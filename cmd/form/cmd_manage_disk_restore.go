package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/store"
)

type diskRestoreOptions struct {
	disk     string // "" means the latest
	wait     string
	keepPack bool
}

func newManageDiskRestoreCommand(a *app) *cobra.Command {
	var o diskRestoreOptions
	c := &cobra.Command{
		Use: "restore INSTANCE [DISK]", Short: "restore a disk that was set aside, with its pack",
		Long: `Reboots the replicas of an instance with a disk that was set aside: DISK, or else the
latest. The instance also returns to the pack that ran on that disk, and to the pack's
settings. The current disk is set aside in turn, so nothing is lost.

--keep-pack restores only the disk, under the current pack. Files that the replicas changed
then come from the disk, and all others from the pack. If the pack contains a database's
initial data, the database may end up with a mix of both.`,
		Example: `  form manage disk restore web
  form manage disk restore web k2x7qm4dpa --wait`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one DISK"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := waitFlag(o.wait).check(); err != nil {
				return err
			}
			o.disk = argOr(args, 1, "")
			return a.runDiskRestore(cmd.Context(), args[0], o)
		},
	}
	c.Flags().BoolVar(&o.keepPack, "keep-pack", false, "keep the current pack and restore only the disk")
	(*waitFlag)(&o.wait).addFlag(c.Flags())
	return c
}

func (a *app) runDiskRestore(ctx context.Context, arg string, o diskRestoreOptions) (err error) {
	h, err := client.ParseWholeRef(arg)
	if err != nil {
		return err
	}
	var c *client.Client
	var i api.Instance
	var disk, pack string // as signed
	// As in form ship, close the store before waiting: other form processes may need it.
	err = a.withStore(ctx, func(s *store.Store) (err error) {
		if c, err = a.connect(ctx); err != nil {
			return err
		}
		if i, err = c.FindWhole(ctx, h); err != nil {
			return err
		}
		disk, pack, err = a.restoreDisk(ctx, c, s, i, o)
		return err
	})
	if disk == "" {
		return err
	}
	// The change is signed, even if the wait fails.
	done := "restoring disk "
	if err == nil && o.wait != "" {
		if err = c.WaitReady(ctx, i.ID, client.Ready{Pack: pack, All: o.wait == waitAll}); err == nil {
			done = "restored disk "
		}
	}
	return errors.Join(a.answerChange(i, done+disk), err)
}

// restoreDisk signs the change to an earlier disk and its pack. It returns their names if the
// change was signed, even with an error.
func (a *app) restoreDisk(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, o diskRestoreOptions) (disk, pack string, err error) {
	if err := c.RequireOwner(i); err != nil {
		return "", "", err
	}
	disks, err := c.SurveyDisks(ctx, i, true, client.SurveyTimeout)
	if err != nil {
		return "", "", err
	}
	back, err := a.pickDisks(disks.Disks, i, o.disk)
	if err != nil {
		c.NoteSilentNodes(ctx, disks)
		return "", "", err
	}
	disk, pack = back[0].Name, i.Pack
	if !o.keepPack {
		if pack, err = packOfDisk(i, back); err != nil {
			return "", "", err
		}
	}
	change, handed, volumes := func(*crdt.Spec) {}, false, uint64(0)
	if pack != i.Pack {
		var root *store.Root
		if root, handed, err = a.findPack(ctx, c, s, i, back, pack); err != nil {
			return "", "", err
		}
		if change, err = a.earlierPackChange(ctx, c, s, i, pack, root); err != nil {
			return "", "", err
		}
		volumes = root.Run.VolumeBytes()
	} else if root := c.FindRoot(ctx, s, pack); root != nil {
		volumes = root.Run.VolumeBytes()
	}
	if err := a.warnOtherPack(ctx, c, s, i, back, pack, o.keepPack); err != nil {
		return "", "", err
	}
	for _, r := range i.Replicas {
		has := func(d client.NodeDisk) bool { return d.Slot == r.Slot && d.Name == disk } // set aside, or still in use
		if !slices.ContainsFunc(disks.Disks, has) {
			a.p.Warn("replica %d on %s has no such disk, and starts with an empty one", r.Slot, a.nodeName(r.Node))
		}
	}
	if pack != i.Pack {
		a.p.Note("%s returns to the pack that disk %s ran with; to run the current pack on this disk later: form manage update %s %s --keep-disk", i.Name, disk, i.Name, i.Pack)
	}
	if now := slices.IndexFunc(disks.Disks, func(d client.NodeDisk) bool { return d.State == api.DiskInUse && d.HasData }); now >= 0 {
		a.p.Note("the current disk is set aside; to go back to it: form manage disk restore %s %s", i.Name, disks.Disks[now].Name)
	}
	err = c.Change(ctx, i, func(s *crdt.Spec) {
		change(s)
		s.NameDisk(disk)
		for _, d := range back {
			s.DiskBytes = max(s.DiskBytes, d.Bytes+volumes) // a disk cannot shrink
		}
	})
	if err != nil {
		return "", "", err
	}
	if handed {
		err = c.ServeUntilStored(ctx, cid.MustParse(pack), i.ID, nil, client.DefaultHold)
	}
	return disk, pack, err
}

// packOfDisk returns the last pack that ran on the disks.
func packOfDisk(i api.Instance, back []client.NodeDisk) (string, error) {
	known := slices.DeleteFunc(slices.Clone(back), func(d client.NodeDisk) bool { return d.Pack == "" })
	if len(known) == 0 {
		return "", usererr.Errorf(api.ExitFailed, "the pack that disk %s ran with is unknown, because an older version of formd did not record it", back[0].Name).
			Hint("if %s does not run that pack, run form ship in the pack's folder", i.Name).
			Hint("then restore only the disk: form manage disk restore %s %s --keep-pack", i.Name, back[0].Name)
	}
	return slices.MaxFunc(known, func(x, y client.NodeDisk) int { return client.CompareTimes(x.Since, y.Since) }).Pack, nil
}

// findPack reads the root of a pack that is being restored. If the nodes with the disks lack the
// pack and the local store has it, findPack sends it and reports handed.
func (a *app) findPack(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, back []client.NodeDisk, pack string) (root *store.Root, handed bool, err error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, false, fmt.Errorf("the pack of disk %s: %w", back[0].Name, err)
	}
	holders, err := c.API().Holders(ctx, pack)
	if err != nil {
		return nil, false, err
	}
	if !slices.ContainsFunc(back, func(d client.NodeDisk) bool { return slices.Contains(holders.Nodes, d.Node) }) {
		if handed, err = s.Complete(ctx, id); errors.Is(err, store.ErrNotFound) {
			err = nil
		}
		if err != nil {
			return nil, false, err
		}
	}
	if handed {
		if err := c.PushPack(ctx, id); err != nil {
			return nil, false, err
		}
	}
	if handed || len(holders.Nodes) > 0 {
		root, _, err = c.ReadRoot(ctx, s, id, id)
	}
	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}
	if root == nil {
		e := usererr.Errorf(api.ExitNotFound, "disk %s ran with pack %s, which no reachable node has", back[0].Name, pack)
		if err != nil {
			e = usererr.Errorf(api.ExitNotFound, "disk %s ran with pack %s, which is unavailable: %w", back[0].Name, pack, err)
		}
		return nil, false, e.Hint("build the same files again: run form ship in their folder").
			Hint("then restore only the disk: form manage disk restore %s %s --keep-pack", i.Name, back[0].Name)
	}
	return root, handed, nil
}

// earlierPackChange returns the change to a spec that restores an earlier pack with its settings.
// Settings that the owner made outside the pack stay.
func (a *app) earlierPackChange(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, pack string, root *store.Root) (func(*crdt.Spec), error) {
	voters, err := c.ChooseVoters(ctx, client.Voters{}, root.Run.Partition, i.Name, i.Spec.Voters)
	if err != nil {
		return nil, err
	}
	replicas := i.Desired.Replicas
	// If the number differs from the current pack's, the owner chose it, and it stays.
	if now := c.FindRoot(ctx, s, i.Pack); root.Run.Replicas > 0 && now != nil && now.Run.Replicas == replicas {
		replicas = root.Run.Replicas
	}
	return func(s *crdt.Spec) {
		client.SetSpecPack(s, cid.MustParse(pack), root)
		s.Replicas, s.Voters = replicas, voters
	}, ctx.Err()
}

// warnOtherPack warns if a disk is restored under different files than it ran with, or under files
// that cannot be compared.
func (a *app) warnOtherPack(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, back []client.NodeDisk, pack string, asked bool) error {
	for _, d := range back {
		if d.Pack == pack {
			continue
		}
		if root := c.FindRoot(ctx, s, pack); root != nil && d.Pack != "" {
			if files, err := c.ComparePacks(ctx, s, d.Pack, cid.MustParse(pack), root); err == nil && (files == client.SameFiles || files == client.SamePack) {
				continue
			}
		}
		hint := fmt.Sprintf("the replicas ran different packs; to see which: form manage disk ls %s", i.Name)
		switch {
		case asked && d.Pack == "":
			hint = fmt.Sprintf("the disk's pack is unknown; to be safe, first ship that pack to %s", i.Name)
		case asked:
			hint = "to be safe, restore the disk's own pack too: omit --keep-pack"
		}
		client.WarnMixed(ctx, i.Name, "the current pack", hint)
		break
	}
	return ctx.Err()
}

// pickDisks returns the set-aside disks with the given name, or with the latest one's name if name
// is empty. It considers only disks on the node that runs their replica.
func (a *app) pickDisks(all []client.NodeDisk, i api.Instance, name string) ([]client.NodeDisk, error) {
	var aside, here []client.NodeDisk
	var names []string
	for _, d := range all {
		if d.State != api.DiskAside || name != "" && d.Name != name {
			if !slices.Contains(names, d.Name) && d.State == api.DiskAside {
				names = append(names, d.Name)
			}
			continue
		}
		aside = append(aside, d)
		if d.IsUsable(i) {
			here = append(here, d)
		}
	}
	switch {
	case name != "" && len(aside) == 0 && slices.ContainsFunc(all, func(d client.NodeDisk) bool { return d.Name == name }):
		return nil, usererr.Errorf(api.ExitUsage, "%s already uses disk %s", i.Name, name)
	case name != "" && len(aside) == 0 && len(names) > 0:
		return nil, usererr.Errorf(api.ExitNotFound, "no disk %q of %s is set aside; these are: %s", name, i.Name, strings.Join(names, ", "))
	case len(aside) == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "no disk of %s is set aside", i.Name).Hint("to list the disks: form manage disk ls %s", i.Name)
	case len(here) == 0:
		d := aside[0]
		return nil, usererr.Errorf(api.ExitFailed, "disk %s of replica %d is on node %s, but the replica runs on another node", d.Name, d.Slot, a.nodeName(d.Node)).
			Hint("you can restore it once that node runs the replica again: form manage explain %s", i.Name)
	}
	latest := slices.MaxFunc(here, func(x, y client.NodeDisk) int { return client.CompareTimes(x.Since, y.Since) })
	return slices.DeleteFunc(here, func(d client.NodeDisk) bool { return d.Name != latest.Name }), nil
}
