package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// DiskRestoreRequest names a disk that was set aside.
type DiskRestoreRequest struct {
	Instance api.Instance
	Disk     string // "" means the latest
	KeepPack bool   // restore only the disk, and not the pack that ran on it
	// Wait waits until a replica is ready, or with All until every replica is.
	Wait, All bool

	order      func(*crdt.Spec) // see signOrder; nil: the volumes stay
	isRollback bool             // its plan has checked the uploads
}

// leavesLatestRelease reports whether the restore gives up an undone release. Only the restore of that release's own
// disk and pack tries it again.
func (r DiskRestoreRequest) leavesLatestRelease(pack string) bool {
	return r.KeepPack || pack != r.Instance.Pack
}

// Reverted is what an instance has returned to. Pack is "" if nothing was signed. It is set also
// with an error that happened after the signing.
type Reverted struct {
	Pack string
	Disk string // "" if the replicas got empty disks
}

// RestoreDisk reboots an instance's replicas with a disk that was set aside. Their current disks are
// set aside in turn.
func (c *Client) RestoreDisk(ctx context.Context, r DiskRestoreRequest) (Reverted, error) {
	disks, err := c.Disks(ctx, r.Instance)
	if err != nil {
		return Reverted{}, err
	}
	return c.restoreDisk(ctx, r, disks)
}

// Disks lists the disks of one of the caller's instances, on all nodes.
func (c *Client) Disks(ctx context.Context, i api.Instance) (DiskSurvey, error) {
	if err := c.RequireOwner(i); err != nil {
		return DiskSurvey{}, err
	}
	if err := c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil { // a survey takes a refusal for silence
		return DiskSurvey{}, err
	}
	return c.SurveyDisks(ctx, i, true, SurveyTimeout)
}

func (c *Client) restoreDisk(ctx context.Context, r DiskRestoreRequest, disks DiskSurvey) (done Reverted, err error) {
	// Close the store before waiting: other processes may need it.
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		done.Disk, done.Pack, err = c.signDiskRestore(ctx, s, r, disks)
		return err
	})
	if err == nil && r.Wait {
		err = c.WaitReady(ctx, r.Instance.ID, Ready{Pack: done.Pack, All: r.All})
	}
	return done, err
}

// CheckDiskRestore refuses what RestoreDisk would refuse, so that a front end does not ask in vain. It changes nothing.
func (c *Client) CheckDiskRestore(ctx context.Context, r DiskRestoreRequest) error {
	disks, err := c.Disks(ctx, r.Instance)
	if err != nil {
		return err
	}
	return c.checkDiskRestore(ctx, r, disks)
}

func (c *Client) checkDiskRestore(ctx context.Context, r DiskRestoreRequest, disks DiskSurvey) error {
	back, pack, err := c.chooseDisksAndPack(ctx, r, disks)
	if err != nil || r.KeepPack || pack == r.Instance.Pack {
		return err
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		if c.findRoot(ctx, s, pack) == nil {
			return cmp.Or(ctx.Err(), lostPackError(r.Instance, back[0].Name, pack, nil))
		}
		return nil
	})
}

