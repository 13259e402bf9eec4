package rollback

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// DiskRestoreRequest names a disk that was set aside.
type DiskRestoreRequest struct {
	Instance api.Instance
	Disk     string // "" means the latest
	KeepPack bool   // restore only the disk, and not the pack that ran on it
	// Wait waits until a replica is ready, or with All until every replica is.
	Wait, All bool

	order      func(*appspec.Spec) // see checkpoints.signOrder; nil: the volumes stay
	isRollback bool                // its plan has checked the uploads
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
func RestoreDisk(ctx context.Context, c *client.Client, r DiskRestoreRequest) (Reverted, error) {
	disks, err := Disks(ctx, c, r.Instance)
	if err != nil {
		return Reverted{}, err
	}
	return restoreDisk(ctx, c, r, disks)
}

// Disks lists the disks of one of the caller's instances, on all nodes.
func Disks(ctx context.Context, c *client.Client, i api.Instance) (client.DiskSurvey, error) {
	if err := c.RequireOwner(i); err != nil {
		return client.DiskSurvey{}, err
	}
	if err := c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil { // a survey takes a refusal for silence
		return client.DiskSurvey{}, err
	}
	return c.SurveyDisks(ctx, i, true, client.SurveyTimeout)
}

func restoreDisk(ctx context.Context, c *client.Client, r DiskRestoreRequest, disks client.DiskSurvey) (done Reverted, err error) {
	// Close the store before waiting: other processes may need it.
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		done.Disk, done.Pack, err = signDiskRestore(ctx, c, s, r, disks)
		return err
	})
	if err == nil && r.Wait {
		err = await.Ready(ctx, c, r.Instance.ID, await.Release{Pack: done.Pack, All: r.All})
	}
	return done, err
}

// CheckDiskRestore tells what RestoreDisk would do, and refuses what it would refuse. It changes nothing.
func CheckDiskRestore(ctx context.Context, c *client.Client, r DiskRestoreRequest) error {
	disks, err := Disks(ctx, c, r.Instance)
	if err != nil {
		return err
	}
	return checkDiskRestore(ctx, c, r, disks)
}

func checkDiskRestore(ctx context.Context, c *client.Client, r DiskRestoreRequest, disks client.DiskSurvey) error {
	back, pack, err := chooseDisksAndPack(ctx, c, r, disks)
	if err == nil && !r.KeepPack && pack != r.Instance.Pack {
		err = c.WithStore(ctx, func(s *store.Store) error {
			if c.FindRoot(ctx, s, pack) == nil {
				return cmp.Or(ctx.Err(), lostPackError(r.Instance, back[0].Name, pack, nil))
			}
			return nil
		})
	}
	if err == nil && !r.isRollback { // a rollback has its own plan
		progress.Note(ctx, client.KindDisk, "%s restarts with disk %s, and its volumes keep their present content", r.Instance.Name, back[0].Name)
		describeDiskRestore(ctx, c, r.Instance, disks, back[0].Name, pack)
	}
	return err
}

// chooseDisksAndPack returns the disks that a request means, and the pack that is to run on them.
func chooseDisksAndPack(ctx context.Context, c *client.Client, r DiskRestoreRequest, disks client.DiskSurvey) (back []client.NodeDisk, pack string, err error) {
	i := r.Instance
	if back, err = pickDisks(ctx, c, disks.Disks, i, r.Disk); err != nil {
		if client.ExitCode(err) == api.ExitNotFound {
			if silent := c.RequireHostsAnswered(ctx, i, disks, "that disk of "+i.Name); silent != nil {
				return nil, "", silent
			}
		}
		if at := slices.IndexFunc(disks.Disks, func(d client.NodeDisk) bool { return d.State == api.DiskAside }); at >= 0 && r.Disk == "" {
			if silent := checkpoints.CheckSilentHolders(ctx, c, i, disks, disks.Disks[at]); silent != nil {
				return nil, "", silent
			}
		}
		c.NoteSilentNodes(ctx, disks)
		return nil, "", err
	}
	if r.Disk == "" {
		err = checkpoints.CheckLatestDisks(ctx, c, i, back, disks, false)
	}
	if err == nil && i.HasCopies() {
		err = checkpoints.CheckStaying(ctx, c, i.ID, i.Replicas...)
	}
	if err != nil {
		return nil, "", err
	}
	if r.KeepPack {
		pack = appinfo.ServingPack(i)
	} else if pack, err = packOfDisk(i, back); err == nil && pack != i.Pack {
		err = c.RequireGrantedPack(ctx, i.ID, pack)
	}
	if err == nil && !r.isRollback {
		err = refuseEmptiedReplicas(i, disks, back[0].Name)
	}
	if err == nil && r.leavesLatestRelease(pack) {
		err = edit.CheckNext(ctx, c, i, edit.OnServing)
	}
	return back, pack, err
}

