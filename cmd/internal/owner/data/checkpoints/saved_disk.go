package checkpoints

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// The checkpoint or backup of a replica includes its disk. A guest fits that disk to the pack that it runs. This file
// decides whether a copy has the disk, and whether a restore brings it back.

// Scope says how much a restore brings back.
type Scope int

const (
	// ScopeUsual restores the disk, and keeps the release. It undoes commits,
	// because they only copied changes from the disk into the pack.
	ScopeUsual    Scope = iota
	ScopeVolumes        // leaves disk and pack as they are
	ScopeWithPack       // also undoes releases
)

// KindLeftOut is the kind of the event that a copy or a restore lacks the replica's disk.
const KindLeftOut progress.Kind = "left-out"

// Omission tells why a copy or a restore leaves a disk out. Its zero value needs no warning.
type Omission struct {
	Why  string
	Hint advice.Text // may be nil
}

// warn reports the omission after the words of start.
func (o Omission) warn(ctx context.Context, start string) {
	if o.Hint != nil {
		progress.Warn(ctx, KindLeftOut, "%s%s\nhint: %s", start, o.Why, o.Hint)
	} else if o.Why != "" {
		progress.Warn(ctx, KindLeftOut, "%s%s", start, o.Why)
	}
}

// WhyNoDisks returns why the copies of an instance have no disks, or "". Replicas that store nothing need none.
func WhyNoDisks(ctx context.Context, c *client.Client, i api.Instance) string {
	hasData := func(r api.Replica) bool { return guests.AskWritten(ctx, c, i, r) == codes.WrittenData }
	if i.Desired.Replicas <= 1 || slices.ContainsFunc(i.Replicas, hasData) {
		return ""
	}
	return fmt.Sprintf("it has %d replicas, and none reports data there", i.Desired.Replicas)
}

// WhyNoDisk returns why a replica's disk cannot be copied, or "".
func WhyNoDisk(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) (string, error) {
	if why := WhyNoDisks(ctx, c, i); why != "" {
		return why, nil
	}
	_, err := c.APIAboveFloor(ctx, r.Node)
	if err != nil && r.Live == "dead" {
		err = c.ExplainSilentNode(ctx, i, r, err)
	}
	return "", err
}

// Take saves a replica's volumes, and its disk if it can. It returns the checkpoint if that
// has the disk, and otherwise why not.
func Take(
	ctx context.Context, c *client.Client, i api.Instance, r api.Replica, name, why string, volumesOnly bool,
) (saved api.Disk, noDisk Omission, err error) {
	if !volumesOnly {
		if noDisk.Why, err = WhyNoDisk(ctx, c, i, r); err != nil {
			return saved, Omission{}, err
		}
	}
	req := api.CheckpointRequest{Verb: api.CheckpointTake, Name: name, Why: why, WithDisk: !volumesOnly && noDisk.Why == ""}
	err = Request(ctx, c, i, r, req)
	if e, ok := errors.AsType[*usererr.Error](err); ok && noDisk.Why != "" && i.Spec.Labels[nodelabel.Volumes] == "" {
		e.Hint("the disk of %s cannot be copied either, because %s", i.Name, noDisk.Why)
	}
	if err != nil || !req.WithDisk {
		return saved, noDisk, err
	}
	if saved, err = findCheckpoint(ctx, c, i, r, name); saved.DiskBytes == 0 {
		// A node of version bac285a6 does so for a VM that has outlasted an upgrade.
		noDisk = Omission{Why: "its node has saved only the volumes", Hint: advice.Textf("to include the disk from now on: {form restart %s}", i.Name)}
	}
	return saved, noDisk, err
}

// findCheckpoint returns the zero Disk if the replica has no such checkpoint.
func findCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, name string) (api.Disk, error) {
	list, err := FindNamed(ctx, c, i, r, name)
	disk, _ := lists.Find(list, func(d api.Disk) bool { return d.Name == name })
	return disk, err
}