// chooseDisksAndPack returns the disks that a request means, and the pack that is to run on them.
func (c *Client) chooseDisksAndPack(ctx context.Context, r DiskRestoreRequest, disks DiskSurvey) (back []NodeDisk, pack string, err error) {
	i := r.Instance
	if back, err = c.pickDisks(ctx, disks.Disks, i, r.Disk); err != nil {
		if ExitCode(err) == api.ExitNotFound {
			if silent := c.RequireHostsAnswered(ctx, i, disks, "that disk of "+i.Name); silent != nil {
				return nil, "", silent
			}
		}
		if at := slices.IndexFunc(disks.Disks, func(d NodeDisk) bool { return d.State == api.DiskAside }); at >= 0 && r.Disk == "" {
			if silent := c.checkSilentHolders(ctx, i, disks, disks.Disks[at]); silent != nil {
				return nil, "", silent
			}
		}
		c.NoteSilentNodes(ctx, disks)
		return nil, "", err
	}
	if r.Disk == "" {
		err = c.checkLatestDisks(ctx, i, back, disks, false)
	}
	if err == nil && i.HasCopies() {
		err = c.checkStaying(ctx, i.ID, i.Replicas...)
	}
	if err != nil {
		return nil, "", err
	}
	if r.KeepPack {
		pack = ServingPack(i)
	} else if pack, err = packOfDisk(i, back); err == nil && pack != i.Pack {
		err = c.requireGrantedPack(ctx, i.ID, pack)
	}
	if err == nil && !r.isRollback {
		err = checkUploadsStay(ctx, c, i, pack)
	}
	if err == nil && r.leavesLatestRelease(pack) {
		err = c.checkNext(ctx, i, edit{givesUp: true})
	}
	return back, pack, err
}

// signDiskRestore signs the change to an earlier disk and its pack. It returns their names if the
// change was signed, even with an error.
func (c *Client) signDiskRestore(ctx context.Context, s *store.Store, o DiskRestoreRequest, disks DiskSurvey) (disk, pack string, err error) {
	i := o.Instance
	back, pack, err := c.chooseDisksAndPack(ctx, o, disks)
	if err != nil {
		return "", "", err
	}
	if disk = back[0].Name; o.KeepPack {
		i.Pack = pack // that of the release that serves
	}
	change, handed, volumes := func(*crdt.Spec) {}, false, uint64(0)
	if pack != i.Pack {
		var root *store.Root
		if root, handed, err = c.findPack(ctx, s, i, back, pack); err != nil {
			return "", "", err
		}
		if change, err = c.earlierPackChange(ctx, s, i, pack, root); err != nil {
			return "", "", err
		}
		if left := c.listLeftVolumes(ctx, s, i, root); len(left) > 0 {
			warnLeftVolumes(ctx, i.Name, left)
		}
		volumes = root.Run.VolumeBytes()
	} else if root := c.findRoot(ctx, s, pack); root != nil {
		if o.KeepPack && isLocked(root) {
			return "", "", usererr.Errorf(api.ExitUsage, "%s is locked, so its guest would erase disk %s; nothing was changed", i.Name, disk).Hint("omit --keep-pack")
		}
		volumes = root.Run.VolumeBytes()
	}
	if err := c.warnOtherPack(ctx, s, i, back, pack, o.KeepPack); err != nil {
		return "", "", err
	}
	for _, r := range i.Replicas {
		if !hasDisk(disks.Disks, r, disk) {
			progress.Warn(ctx, KindDisk, "replica %d on %s has no such disk, and starts with an empty one", r.Slot, c.NodeName(ctx, r.Node))
		}
	}
	if serves := ServingPack(i); pack != serves {
		progress.Note(ctx, KindDisk, "%s returns to the pack that disk %s ran with; to run the current pack on this disk later: form manage update %s %s --keep-disk", i.Name, disk, i.Name, serves)
	}
	if now := slices.IndexFunc(disks.Disks, func(d NodeDisk) bool { return d.State == api.DiskInUse && d.HasData && d.Name != disk }); now >= 0 {
		progress.Note(ctx, KindDisk, "the current disk is set aside; to go back to it: form manage disk restore %s %s", i.Name, disks.Disks[now].Name)
	}
	err = c.signNext(ctx, i, edit{verb: verbRestore, givesUp: o.leavesLatestRelease(pack), change: func(s *crdt.Spec) {
		change(s)
		s.NameDisk(disk)
		for _, r := range i.Replicas {
			if o.order == nil && s.HasCopies() { // only then does a guest know its last disk
				grant.AllowOlder(s, r.Slot)
			}
		}
		for _, d := range back {
			s.DiskBytes = max(s.DiskBytes, d.Bytes+volumes) // a disk cannot shrink
		}
		if o.order != nil {
			o.order(s)
		}
	}})
	if err != nil {
		return "", "", err
	}
	if handed {
		err = c.ServeUntilStored(ctx, cid.MustParse(pack), i.ID, nil, DefaultHold)
	}
	return disk, pack, err
}

