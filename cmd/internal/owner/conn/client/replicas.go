package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
)

// VolumeReplica returns the replica that has a slot's volumes. It may be stopped.
func (c *Client) VolumeReplica(ctx context.Context, i api.Instance, slot int) (api.Replica, error) {
	copies, _ := i.ProtectionOf(slot) // just after a move, the former holder still has its claim
	at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && appinfo.HoldsSlot(r) && r.Node == copies.Holder })
	if at < 0 {
		at = slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && appinfo.HoldsSlot(r) })
	}
	if at < 0 {
		at = slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot })
	}
	switch {
	case at < 0:
		return api.Replica{}, usererr.Errorf(api.ExitNotFound, "no node runs %s/%d", i.Name, slot).Hint("{form status %s}", i.Name)
	case i.Replicas[at].Live == "dead":
		return i.Replicas[at], usererr.Errorf(api.ExitUnreachable, "the data of %s/%d is on node %s, which does not answer",
			i.Name, slot, c.NodeName(ctx, i.Replicas[at].Node)).
			Hint("start that node again")
	}
	return i.Replicas[at], nil
}

// ReachableReplicas returns the replicas that may answer, best first: ready before running, and
// alive before suspect. If h names a slot, it returns only that slot's.
func (c *Client) ReachableReplicas(i api.Instance, h Ref) ([]api.Replica, error) {
	var out []api.Replica
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
		if h.Slot >= 0 && r.Slot != h.Slot {
			continue
		}
		if appinfo.ReplicaRank(r) < appinfo.NotRunning {
			out = append(out, r)
		}
	}
	if len(out) > 0 {
		slices.SortStableFunc(out, func(a, b api.Replica) int { return cmp.Compare(appinfo.ReplicaRank(a), appinfo.ReplicaRank(b)) })
		return out, nil
	}
	if h.Slot >= 0 && !slots[h.Slot] && h.Slot >= i.Desired.Replicas {
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no replica %d; its number of replicas is %d", i.Name, h.Slot, i.Desired.Replicas).
			Hint("{form inspect %s}", i.Name)
	}
	what := i.Name
	if h.Slot >= 0 {
		what = fmt.Sprintf("%s/%d", i.Name, h.Slot)
	}
	if i.Desired.Phase == "stopped" {
		return nil, usererr.Errorf(api.ExitFailed, "%s is stopped", what).Hint("%s", StartRemedy(i))
	}
	if i.HasCode(codes.SwitchedOff) {
		return nil, usererr.Errorf(api.ExitFailed, "%s was powered off from inside", what).Hint("{form start %s}", i.Name)
	}
	return nil, usererr.Errorf(api.ExitFailed, "%s is not running: %s", what, c.StatusText(i)).
		Hint("to see why: {form explain %s}", i.Name)
}

// TryReplicas calls f for each replica that may answer, until one is reachable.
func (c *Client) TryReplicas(ctx context.Context, i api.Instance, h Ref, f func(api.Replica) error) error {
	list, err := c.ReachableReplicas(i, h)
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
	return e.Hint("start that node again; to check the instance: {form status %s}", i.Name)
}

// RequireOneReplica fails if the instance has several replicas and h names none. Their files may
// differ, so form must not guess.
func RequireOneReplica(i api.Instance, h Ref, verb string) error {
	if h.Slot >= 0 || i.Desired.Replicas < 2 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s has %d replicas; name one of them", i.Name, i.Desired.Replicas).
		Hint("{form %s %s/0}", verb, i.Name)
}

// StatusText returns the status of an instance for a message.
func (c *Client) StatusText(i api.Instance) string {
	if c.cfg.PlainStatus && i.Status == api.StatusFailure {
		return i.Reason
	}
	return appinfo.StatusText(i)
}

// StartRemedy returns the command that lets a stopped instance run.
func StartRemedy(i api.Instance) advice.Text {
	if i.Expired {
		return advice.Textf("its lifetime has ended; to run it for another hour: {form update %s --lifetime 1h}", cmp.Or(i.RunsIn, i.Name))
	}
	return advice.Textf("{form start %s}", i.Name)
}
