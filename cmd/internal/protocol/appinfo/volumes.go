package appinfo

import (
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// SpecHasVolumes reports whether a spec asks its hosts to keep volumes.
func SpecHasVolumes(s appspec.Spec) bool { return s.Labels[nodelabel.Volumes] == nodelabel.VolumesKept }

// VolumesVariables make the guest of a stored spec wait for restored volumes. A new restore is an entry of Spec.Restores.
var VolumesVariables = []string{guestwire.VolumesVariable, guestwire.VolumesCommand, guestwire.VolumesSource}

// WaitsByVariables reports whether VolumesVariables keep an instance waiting for its data.
func WaitsByVariables(s appspec.Spec) bool {
	return s.Env[guestwire.VolumesVariable] == guestwire.VolumesAwaited && s.Env[guestwire.VolumesCommand] != ""
}

// HasVolumes reports whether an instance has volumes. The volume of a task does not count, because it is a
// builder's cache.
func HasVolumes(i api.Instance) bool {
	return i.Spec.Labels[nodelabel.Tasks] != nodelabel.TasksRun && i.Spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept
}

// AwaitsData reports whether a replica belongs to an unfinished restore, and has never run its app.
func AwaitsData(s appspec.Spec, i api.Instance, slot int) bool {
	return WaitsByVariables(s) || s.Restores[slot].ID != "" && !s.Restores[slot].Required && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Slot == slot && (r.Ready || r.StartedAt != nil || r.Phase == string(crdt.ClaimStopped))
	})
}

// NotBegun is the restore of a replica that waits for a backup of its own.
var NotBegun = appspec.Restore{ID: "not-begun"}

// HasHolder reports whether any replica holds a slot; see [HoldsSlot].
func HasHolder(i api.Instance, slot int) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && HoldsSlot(r) })
}

// RunsWithoutRestore reports whether a replica is ready under a spec that names a restore, and has not got its data.
func RunsWithoutRestore(i api.Instance, r api.Replica) bool {
	return r.Ready && HoldsSlot(r) && r.Generation >= i.Generation && slices.Contains(i.Spec.Restoring, r.Slot)
}