// WarnLeftOut tells that the copy named what lacks the disk. It does nothing without a reason.
func WarnLeftOut(ctx context.Context, what, instance string, noDisk Omission) {
	noDisk.warn(ctx, fmt.Sprintf("the %s has only the volumes of %s; changed files outside them are left out, because ", what, instance))
}

// SavedDisk describes the disk in a checkpoint or backup.
type SavedDisk struct {
	What       string // names the copy in messages
	Pack       string
	Bytes      uint64 // 0: the copy has no disk
	HasVolumes bool
}

// DiskReturn is what a restore does about a saved disk.
type DiskReturn struct {
	SavedDisk
	To      *api.DiskTarget     // nil: the replica keeps its disk
	Change  func(*appspec.Spec) // nil: the instance keeps its pack. Otherwise its edit needs givesUp
	LeftOut Omission            // a warning, unless the disk returns or the user does not want it
}

// PlanDiskReturn decides whether the disk of a copy replaces that of replica r. It changes nothing.
func PlanDiskReturn(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, saved SavedDisk, scope Scope) (d DiskReturn, err error) {
	d.SavedDisk = saved
	leaveOut := func(why string, hint advice.Text) (DiskReturn, error) {
		if !saved.HasVolumes || scope == ScopeWithPack {
			return d, usererr.Errorf(api.ExitFailed, "the disk in %s cannot be restored, because %s; nothing was changed", saved.What, why).Hint("%s", hint)
		}
		d.LeftOut = Omission{
			Why: fmt.Sprintf("only the volumes of %s are restored; the changed files outside them are left out, because %s", i.Name, why), Hint: hint,
		}
		return d, nil
	}
	switch {
	case scope == ScopeVolumes && !saved.HasVolumes:
		return d, usererr.Errorf(api.ExitUsage, "%s has no volumes, only a disk", saved.What).Hint("omit --volumes-only")
	case scope == ScopeVolumes:
		return d, nil
	case saved.Bytes == 0 && scope == ScopeWithPack:
		return d, usererr.Errorf(api.ExitUsage, "%s has only volumes, and no disk", saved.What).
			Hint("omit --with-pack; to return to an earlier release: {form rollback %s}", i.Name)
	case saved.Bytes == 0:
		d.LeftOut.Why = fmt.Sprintf("%s has only volumes, so the files of %s outside them are not restored", saved.What, i.Name)
		return d, nil
	}
	au, spec, err := c.LoadSpec(ctx, i)
	if err != nil {
		return d, err
	}
	// After a failed release, the disk to replace is that of the release that serves. If that is another disk, the
	// spec must return to it too.
	serving, err := edit.LoadServing(ctx, c, au, i)
	if err != nil {
		return d, err
	}
	standsIn := appspec.Incarnation(&serving.Spec, serving.Spec.Pack) != appspec.Incarnation(&spec, spec.Pack)
	if standsIn || appinfo.WhyUndone(i) != "" {
		spec = serving.Spec
	}
	to := &api.DiskTarget{Name: appspec.Incarnation(&spec, spec.Pack), Pack: spec.Pack}
	if saved.Pack == spec.Pack && !standsIn {
		d.To = to
		return d, nil
	}
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		root := c.FindRoot(ctx, s, saved.Pack)
		isOtherRelease := func() bool {
			return !packs.HaveSameFiles(ctx, c, s, originOf(ctx, c, s, spec.Pack), originOf(ctx, c, s, saved.Pack))
		}
		switch {
		case scope != ScopeWithPack && !standsIn && (root == nil || spec.Replicas > 1 || isOtherRelease()):
			d.To = to
		case root == nil:
			d, err = leaveOut("no reachable node has the pack that they were made on", advice.Plain("if a node is down, start it, and run the command again"))
		case !standsIn && packs.HaveSameFiles(ctx, c, s, spec.Pack, saved.Pack):
			d.To = to
		case spec.Replicas > 1:
			d, err = leaveOut("they were made on another pack, and the other replicas need the current one",
				advice.Textf("to get them, first run: {form scale %s 1}", i.Name))
		case scope != ScopeWithPack && isOtherRelease():
			d, err = leaveOut("they were made on another release", advice.Plain("to return to that release with its disk, run the command again with --with-pack"))
		case spec.Phase == appspec.PhaseStopped:
			err = usererr.Errorf(api.ExitFailed, "%s is stopped, and can return to the pack of %s only while it runs; nothing was changed", i.Name, saved.What).
				Hint("start it, and run the command again: {form start %s}", i.Name).Hint("or keep its disk and pack: add --volumes-only")
		default:
			if err = edit.CheckNext(ctx, c, i, edit.OnServing); err != nil {
				return err
			}
			var earlier func(*appspec.Spec)
			if scope != ScopeWithPack {
				d.Pack = keepUpgrade(ctx, c, s, spec, saved.Pack, *root)
			}
			earlier, err = EarlierPackChange(ctx, c, s, i, d.Pack, root)
			if d.Pack != spec.Pack {
				to.Pack, to.Leaves = d.Pack, spec.Pack
			}
			d.To, d.Change = to, func(s *appspec.Spec) {
				replicas, size := s.Replicas, s.DiskBytes
				earlier(s)
				s.Replicas, s.DiskBytes = replicas, max(s.DiskBytes, size, saved.Bytes+root.Run.VolumeBytes()) // a disk cannot shrink
				s.NameDisk(to.Name)
			}
		}
		return errors.Join(err, ctx.Err())
	})
	return d, err
}