// refuseEmptiedReplicas fails if a replica with data has no disk of that name. All replicas use the same name, so it
// would start empty.
func refuseEmptiedReplicas(i api.Instance, disks client.DiskSurvey, disk string) error {
	for _, r := range i.Replicas {
		if appinfo.HasWrittenData(r) && !client.HasDisk(disks.Disks, r, disk) {
			return usererr.Errorf(api.ExitFailed, "%s/%d has data, and would start empty, because it has no disk %s; nothing was changed", i.Name, r.Slot, disk).
				Hint("to set the present disks aside for a week, first run: {form update %s --recreate}", i.Name).
				Hint("then: {form disk restore %s %s}", i.Name, disk)
		}
	}
	return nil
}

// describeDiskRestore tells which disk and pack each replica gets, and what becomes of its present disk.
func describeDiskRestore(ctx context.Context, c *client.Client, i api.Instance, disks client.DiskSurvey, disk, pack string) {
	for _, r := range i.Replicas {
		if !client.HasDisk(disks.Disks, r, disk) {
			progress.Warn(ctx, client.KindDisk, "replica %d on %s has no such disk, and starts with an empty one", r.Slot, c.NodeName(ctx, r.Node))
		}
	}
	if serves := appinfo.ServingPack(i); pack != serves {
		progress.Note(ctx, client.KindDisk,
			"%s returns to the pack that disk %s ran with; to run the current pack on this disk later: {form update %s %s --keep-disk}", i.Name, disk, i.Name, serves)
	}
	if now := slices.IndexFunc(disks.Disks, func(d client.NodeDisk) bool { return d.State == api.DiskInUse && d.HasData && d.Name != disk }); now >= 0 {
		progress.Note(ctx, client.KindDisk, "the current disk is set aside; to go back to it: {form disk restore %s %s}", i.Name, disks.Disks[now].Name)
	}
}

