// Package guests serves owners' requests for the VMs of one node: logs, disks, checkpoints, commands and ports.
//
// Guarantees: a stream reaches a guest only if its caller has the right, and ends when the caller loses it. Package api
// checks the callers of Service.
package guests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// Service implements api.Guests with the VM manager.
type Service struct {
	vms             SharedVMs
	isRestoreUnsafe func(vm string) bool
}

// New returns the Service for a node's VMs. isRestoreUnsafe reports whether a takeover would miss restored data.
func New(vms SharedVMs, isRestoreUnsafe func(vm string) bool) Service {
	return Service{vms, isRestoreUnsafe}
}

// Count returns the number of VMs.
func (g Service) Count() int { return len(g.vms.List()) }

// volumesName is the Name of a volumes disk, which needs none: a replica has only one.
const volumesName = "-"

// Disks lists the data that this node stores for an instance.
func (g Service) Disks(instance string) []api.Disk {
	var out []api.Disk
	var slots []int // that may have checkpoints
	for _, s := range g.vms.List() {
		slot, ok := SlotOf(s.ID, instance)
		if !ok {
			continue
		}
		slots = append(slots, slot)
		if s.Restored != "" && g.isRestoreUnsafe(s.ID) { // report a restore only once a takeover would find its data
			s.Restored = ""
		}
		if s.Size.DiskBytes > 0 {
			out = append(out, api.Disk{
				Slot: slot, Name: s.Incarnation, State: api.DiskInUse, Bytes: s.Size.DiskBytes, Used: s.Disk.Used, HasData: s.HasData, Pack: s.Pack, Restored: s.Restored,
			})
		}
		if s.Size.VolumeBytes > 0 || s.Size.DiskBytes == 0 && (s.HasVolumes || s.Restored != "") { // a restore may precede the first start
			out = append(out, api.Disk{
				Slot: slot, Name: volumesName, State: api.DiskVolumes, Bytes: s.Size.VolumeBytes, Used: s.Volumes.Used, HasData: s.HasVolumes, Restored: s.Restored,
			})
		}
	}
	for _, v := range g.vms.UnusedVolumes() {
		slot, ok := SlotOf(v.VM, instance)
		if ok && !slices.Contains(slots, slot) {
			slots = append(slots, slot)
		}
		if ok && !v.OnlyCheckpoints {
			d := api.Disk{Slot: slot, Name: volumesName, State: api.DiskVolumesLeft, Bytes: v.Bytes, Used: v.Used, HasData: true, Reason: "its replica left this node"}
			if v.Here {
				d.Reason = "its pack has no VOLUME"
			}
			since := v.Since.UTC()
			if !v.Since.IsZero() {
				d.Since = &since
			}
			until := v.Until.UTC()
			if !v.Until.IsZero() {
				d.Until = &until
			}
			out = append(out, d)
		}
	}
	for _, slot := range slots {
		list, err := g.vms.Checkpoints(appspec.VMID(instance, slot))
		if err != nil { // an empty list would say that there are none
			out = append(out, api.Disk{
				Slot: slot, Name: "(unreadable)", State: api.DiskCheckpoint, Reason: fmt.Sprintf("%v; a standby may have good copies: form move", err),
			})
		}
		for _, c := range list {
			out = append(out, api.Disk{
				Slot: slot, Name: c.Name, State: api.DiskCheckpoint, Bytes: c.Bytes, DiskBytes: c.DiskBytes,
				Used: c.Used, HasData: true, Since: new(c.Made.UTC()), Reason: c.Why, Pack: c.Pack,
				BeforeRelease: c.Auto == vmhost.AutoRelease, ReplacedBy: c.ReplacedBy, Damaged: c.Damaged,
			})
		}
	}
	for _, d := range g.vms.AsideDisks() {
		if slot, ok := SlotOf(d.VM, instance); ok {
			out = append(out, api.Disk{
				Slot: slot, Name: d.Incarnation, State: api.DiskAside, Bytes: d.Bytes, Used: d.Used, HasData: true,
				Since: new(d.Since.UTC()), Until: new(d.Until.UTC()), Reason: d.Why, Pack: d.Pack, Undone: d.Why == vmhost.WhyUndone,
			})
		}
	}
	return out
}

// SlotOf parses a VM ID that appspec.VMID produced for instance.
func SlotOf(vm, instance string) (slot int, ok bool) {
	text, ok := strings.CutPrefix(vm, instance+"-")
	slot, err := strconv.Atoi(text)
	return slot, ok && err == nil
}

// takeIntact makes a checkpoint that would restore. One of changes builds on older blocks, which may be damaged.
func (g Service) takeIntact(ctx context.Context, vm string, r api.CheckpointRequest) (err error) {
	take := g.vms.TakeCheckpoint
	if r.WithDisk {
		take = g.vms.TakeCheckpointWithDisk
	}
	for range 2 {
		if err := take(ctx, vm, r.Name, r.Why); err != nil {
			return err
		}
		if err = g.vms.VerifyCheckpoint(ctx, vm, r.Name); !errors.Is(err, vmhost.ErrDamaged) {
			return err
		}
		if dropErr := g.vms.DropCheckpoint(vm, r.Name); dropErr != nil {
			return errors.Join(err, dropErr)
		}
	}
	return err
}