// keepUpgrade returns an earlier pack on the base of the present one, so that a restore that undoes commits does not
// undo form upgrade too. The data matters more, so a failure leaves the earlier pack.
func keepUpgrade(ctx context.Context, c *client.Client, s *store.Store, spec appspec.Spec, earlier string, root rootnode.Root) string {
	now := c.FindRoot(ctx, s, spec.Pack)
	if now == nil || now.Base == root.Base || root.Run.Confidential != "" { // a confidential guest gets its key only for granted packs
		return earlier
	}
	root.Base = now.Base
	_, presentErr := packs.Ensure(ctx, c, s, cid.MustParse(spec.Pack))
	_, earlierErr := packs.Ensure(ctx, c, s, cid.MustParse(earlier))
	id, err := packs.NewPacker(c, s).Sign(ctx, root)
	if err != nil {
		progress.Warn(ctx, client.KindDisk, "the restore also brings the earlier kernel back: %v\nhint: afterwards, run: {form upgrade %s}",
			cmp.Or(presentErr, earlierErr, err), spec.Name)
		return earlier
	}
	return id.String()
}

// originOf returns the pack that a pack's commits began with, as far as they can be read.
func originOf(ctx context.Context, c *client.Client, s *store.Store, pack string) string {
	for range packs.MaxHistory {
		root := c.FindRoot(ctx, s, pack)
		if root == nil || root.Parent == nil {
			break
		}
		pack = root.Parent.String()
	}
	return pack
}

// OfferPack gives a node the pack that d returns to, if this machine has that pack. Otherwise the pack
// is that of a checkpoint, which its node keeps.
func OfferPack(ctx context.Context, c *client.Client, i api.Instance, d DiskReturn) error {
	if d.Change == nil {
		return nil
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		id := cid.MustParse(d.Pack) // PlanDiskReturn has read its root
		if has, err := s.Complete(ctx, id); err != nil || !has {
			return err
		}
		return packs.PushForInstance(ctx, c, id, i)
	})
}

// Report tells what the user may not expect of a restore that has been signed.
func (d DiskReturn) Report(ctx context.Context, instance string) {
	d.LeftOut.warn(ctx, "")
	if d.Change != nil {
		progress.Note(ctx, client.KindDisk, "%s returns to pack %s, whose files the disk in %s was made on", instance, d.Pack, d.What)
	}
}