// packOfDisk returns the last pack that ran on the disks.
func packOfDisk(i api.Instance, back []NodeDisk) (string, error) {
	known := slices.DeleteFunc(slices.Clone(back), func(d NodeDisk) bool { return d.Pack == "" })
	if len(known) == 0 {
		return "", usererr.Errorf(api.ExitFailed, "the pack that disk %s ran with is unknown, because an older version of formd did not record it", back[0].Name).
			Hint("if %s does not run that pack, run form ship in the pack's folder", i.Name).
			Hint("then restore only the disk: form manage disk restore %s %s --keep-pack", i.Name, back[0].Name)
	}
	return slices.MaxFunc(known, func(x, y NodeDisk) int { return compareTimes(x.Since, y.Since) }).Pack, nil
}

// findPack reads the root of a pack that is being restored. If the nodes with the disks lack the
// pack and the local store has it, findPack sends it and reports handed.
func (c *Client) findPack(ctx context.Context, s *store.Store, i api.Instance, back []NodeDisk, pack string) (root *store.Root, handed bool, err error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, false, fmt.Errorf("the pack of disk %s: %w", back[0].Name, err)
	}
	holders, err := c.API().Holders(ctx, pack)
	if err != nil {
		return nil, false, err
	}
	if !slices.ContainsFunc(back, func(d NodeDisk) bool { return slices.Contains(holders.Nodes, d.Node) }) {
		if handed, err = s.Complete(ctx, id); errors.Is(err, store.ErrNotFound) {
			err = nil
		}
		if err != nil {
			return nil, false, err
		}
	}
	if handed {
		if err := c.pushPackOf(ctx, id, i); err != nil {
			return nil, false, err
		}
	}
	if handed || len(holders.Nodes) > 0 {
		root, _, err = c.readRoot(ctx, s, id, id)
	}
	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}
	if root == nil {
		return nil, false, lostPackError(i, back[0].Name, pack, err)
	}
	return root, handed, nil
}

// lostPackError tells that the pack of a disk cannot be read. cause may be nil.
func lostPackError(i api.Instance, disk, pack string, cause error) error {
	e := usererr.Errorf(api.ExitNotFound, "disk %s ran with pack %s, which no reachable node has", disk, pack)
	if cause != nil {
		e = usererr.Errorf(api.ExitNotFound, "disk %s ran with pack %s, which is unavailable: %w", disk, pack, cause)
	}
	return e.Hint("build the same files again: run form ship in their folder").
		Hint("then restore only the disk: form manage disk restore %s %s --keep-pack", i.Name, disk)
}

// earlierPackChange returns the change to a spec that restores an earlier pack with its settings.
// Settings that the owner made outside the pack stay.
func (c *Client) earlierPackChange(ctx context.Context, s *store.Store, i api.Instance, pack string, root *store.Root) (func(*crdt.Spec), error) {
	voters, err := c.chooseVoters(ctx, Voters{}, root.Run.Partition, placementOf(i))
	if err = cmp.Or(err, refuseOpenedPort(ctx, c, i, pack)); err != nil {
		return nil, err
	}
	replicas := c.replicasWithEarlierPack(ctx, s, i, root)
	return func(s *crdt.Spec) {
		SetSpecPack(s, cid.MustParse(pack), root)
		s.Replicas, s.Voters = replicas, voters
	}, ctx.Err()
}

// replicasWithEarlierPack returns the number of replicas that root asks for. If the present number differs from
// the present pack's, the owner chose it, and it stays.
func (c *Client) replicasWithEarlierPack(ctx context.Context, s *store.Store, i api.Instance, root *store.Root) int {
	if now := c.findRoot(ctx, s, i.Pack); root.Run.Replicas > 0 && now != nil && now.Run.Replicas == i.Desired.Replicas {
		return root.Run.Replicas
	}
	return i.Desired.Replicas
}

