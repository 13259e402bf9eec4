package appinfo

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// HasWrittenData reports whether a replica is known to have data on its disk.
func HasWrittenData(r api.Replica) bool { return r.Written == codes.WrittenData }

// HasRun reports whether the programs of a replica may have run.
func HasRun(r api.Replica) bool {
	return r.Ready || r.StartedAt != nil || r.Written != "" || r.Phase == string(crdt.ClaimStopped)
}

// MayHaveWritten reports whether a disk of an instance may have data or start-up files.
func MayHaveWritten(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Written != codes.WrittenNothing && HasRun(r) })
}

// KeepsData reports whether a replica must not start afresh on another node.
func KeepsData(i api.Instance, r api.Replica) bool {
	return world.KeepsData(i.Spec.Labels, i.Spec.Env) || HasWrittenData(r)
}

// HasNoData reports whether a slot is known to have neither volumes nor data on its disk.
func HasNoData(i api.Instance, slot int) bool {
	ofSlot := lists.Filter(i.Replicas, func(r api.Replica) bool { return r.Slot == slot })
	return len(ofSlot) > 0 && !slices.ContainsFunc(ofSlot, func(r api.Replica) bool { return r.Written == "" || KeepsData(i, r) })
}

// HasData reports whether an instance has volumes, or is known to have data on a disk.
func HasData(i api.Instance) bool {
	return HasVolumes(i) || slices.ContainsFunc(i.Replicas, HasWrittenData)
}

// HasDataWithoutReplica reports whether nodes keep the disks of a replica that no node has claimed.
func HasDataWithoutReplica(i api.Instance) bool {
	return len(i.StrandedOn) > 0 || slices.ContainsFunc(i.Protection, func(p api.Protection) bool {
		return p.Epoch != 0 && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == p.Slot })
	})
}

// RisksNothing reports whether the copies of a replica have nothing to protect so far.
func RisksNothing(i api.Instance, p api.Protection) bool {
	isNew := p.Epoch == 0 && len(i.StrandedOn) == 0 && !world.KeepsData(i.Spec.Labels, i.Spec.Env) && !slices.ContainsFunc(i.Replicas, HasRun)
	return isNew || HasNoData(i, p.Slot)
}
