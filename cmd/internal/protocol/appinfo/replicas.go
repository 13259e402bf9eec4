// Package appinfo answers questions about an instance from its spec and its reported replicas.
//
// It asks no node and verifies nothing, so an answer is only as reliable as its arguments.
package appinfo

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// NotRunning is the lowest rank of a replica that has no guest to talk to.
const NotRunning = 10

// ReplicaRank orders replicas by how likely they are to answer, best first.
func ReplicaRank(r api.Replica) int {
	n := NotRunning
	switch r.Phase {
	case "running", "unhealthy", "draining":
		n = 2
		if r.Ready {
			n = 0
		}
	case "launching":
		n = 4
	}
	switch r.Live {
	case "suspect":
		n++
	case "dead":
		n += 5
	}
	return n
}

// HasLog reports whether form logs has anything to show: a replica has run, and its node is not
// dead.
func HasLog(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Live != "dead" && (r.StartedAt != nil || r.Phase == "running" || r.Phase == "unhealthy")
	})
}

// Readiness counts the slots that are ready, and those that should be.
func Readiness(i api.Instance) (ready, wanted int) {
	return countSlots(i, func(r api.Replica) bool { return r.Ready }), CountWantedSlots(i)
}

// countSlots counts the slots that have such a replica.
func countSlots(i api.Instance, counts func(api.Replica) bool) int {
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		if counts(r) {
			slots[r.Slot] = true
		}
	}
	return len(slots)
}

// ReadinessText returns "ready/desired", and marks a stopped instance.
func ReadinessText(i api.Instance) string {
	ready, wanted := Readiness(i)
	s := fmt.Sprintf("%d/%d", ready, wanted)
	if i.Desired.Phase == "stopped" {
		s += " stopped"
	}
	return s
}

// StatusText is the exact output of `form status`. Scripts depend on it.
func StatusText(i api.Instance) string {
	if i.Status == api.StatusFailure {
		return fmt.Sprintf("FAILURE { reason: %s }", i.Reason)
	}
	return i.Status
}

// CountWantedSlots returns how many replicas should run.
func CountWantedSlots(i api.Instance) int {
	if i.Spec.Partition == appspec.PartitionFence {
		return min(i.Desired.Replicas, 1) // the others are standbys
	}
	return i.Desired.Replicas
}

// CountClaimedSlots counts the slots that have a replica, in any state.
func CountClaimedSlots(i api.Instance) int {
	return countSlots(i, func(api.Replica) bool { return true })
}

// CountReadySlots counts the slots with a ready replica of this pack.
func CountReadySlots(i api.Instance, pack string) int {
	return countSlots(i, func(r api.Replica) bool { return r.Ready && r.Pack == pack })
}

// CountHeldSlots returns how many of an instance's slots have a node.
func CountHeldSlots(i api.Instance) int {
	return len(lists.Unique(lists.Map(lists.Filter(i.Replicas, HoldsSlot), func(r api.Replica) int { return r.Slot })))
}

// HoldsSlot reports whether a replica is on a live node, and is neither failed nor draining.
func HoldsSlot(r api.Replica) bool {
	return r.Live != "dead" && r.Phase != string(crdt.ClaimFailed) && r.Phase != string(crdt.ClaimDraining)
}

// SlotsOf lists the slots of a spec.
func SlotsOf(s *appspec.Spec) (slots []int) {
	for slot := range s.Replicas {
		slots = append(slots, slot)
	}
	return slots
}

// LiveHosts returns the nodes that have a replica, a copy or a vote, without those that are known to be dead.
func LiveHosts(i api.Instance) []stmt.Key {
	return slices.DeleteFunc(SortedKeys(PresentHosts(i), i.Spec.Voters), func(k stmt.Key) bool {
		return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == k && r.Live == "dead" })
	})
}

// PresentHosts returns the nodes that have a replica of an instance, or a copy of its data.
func PresentHosts(i api.Instance) (nodes []stmt.Key) {
	for _, r := range i.Replicas {
		nodes = append(nodes, r.Node)
	}
	for _, p := range i.Protection {
		nodes = append(nodes, p.Holder)
		for _, copy := range p.Copies {
			nodes = append(nodes, copy.Node)
		}
	}
	return slices.DeleteFunc(SortedKeys(nodes), stmt.Key.IsZero)
}

// IsInCrashLoop reports whether an instance has failed because its app ends at every start.
func IsInCrashLoop(i api.Instance) bool {
	return i.Status == api.StatusFailure && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.CrashLoop && r.Generation >= i.Generation && r.Live != "dead"
	})
}

// ReadyLimit suggests a value for await.Release.Within: three times the longest last start-up time of an
// instance's replicas, and at least two minutes.
func ReadyLimit(i api.Instance) time.Duration {
	limit := 2 * time.Minute
	for _, r := range i.Replicas {
		if r.StartedAt != nil && r.ReadyAt != nil {
			limit = max(limit, 3*r.ReadyAt.Sub(*r.StartedAt))
		}
	}
	return limit
}
