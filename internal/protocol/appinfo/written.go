package appinfo

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/api"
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
	return plan.KeepsData(i.Spec.Labels, i.Spec.Env) || HasWrittenData(r)
}

// HasNoData reports whether a slot is known to have neither volumes nor data on its disk.
func HasNoData(i api.Instance, slot int) bool {
	ofSlot := lists.Filter(i.Replicas, func(r api.Replica) bool { return r.Slot == slot })
	return len(ofSlot) > 0 && !slices.ContainsFunc(ofSlot, func(r api.Replica) bool { return r.Written == "" || KeepsData(i, r) })
}
