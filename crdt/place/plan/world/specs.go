package world

import (
	"fmt"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
)

// MoveRefusal explains why a replica of s cannot be moved on its owner's order. It is empty if it can.
func MoveRefusal(s *appspec.Spec, hasWrittenData bool) string {
	switch {
	case s.HasCopies():
		return ""
	case HasVolumes(s):
		return "its volumes have no copies"
	case hasWrittenData:
		return "the data on its disk has no copies"
	case IsSandbox(s.Labels, s.Env):
		return "it is a sandbox, and its files have no copies"
	case s.Phase == appspec.PhaseStopped:
		return "it is stopped, and its disks have no copies"
	}
	return ""
}

// HasOnlyItsDisk reports whether a slot has no other place for data than the disk of its VM.
func HasOnlyItsDisk(s *appspec.Spec) bool { return !KeepsData(s.Labels, s.Env) && !s.HasCopies() }

// ActiveSpec returns s with Replicas set to the number of replicas that run. Under PARTITION fence only one
// runs. The others are standbys, which keep the pack and have no claim.
func ActiveSpec(s *appspec.Spec) *appspec.Spec {
	if s.Partition != appspec.PartitionFence || s.Replicas <= 1 {
		return s
	}
	one := *s
	one.Replicas = 1
	return &one
}

// CountsVoters reports whether the partition contract of s depends on a majority of voters.
func CountsVoters(s *appspec.Spec) bool {
	return s.Partition == appspec.PartitionStopMinority || s.Partition == appspec.PartitionFence
}

// contractRefusal explains why the partition contract of s cannot be kept. It is empty if it can.
func contractRefusal(s *appspec.Spec) string {
	switch {
	case s.Partition == "" || s.Partition == appspec.PartitionKeep:
		return ""
	case !CountsVoters(s):
		return fmt.Sprintf("partition contract %q is not known to this version", s.Partition)
	case len(s.Voters) == 0:
		return fmt.Sprintf("partition contract %s needs voters, and none are signed", s.Partition)
	}
	return ""
}

// SmallerFallback returns the fallback of a spec with copies, if it needs no more of anything. mayRunPrevious always
// allows such a fallback, so a replica that has returned to it stays there.
func SmallerFallback(s *appspec.Spec) *appspec.Spec {
	if !s.HasCopies() {
		return nil
	}
	previous, ok := s.Previous()
	if need := place.Need(*s); !ok || need.Max(place.Need(previous)) != need {
		return nil
	}
	return &previous
}

// IsClaimable reports whether a slot should be filled. That of a stopped instance is filled only for such a restore.
func IsClaimable(s *appspec.Spec, slot int) bool {
	return IsRunnable(s) || s.RestoreFloor(slot) > 0 && UnsupportedReason(s) == "" && place.OutOfBounds(*s) == ""
}

// HasSingleReplica reports whether all data of an instance is on one node. s must come from
// ActiveSpec.
func HasSingleReplica(s *appspec.Spec) bool { return s.Replicas == 1 }

// HasVolumes reports whether the release of s has volumes.
func HasVolumes(s *appspec.Spec) bool { return s.Labels[nodelabel.Volumes] == nodelabel.VolumesKept }

// taskVariable is guestwire.TaskVariable, which the core cannot import.
const taskVariable = "FORMATION_TASK"

// IsSandbox reports whether the labels and variables of a spec are those of a sandbox.
func IsSandbox(labels, env map[string]string) bool {
	return labels[nodelabel.Tasks] == nodelabel.TasksRun && env[taskVariable] == "" && labels[nodelabel.Volumes] == ""
}

// KeepsData reports whether a replica must not start afresh elsewhere: it has volumes, or is a sandbox, whose disk counts as one.
func KeepsData(labels, env map[string]string) bool {
	return labels[nodelabel.Volumes] == nodelabel.VolumesKept || IsSandbox(labels, env)
}

// IsRunnable reports whether the slots of s should be filled.
func IsRunnable(s *appspec.Spec) bool {
	return s.Phase != appspec.PhaseStopped && UnsupportedReason(s) == "" && place.OutOfBounds(*s) == ""
}

// UnsupportedReason explains why no node of this version may run s. It is empty if they may.
func UnsupportedReason(s *appspec.Spec) string {
	if len(s.Critical) > 0 {
		return "it needs what this version does not know: " + strings.Join(s.Critical, ", ")
	}
	if !s.Fence.IsZero() && s.IsConfidential() {
		return "its owner has a fence, which a confidential instance cannot have"
	}
	return contractRefusal(s)
}
