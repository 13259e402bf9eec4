package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// TakeoverRequest asks a standby to take a replica over, although too few of its voters answer.
type TakeoverRequest struct {
	Instance api.Instance
	Replica  client.Ref // its Slot may be unset if the instance has one replica
	// AcceptLoss allows a copy that is not known to have had all confirmed writes.
	AcceptLoss bool
}

// TakeoverPlan is a takeover that has been checked. Its fields are for reading.
type TakeoverPlan struct {
	Slot     int
	From, To stmt.Key
	// Loss names the writes that may be missing afterwards.
	Loss string
	// Automatic means that the nodes have taken over without an order, so there is nothing to confirm.
	Automatic bool

	instance api.Instance
	order    appspec.Takeover
}

const (
	// verdictLimit is ample time for the nodes to find a holder dead, and to try a takeover.
	verdictLimit = time.Minute
	// orderLimit is how long a node may keep asking for the owner after it has got the order.
	orderLimit = 2 * time.Minute
)

// PlanTakeover checks a request, and warns about what may be lost. It changes nothing. It fails if the
// holder answers and may run the replica.
func PlanTakeover(ctx context.Context, c *client.Client, r TakeoverRequest) (*TakeoverPlan, error) {
	i := r.Instance
	slot, err := chooseSlot(c, i, r.Replica, "takeover")
	if err = cmp.Or(err, c.RequireOwnersKey("takeover")); err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%s/%d", i.Name, slot)
	first, known := i.ProtectionOf(slot)
	switch {
	case !known:
		return nil, usererr.Errorf(api.ExitFailed, "%s has no copies, so no other node has its data", i.Name).
			Hint("start its node again; to see which: {form status %s}", i.Name).Hint("for the future: {form update %s --replicate sync}", i.Name)
	case first.Epoch == 0:
		return nil, usererr.Errorf(api.ExitFailed, "%s has no copy yet", name).Hint("{form status %s}", i.Name)
	}
	if holderConfirms(ctx, c, i, first) {
		return nil, holderAnswersError(ctx, c, i, first)
	}
	i, p, err := awaitVerdict(ctx, c, i, first)
	if err != nil {
		return nil, err
	}
	t := &TakeoverPlan{Slot: slot, From: first.Holder, To: p.Successor, instance: i}
	if isHeld(p) {
		t.To, t.Automatic = p.Holder, true
		return t, nil
	}
	if p.Successor.IsZero() {
		return nil, usererr.Errorf(api.ExitFailed, "no node can take %s over: it %s", name, p.Text).
			Hint("start one of those nodes, or load a backup with {form restore}")
	}
	t.order = appspec.Takeover{Node: p.Successor, Era: p.Era, After: p.Epoch, AcceptLoss: r.AcceptLoss}
	var wasInStep bool
	t.Loss, wasInStep = describeTakeoverLoss(i, p, c.NodeName(ctx, p.Holder))
	if !wasInStep && !r.AcceptLoss {
		return nil, usererr.Errorf(api.ExitFailed, "a takeover of %s by %s may lose %s; nothing was changed", name, c.NodeName(ctx, t.To), t.Loss).
			Hint("to lose nothing, start %s again", c.NodeName(ctx, p.Holder)).Hint("to take over all the same: {form takeover %s --accept-loss}", name)
	}
	progress.Warn(ctx, client.KindCopies, "a takeover of %s by %s may lose %s", name, c.NodeName(ctx, t.To), t.Loss)
	return t, nil
}

// isHeld reports whether a node may run the replica.
func isHeld(p api.Protection) bool { return !p.HolderAbsent && !p.Waiting }

// holderConfirms asks the holder itself, because only the connected node may be cut off from it.
func holderConfirms(ctx context.Context, c *client.Client, i api.Instance, p api.Protection) bool {
	ask, cancel := context.WithTimeout(ctx, client.BriefSurveyTimeout)
	defer cancel()
	node, err := c.APIOf(ask, p.Holder)
	if err == nil {
		i, err = node.Instance(ask, i.ID)
	}
	if err != nil {
		c.Logger().Debug("the holder does not answer", "err", err)
		return false
	}
	own, _ := i.ProtectionOf(p.Slot)
	return own.Holder == p.Holder && isHeld(own)
}

func holderAnswersError(ctx context.Context, c *client.Client, i api.Instance, p api.Protection) error {
	return usererr.Errorf(api.ExitFailed, "%s/%d needs no takeover, because its node %s answers", i.Name, p.Slot, c.NodeName(ctx, p.Holder)).
		Hint("to run it on another node: {form move %s/%d}", i.Name, p.Slot)
}

// awaitVerdict waits until the nodes have taken over by themselves, or cannot. An order would
// needlessly give up the voters that are left.
func awaitVerdict(ctx context.Context, c *client.Client, i api.Instance, first api.Protection) (_ api.Instance, p api.Protection, err error) {
	step := progress.Start(ctx, client.KindWait, "waiting for the nodes to judge "+c.NodeName(ctx, first.Holder))
	defer step.Done()
	i, err = await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		var known bool
		switch p, known = i.ProtectionOf(first.Slot); {
		case !known:
			return false, usererr.Errorf(api.ExitFailed, "another command has changed %s in the meantime", i.Name).Hint("{form status %s}", i.Name)
		case isHeld(p) && p.Epoch > first.Epoch:
			return true, nil
		case isHeld(p) && (!isHeld(first) || w.Passed(w.Begun, verdictLimit)):
			return false, holderAnswersError(ctx, c, i, p)
		case isHeld(p):
			return false, nil
		}
		return p.NeedsOwner || p.HolderAbsent && !p.Automatic || w.Passed(w.Begun, verdictLimit), nil
	})
	return i, p, err
}

