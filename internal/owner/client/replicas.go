package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/owner/swarm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// ReachableReplicas returns the replicas that may answer, best first: ready before running, and
// alive before suspect. If h names a slot, it returns only that slot's.
func ReachableReplicas(i api.Instance, h Ref) ([]api.Replica, error) {
	var out []api.Replica
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
		if h.Slot >= 0 && r.Slot != h.Slot {
			continue
		}
		if ReplicaRank(r) < NotRunning {
			out = append(out, r)
		}
	}
	if len(out) > 0 {
		slices.SortStableFunc(out, func(a, b api.Replica) int { return cmp.Compare(ReplicaRank(a), ReplicaRank(b)) })
		return out, nil
	}
	if h.Slot >= 0 && !slots[h.Slot] && h.Slot >= i.Desired.Replicas {
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no replica %d; its number of replicas is %d", i.Name, h.Slot, i.Desired.Replicas).
			Hint("form manage inspect %s", i.Name)
	}
	what := i.Name
	if h.Slot >= 0 {
		what = fmt.Sprintf("%s/%d", i.Name, h.Slot)
	}
	if i.Desired.Phase == "stopped" {
		return nil, usererr.Errorf(api.ExitFailed, "%s is stopped", what).Hint("form manage start %s", i.Name)
	}
	if i.HasCode(codes.SwitchedOff) {
		return nil, usererr.Errorf(api.ExitFailed, "%s was powered off from inside", what).Hint("form manage start %s", i.Name)
	}
	return nil, usererr.Errorf(api.ExitFailed, "%s is not running: %s", what, StatusText(i)).
		Hint("to see why: form manage explain %s", i.Name)
}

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

// TryReplicas calls f for each replica that may answer, until one is reachable.
func (c *Client) TryReplicas(ctx context.Context, i api.Instance, h Ref, f func(api.Replica) error) error {
	list, err := ReachableReplicas(i, h)
	if err != nil {
		return err
	}
	var first error
	for n, r := range list {
		err := f(r)
		var u *swarm.UnreachableError
		if err == nil || !errors.As(err, &u) && api.ExitCode(err) != api.ExitUnreachable {
			return c.ExplainSilentNode(ctx, i, r, err)
		}
		if first == nil {
			first = c.ExplainSilentNode(ctx, i, r, err)
		}
		if n+1 < len(list) {
			progress.Note(ctx, KindSilent, "replica %s/%d on node %s: %v; trying the next", i.Name, r.Slot, c.NodeName(ctx, r.Node), err)
		}
	}
	return first
}

// ExplainSilentNode names the cause if a request for a replica timed out or got no answer, and the
// swarm also doubts that its node is alive. The exit code stays. Other errors are returned as is.
func (c *Client) ExplainSilentNode(ctx context.Context, i api.Instance, r api.Replica, err error) error {
	if err == nil || r.Live != "dead" && r.Live != "suspect" {
		return err
	}
	code := ExitCode(err)
	if code != api.ExitTimeout && code != api.ExitUnreachable {
		return err
	}
	e := usererr.Errorf(code, "%s/%d is on node %s, which does not answer", i.Name, r.Slot, c.NodeName(ctx, r.Node))
	e.Err = err
	return e.Hint("start that node again; to check the instance: form status %s", i.Name)
}

// HasLog reports whether form logs has anything to show: a replica has run, and its node is not
// dead.
func HasLog(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Live != "dead" && (r.StartedAt != nil || r.Phase == "running" || r.Phase == "unhealthy")
	})
}

// requireOneReplica fails if the instance has several replicas and h names none. Their files may
// differ, so form must not guess.
func requireOneReplica(i api.Instance, h Ref, verb string) error {
	if h.Slot >= 0 || i.Desired.Replicas < 2 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s has %d replicas; name one of them", i.Name, i.Desired.Replicas).
		Hint("form %s %s/0", verb, i.Name)
}

// Readiness counts the slots that are ready, and those that should be.
func Readiness(i api.Instance) (ready, wanted int) {
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Ready {
			slots[r.Slot] = true
		}
	}
	return len(slots), countWantedSlots(i)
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

// StatusText is the exact output of `form manage get status`. Scripts depend on it.
func StatusText(i api.Instance) string {
	if i.Status == api.StatusFailure {
		return fmt.Sprintf("FAILURE { reason: %s }", i.Reason)
	}
	return i.Status
}

// countWantedSlots returns how many replicas should run.
func countWantedSlots(i api.Instance) int {
	if i.Spec.Partition == crdt.PartitionFence {
		return min(i.Desired.Replicas, 1) // the others are standbys
	}
	return i.Desired.Replicas
}

func countClaimedSlots(i api.Instance) int {
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
	}
	return len(slots)
}

// CountReadySlots counts the slots with a ready replica of this pack.
func CountReadySlots(i api.Instance, pack string) int {
	var slots []int
	for _, r := range i.Replicas {
		if r.Ready && r.Pack == pack && !slices.Contains(slots, r.Slot) {
			slots = append(slots, r.Slot)
		}
	}
	return len(slots)
}