// signDiskRestore signs the change to an earlier disk and its pack. It returns their names if the
// change was signed, even with an error.
func signDiskRestore(ctx context.Context, c *client.Client, s *store.Store, o DiskRestoreRequest, disks client.DiskSurvey) (disk, pack string, err error) {
	i := o.Instance
	back, pack, err := chooseDisksAndPack(ctx, c, o, disks)
	if err != nil {
		return "", "", err
	}
	disk = back[0].Name
	if o.KeepPack {
		i.Pack = pack // that of the release that serves
	}
	change, handed, volumes := func(*appspec.Spec) {}, false, uint64(0)
	if pack != i.Pack {
		var root *rootnode.Root
		if root, handed, err = findPack(ctx, c, s, i, back, pack); err != nil {
			return "", "", err
		}
		if change, err = checkpoints.EarlierPackChange(ctx, c, s, i, pack, root); err != nil {
			return "", "", err
		}
		if left := listLeftVolumes(ctx, c, s, i, root); len(left) > 0 {
			warnLeftVolumes(ctx, i.Name, left)
		}
		volumes = root.Run.VolumeBytes()
	} else if root := c.FindRoot(ctx, s, pack); root != nil {
		if o.KeepPack && client.IsLocked(root) {
			return "", "", usererr.Errorf(api.ExitUsage, "%s is locked, so its guest would erase disk %s; nothing was changed", i.Name, disk).Hint("omit --keep-pack")
		}
		volumes = root.Run.VolumeBytes()
	}
	describeDiskRestore(ctx, c, i, disks, disk, pack)
	err = edit.SignNext(ctx, c, i, edit.Edit{Verb: edit.VerbRestore, Basis: edit.OnServingIf(o.leavesLatestRelease(pack)), Change: func(s *appspec.Spec) {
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
		err = await.ServeUntilStored(ctx, c, cid.MustParse(pack), i.ID, nil, await.DefaultHold)
	}
	return disk, pack, err
}

// packOfDisk returns the last pack that ran on the disks.
func packOfDisk(i api.Instance, back []client.NodeDisk) (string, error) {
	known := slices.DeleteFunc(slices.Clone(back), func(d client.NodeDisk) bool { return d.Pack == "" })
	if len(known) == 0 {
		return "", usererr.Errorf(api.ExitFailed, "the pack that disk %s ran with is unknown, because the disk was stored without it", back[0].Name).
			Hint("if %s does not run that pack, run {form ship} in the pack's folder", i.Name).
			Hint("then restore only the disk: {form disk restore %s %s --keep-pack}", i.Name, back[0].Name)
	}
	return slices.MaxFunc(known, func(x, y client.NodeDisk) int { return appinfo.CompareTimes(x.Since, y.Since) }).Pack, nil
}

// findPack reads the root of a pack that is being restored. If the nodes with the disks lack the
// pack and the local store has it, findPack sends it and reports handed.
func findPack(
	ctx context.Context, c *client.Client, s *store.Store, i api.Instance, back []client.NodeDisk, pack string,
) (root *rootnode.Root, handed bool, err error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, false, fmt.Errorf("the pack of disk %s: %w", back[0].Name, err)
	}
	holders, err := c.API().Holders(ctx, pack)
	if err != nil {
		return nil, false, err
	}
	if !slices.ContainsFunc(back, func(d client.NodeDisk) bool { return slices.Contains(holders.Nodes, d.Node) }) {
		if handed, err = s.Complete(ctx, id); err != nil {
			return nil, false, err
		}
	}
	if handed {
		if err := packs.PushForInstance(ctx, c, id, i); err != nil {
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
	return e.Hint("build the same files again: run {form ship} in their folder").
		Hint("then restore only the disk: {form disk restore %s %s --keep-pack}", i.Name, disk)
}

// listLeftVolumes returns the volumes of the release that serves which root lacks.
func listLeftVolumes(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, root *rootnode.Root) []string {
	now := c.FindRoot(ctx, s, appinfo.ServingPack(i))
	if now == nil {
		return nil
	}
	return appinfo.MissingFrom(ship.PathsOf(now.Run.Volumes), ship.PathsOf(root.Run.Volumes))
}

func warnLeftVolumes(ctx context.Context, name string, left []string) {
	progress.Warn(ctx, client.KindSettings,
		"that release has no VOLUME %s; the data stays on its node, but %s cannot see it until a release has that volume again", strings.Join(left, ", "), name)
}

// pickDisks returns the set-aside disks with the given name, or with the latest one's name if name
// is empty. It considers only disks on the node that runs their replica.
func pickDisks(ctx context.Context, c *client.Client, all []client.NodeDisk, i api.Instance, name string) ([]client.NodeDisk, error) {
	allAside := lists.Filter(all, func(d client.NodeDisk) bool { return d.State == api.DiskAside })
	aside := lists.Filter(allAside, func(d client.NodeDisk) bool { return name == "" || d.Name == name })
	here := lists.Filter(aside, func(d client.NodeDisk) bool { return d.IsUsable(i) })
	switch {
	case name != "" && len(aside) == 0 && slices.ContainsFunc(all, func(d client.NodeDisk) bool { return d.Name == name }):
		return pickDisksInUse(ctx, c, all, i, name)
	case name != "" && len(aside) == 0 && len(allAside) > 0:
		names := lists.Unique(lists.Map(allAside, func(d client.NodeDisk) string { return d.Name }))
		return nil, usererr.Errorf(api.ExitNotFound, "no disk %q of %s is set aside; these are: %s", name, i.Name, strings.Join(names, ", "))
	case len(aside) == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "no disk of %s is set aside", i.Name).Hint("to list the disks: {form disk ls %s}", i.Name)
	case len(here) == 0:
		d := aside[0]
		e := usererr.Errorf(api.ExitFailed, "disk %s of replica %d is on node %s, but the replica runs on another node", d.Name, d.Slot, c.NodeName(ctx, d.Node))
		if i.HasCopies() {
			return nil, hosting.HintMoveBack(ctx, c, e, i, d.Slot, d.Node, hosting.ThenRunAgain)
		}
		return nil, e.Hint("you can restore it once that node runs the replica again: {form explain %s}", i.Name)
	}
	latest := slices.MaxFunc(here, func(x, y client.NodeDisk) int { return appinfo.CompareTimes(x.Since, y.Since) })
	return slices.DeleteFunc(here, func(d client.NodeDisk) bool { return d.Name != latest.Name }), nil
}

// pickDisksInUse returns the disks of that name if the spec has left them, and their nodes have not followed. The quota
// may have refused that release.
func pickDisksInUse(ctx context.Context, c *client.Client, all []client.NodeDisk, i api.Instance, name string) ([]client.NodeDisk, error) {
	inUse := slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return d.Name != name || d.State != api.DiskInUse })
	if len(inUse) > 0 {
		if _, spec, err := c.LoadSpec(ctx, i); err != nil || appspec.Incarnation(&spec, spec.Pack) != name {
			return inUse, err
		}
	}
	return nil, usererr.Errorf(api.ExitUsage, "%s already uses disk %s", i.Name, name)
}