// Checkpoint applies r to the volumes of a replica on this node.
func (g Service) Checkpoint(ctx context.Context, owner stmt.Key, instance string, r api.CheckpointRequest) error {
	vm, err := appspec.VMID(instance, r.Slot), error(nil)
	switch r.Verb {
	case api.CheckpointTake:
		err = g.takeIntact(ctx, vm, r)
	case api.CheckpointReturn:
		err = g.vms.RequestRestoreWithDisk(vm, r.Name, diskTarget(r.Disk))
	case api.CheckpointBind:
		err = g.vms.BindCheckpoint(ctx, vm, r.Restore, r.Name, diskTarget(r.Disk))
	case api.CheckpointDrop:
		err = g.vms.DropCheckpoint(vm, r.Name)
	case api.CheckpointInherit:
		err = g.vms.TransferVolumes(r.Name, vm, owner.String())
	default:
		return api.Problemf(api.ExitUsage, "%q is not one of %s, %s, %s, %s and %s",
			r.Verb, api.CheckpointTake, api.CheckpointBind, api.CheckpointReturn, api.CheckpointDrop, api.CheckpointInherit)
	}
	return checkpointProblem(err)
}

func diskTarget(to api.DiskTarget) vmhost.DiskTarget {
	return vmhost.DiskTarget{Incarnation: to.Name, Pack: to.Pack, Leaves: to.Leaves}
}

// checkpointProblem converts an error to a Problem with the matching exit code.
func checkpointProblem(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, vmhost.ErrNoCheckpoint), errors.Is(err, vmhost.ErrNoVolumes), errors.Is(err, vmhost.ErrNotFound):
		return api.Problemf(api.ExitNotFound, "%v", err)
	case errors.Is(err, vmhost.ErrCheckpointName):
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	return api.Problemf(api.ExitFailed, "%v", err)
}

// LeftVolumes lists the volumes that an owner's deleted instances left on this node.
func (g Service) LeftVolumes(owner stmt.Key) []api.LeftVolumes {
	return leftVolumes(owner, g.vms.UnusedVolumes())
}

// DeletedVolumes is LeftVolumes, with the volumes of VMs that are still shutting down.
func (g Service) DeletedVolumes(owner stmt.Key) ([]api.LeftVolumes, error) {
	list, err := g.vms.DeletedVolumes(owner.String())
	return leftVolumes(owner, list), err
}

// EraseVolumes deletes one of the DeletedVolumes.
func (g Service) EraseVolumes(ctx context.Context, owner stmt.Key, id string) error {
	return checkpointProblem(g.vms.EraseVolumes(ctx, id, owner.String()))
}

func leftVolumes(owner stmt.Key, all []vmhost.UnusedVolumes) (out []api.LeftVolumes) {
	for _, v := range all {
		instance := v.VM[:max(0, strings.LastIndexByte(v.VM, '-'))]
		slot, ok := SlotOf(v.VM, instance)
		if !ok || v.Owner != owner.String() || !v.Gone || v.OnlyCheckpoints {
			continue
		}
		since := cmp.Or(v.Since, time.Now()).UTC() // its VM may not have left yet
		until := since.Add(vmhost.AsideRetention)
		if !v.Until.IsZero() {
			until = v.Until.UTC()
		}
		out = append(out, api.LeftVolumes{
			ID: v.VM, Name: cmp.Or(v.Name, instance), Slot: slot, Pack: v.Pack, Bytes: v.Bytes,
			Used: v.Used, Since: &since, Until: &until, Secrets: strings.Fields(v.Secrets),
			DiskBytes: v.DiskBytes, Stopping: v.IsStopping, Standby: v.Standby, Origin: v.LastWrite.Origin, Epoch: v.LastWrite.Epoch, Write: v.LastWrite.Seq,
		})
	}
	return out
}

// Logs returns the entrypoint's output of one replica, or of those that have left this node.
func (g Service) Logs(ctx context.Context, instance string, o api.LogOptions) (iter.Seq2[api.LogLine, error], error) {
	ask := vmhost.LogOptions{Tail: o.Tail, Follow: o.Follow, Since: o.Since, Pack: o.Pack}
	logs := map[string]iter.Seq2[vmhost.LogLine, error]{}
	var err error
	id := appspec.VMID(instance, o.Slot)
	if o.Left {
		logs, err = g.vms.LeftLogs(ctx, ask)
	} else {
		logs[id], err = g.vms.LogLines(ctx, id, ask)
	}
	if errors.Is(err, vmhost.ErrNotFound) {
		return nil, api.Problemf(api.ExitNotFound, "%v", err)
	}
	return func(yield func(api.LogLine, error) bool) {
		for _, id := range slices.Sorted(maps.Keys(logs)) {
			slot, ours := SlotOf(id, instance)
			if !ours {
				continue
			}
			for l, err := range logs[id] {
				if !yield(api.LogLine{Slot: slot, Text: l.Text, Time: l.Time}, err) {
					return
				}
			}
		}
	}, err
}