// describeTakeoverLoss names the writes that p's successor may lack. wasInStep is true if that node had
// all confirmed writes when anybody last knew.
func describeTakeoverLoss(i api.Instance, p api.Protection, holder string) (loss string, wasInStep bool) {
	if p.Successor == p.Holder {
		return "any writes that another node has confirmed since it took the replica over, if one did", i.Spec.Replicate != appspec.ReplicateAsync
	}
	var own api.Copy
	if at := slices.IndexFunc(p.Copies, func(c api.Copy) bool { return c.Node == p.Successor }); at >= 0 {
		own = p.Copies[at]
	}
	since := "since that copy was last in step"
	if at := cmp.Or(own.InStepAt, p.LossSince); at != nil {
		since = "since " + at.UTC().Format(time.RFC3339)
	}
	switch {
	case own.State != crdt.CopyInStep:
		return fmt.Sprintf("all writes %s, because its copy is not in step", since), false
	case i.Spec.Replicate != appspec.ReplicateSync && i.Spec.Replicate != appspec.ReplicateStrict:
		return fmt.Sprintf("all writes %s, and those of the seconds before, because its copies are not synchronous", since), false
	case p.NeedsAcceptLoss:
		return fmt.Sprintf("the writes %s, and the last ones before, because a standby that does not answer may have confirmed them", since), false
	case p.Loss == world.LossNothing:
		return "only writes that were not confirmed", true
	}
	return fmt.Sprintf("the writes %s, if %s was only cut off and has gone on without this copy", since, holder), true
}

// Takeover signs a plan's order, and waits until the node holds the replica and the app is ready. It
// withdraws the order before it returns, so that no node acts on it later. The result has To if the
// takeover has happened, also beside an error.
func Takeover(ctx context.Context, c *client.Client, p *TakeoverPlan) (done Result, err error) {
	done = Result{Slot: p.Slot, From: p.From}
	if !p.Automatic {
		order := p.order
		keyholder.AcceptAnyDisk(c, p.instance.ID, p.Slot)
		err = edit.Spec(ctx, c, p.instance, func(s *appspec.Spec) {
			order.Era = max(order.Era, s.Takeovers[p.Slot].Era+1)
			edit.SetOrder(&s.Takeovers, p.Slot, order)
			grant.AllowOlder(s, p.Slot) // the owner has accepted p.Loss
		})
		if err == nil {
			err = awaitTakeover(ctx, c, p)
		}
		if err == nil {
			done.To = p.To
		}
		// A node may have got the order although its answer was lost.
		if err = errors.Join(err, withdrawTakeover(ctx, c, p, order)); err != nil {
			return done, err
		}
	}
	done.To = p.To
	return done, awaitReplica(ctx, c, p.instance, p.Slot)
}

func awaitTakeover(ctx context.Context, c *client.Client, t *TakeoverPlan) error {
	name, node := fmt.Sprintf("%s/%d", t.instance.Name, t.Slot), c.NodeName(ctx, t.To)
	step := progress.Start(ctx, client.KindWait, fmt.Sprintf("waiting for %s to take %s over", node, name))
	defer step.Done()
	_, err := await.Until(ctx, c, t.instance.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		p, known := i.ProtectionOf(t.Slot)
		switch {
		case isHeld(p) && p.Holder == t.To && p.Epoch > t.order.After:
			return true, nil
		case !known && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == t.Slot && r.Node == t.To }):
			return true, nil // the owner has turned copies off, so only the claim shows the new holder
		case isHeld(p) && known:
			return false, usererr.Errorf(api.ExitFailed, "%s did not take %s over, because %s holds it now", node, name, c.NodeName(ctx, p.Holder)).
				Hint("{form status %s}", i.Name)
		case known && (p.Holder == t.To && p.Epoch > t.order.After || p.Successor == t.To && !(p.NeedsOwner && w.Passed(w.Begun, orderLimit))):
			return false, nil
		}
		e := usererr.Errorf(api.ExitFailed, "%s could not take %s over", node, name).Hint("to see why: {form status %s}", i.Name)
		if !t.order.AcceptLoss && p.Successor == t.To {
			e.Hint("its copy may lack confirmed writes; to take it all the same: {form takeover %s --accept-loss}", name)
		}
		return false, e
	})
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return usererr.Errorf(api.ExitTimeout, "timed out before %s had taken %s over", node, name).
			Hint("check it, and run the command again: {form status %s}", t.instance.Name)
	}
	return err
}

// withdrawTakeover makes an order void, also after an interrupt: every record is later than the epoch
// 0. The order's era stays in the spec, so that the next order gets a higher one.
func withdrawTakeover(ctx context.Context, c *client.Client, p *TakeoverPlan, order appspec.Takeover) error {
	ctx, cancel := client.Uninterruptible(ctx)
	defer cancel()
	err := edit.Spec(ctx, c, p.instance, func(s *appspec.Spec) {
		if s.Takeovers[p.Slot] == order {
			s.Takeovers[p.Slot] = appspec.Takeover{Node: order.Node, Era: order.Era}
		}
	})
	if err != nil {
		return usererr.Errorf(client.ExitCode(err), "the order to take %s/%d over is not withdrawn, so %s may still carry it out: %w",
			p.instance.Name, p.Slot, c.NodeName(ctx, order.Node), err).
			Hint("{form status %s}", p.instance.Name)
	}
	return nil
}
