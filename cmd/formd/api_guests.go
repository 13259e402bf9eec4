package main

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
)

// hostedVMs is the part of *fogvm.Manager that the API uses.
type hostedVMs interface {
	List() []fogvm.Status
	LogLines(ctx context.Context, id string, o fogvm.LogOptions) (iter.Seq2[fogvm.LogLine, error], error)
	LeftLogs(ctx context.Context, o fogvm.LogOptions) (map[string]iter.Seq2[fogvm.LogLine, error], error)
	AsideDisks() []fogvm.AsideDisk
	UnusedVolumes() []fogvm.UnusedVolumes
	Checkpoints(id string) ([]fogvm.Checkpoint, error)
	TakeCheckpoint(ctx context.Context, id, name, why string) error
	RequestRestore(id, name string) error
	DropCheckpoint(id, name string) error
	TransferVolumes(from, to, owner string) error
}

// guestService implements api.Guests with the VM manager.
type guestService struct{ vms hostedVMs }

// Count returns the number of VMs.
func (g guestService) Count() int { return len(g.vms.List()) }

// volumesName is the Name of a volumes disk, which needs none: a replica has only one.
const volumesName = "-"

// Disks lists the data that this node stores for an instance.
func (g guestService) Disks(instance string) []api.Disk {
	var out []api.Disk
	for _, s := range g.vms.List() {
		slot, ok := slotOf(s.ID, instance)
		if ok && s.Size.DiskBytes > 0 {
			out = append(out, api.Disk{
				Slot: slot, Name: s.Incarnation, State: api.DiskInUse, Bytes: s.Size.DiskBytes, Used: s.Disk.Used, HasData: s.HasData, Pack: s.Pack,
			})
		}
		if ok && (s.Size.VolumeBytes > 0 || s.Size.DiskBytes == 0 && s.HasVolumes) { // a restore may precede the first start
			out = append(out, api.Disk{
				Slot: slot, Name: volumesName, State: api.DiskVolumes, Bytes: s.Size.VolumeBytes, Used: s.Volumes.Used, HasData: s.HasVolumes, Restored: s.Restored,
			})
		}
	}
	for _, d := range slices.Clone(out) {
		if d.State != api.DiskVolumes {
			continue
		}
		list, err := g.vms.Checkpoints(plan.VMID(instance, d.Slot))
		if err != nil {
			continue // the error is logged when the disk is used
		}
		for _, c := range list {
			made := c.Made.UTC()
			out = append(out, api.Disk{Slot: d.Slot, Name: c.Name, State: api.DiskCheckpoint, Bytes: c.Bytes, Used: c.Used, HasData: true, Since: &made, Reason: c.Why, Pack: c.Pack,
				BeforeRelease: c.Auto == fogvm.AutoRelease})
		}
	}
	for _, v := range g.vms.UnusedVolumes() {
		if slot, ok := slotOf(v.VM, instance); ok {
			d := api.Disk{Slot: slot, Name: volumesName, State: api.DiskVolumesLeft, Bytes: v.Bytes, Used: v.Used, HasData: true, Reason: "its replica left this node"}
			if v.Here {
				d.Reason = "its pack has no VOLUME"
			}
			if since := v.Since.UTC(); !v.Since.IsZero() {
				d.Since = &since
			}
			if until := v.Until.UTC(); !v.Until.IsZero() {
				d.Until = &until
			}
			out = append(out, d)
		}
	}
	for _, d := range g.vms.AsideDisks() {
		if slot, ok := slotOf(d.VM, instance); ok {
			since, until := d.Since.UTC(), d.Until.UTC()
			out = append(out, api.Disk{
				Slot: slot, Name: d.Incarnation, State: api.DiskAside, Bytes: d.Bytes, Used: d.Used, HasData: true,
				Since: &since, Until: &until, Reason: d.Why, Pack: d.Pack,
			})
		}
	}
	return out
}

// slotOf parses a VM ID that plan.VMID produced for instance.
func slotOf(vm, instance string) (slot int, ok bool) {
	text, ok := strings.CutPrefix(vm, instance+"-")
	slot, err := strconv.Atoi(text)
	return slot, ok && err == nil
}

// Checkpoint applies r to the volumes of a replica on this node.
func (g guestService) Checkpoint(ctx context.Context, owner stmt.Key, instance string, r api.CheckpointRequest) error {
	vm, err := plan.VMID(instance, r.Slot), error(nil)
	switch r.Verb {
	case api.CheckpointTake:
		err = g.vms.TakeCheckpoint(ctx, vm, r.Name, r.Why)
	case api.CheckpointReturn:
		err = g.vms.RequestRestore(vm, r.Name)
	case api.CheckpointDrop:
		err = g.vms.DropCheckpoint(vm, r.Name)
	case api.CheckpointInherit:
		err = g.vms.TransferVolumes(r.Name, vm, owner.String())
	default:
		return api.Problemf(api.ExitUsage, "%q is not one of %s, %s, %s and %s", r.Verb, api.CheckpointTake, api.CheckpointReturn, api.CheckpointDrop, api.CheckpointInherit)
	}
	return checkpointProblem(err)
}

// checkpointProblem converts an error to a Problem with the matching exit code.
func checkpointProblem(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fogvm.ErrNoCheckpoint), errors.Is(err, fogvm.ErrNoVolumes), errors.Is(err, fogvm.ErrNotFound):
		return api.Problemf(api.ExitNotFound, "%v", err)
	case errors.Is(err, fogvm.ErrCheckpointName):
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	return api.Problemf(api.ExitFailed, "%v", err)
}

// LeftVolumes lists the volumes that an owner's deleted instances left on this node.
func (g guestService) LeftVolumes(owner stmt.Key) []api.LeftVolumes {
	var out []api.LeftVolumes
	for _, v := range g.vms.UnusedVolumes() {
		instance := v.VM[:max(0, strings.LastIndexByte(v.VM, '-'))]
		slot, ok := slotOf(v.VM, instance)
		if !ok || v.Owner != owner.String() || !v.Gone {
			continue
		}
		since := v.Since.UTC()
		until := since.Add(fogvm.AsideRetention)
		if !v.Until.IsZero() {
			until = v.Until.UTC()
		}
		out = append(out, api.LeftVolumes{ID: v.VM, Name: cmp.Or(v.Name, instance), Slot: slot, Pack: v.Pack, Bytes: v.Bytes, Used: v.Used, Since: &since, Until: &until, Secrets: strings.Fields(v.Secrets)})
	}
	return out
}