// listLeftVolumes returns the volumes of the release that serves which root lacks.
func (c *Client) listLeftVolumes(ctx context.Context, s *store.Store, i api.Instance, root *store.Root) []string {
	now := c.findRoot(ctx, s, ServingPack(i))
	if now == nil {
		return nil
	}
	return MissingFrom(pathsOf(now.Run.Volumes), pathsOf(root.Run.Volumes))
}

func warnLeftVolumes(ctx context.Context, name string, left []string) {
	progress.Warn(ctx, KindSettings, "that release has no VOLUME %s; the data stays on its node, but %s cannot see it until a release has that volume again", strings.Join(left, ", "), name)
}

// warnOtherPack warns if a disk is restored under different files than it ran with, or under files
// that cannot be compared.
func (c *Client) warnOtherPack(ctx context.Context, s *store.Store, i api.Instance, back []NodeDisk, pack string, asked bool) error {
	for _, d := range back {
		if d.Pack == pack {
			continue
		}
		if root := c.findRoot(ctx, s, pack); root != nil && d.Pack != "" {
			if files, err := c.ComparePacks(ctx, s, d.Pack, cid.MustParse(pack), root); err == nil && (files == SameFiles || files == SamePack) {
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
		warnMixed(ctx, i.Name, "the current pack", hint)
		break
	}
	return ctx.Err()
}

// pickDisks returns the set-aside disks with the given name, or with the latest one's name if name
// is empty. It considers only disks on the node that runs their replica.
func (c *Client) pickDisks(ctx context.Context, all []NodeDisk, i api.Instance, name string) ([]NodeDisk, error) {
	var aside, here []NodeDisk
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
	case name != "" && len(aside) == 0 && slices.ContainsFunc(all, func(d NodeDisk) bool { return d.Name == name }):
		return c.pickDisksInUse(ctx, all, i, name)
	case name != "" && len(aside) == 0 && len(names) > 0:
		return nil, usererr.Errorf(api.ExitNotFound, "no disk %q of %s is set aside; these are: %s", name, i.Name, strings.Join(names, ", "))
	case len(aside) == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "no disk of %s is set aside", i.Name).Hint("to list the disks: form manage disk ls %s", i.Name)
	case len(here) == 0:
		d := aside[0]
		e := usererr.Errorf(api.ExitFailed, "disk %s of replica %d is on node %s, but the replica runs on another node", d.Name, d.Slot, c.NodeName(ctx, d.Node))
		if i.HasCopies() {
			return nil, c.hintMoveBack(ctx, e, i, d.Slot, d.Node, thenRunAgain)
		}
		return nil, e.Hint("you can restore it once that node runs the replica again: form manage explain %s", i.Name)
	}
	latest := slices.MaxFunc(here, func(x, y NodeDisk) int { return compareTimes(x.Since, y.Since) })
	return slices.DeleteFunc(here, func(d NodeDisk) bool { return d.Name != latest.Name }), nil
}

// pickDisksInUse returns the disks of that name if the spec has left them, and their nodes have not followed. The quota
// may have refused that release.
func (c *Client) pickDisksInUse(ctx context.Context, all []NodeDisk, i api.Instance, name string) ([]NodeDisk, error) {
	inUse := slices.DeleteFunc(slices.Clone(all), func(d NodeDisk) bool { return d.Name != name || d.State != api.DiskInUse })
	if len(inUse) > 0 {
		if _, spec, err := c.loadSpec(ctx, i); err != nil || plan.Incarnation(&spec, spec.Pack) != name {
			return inUse, err
		}
	}
	return nil, usererr.Errorf(api.ExitUsage, "%s already uses disk %s", i.Name, name)
}
