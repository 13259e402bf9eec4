// Package move moves a replica with its data to another node, and lets a standby take over from a dead one.
//
// [PlanTakeover] changes nothing, and says what a takeover would lose.
package move

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Request asks to move one replica to another node.
type Request struct {
	Instance api.Instance
	Replica  client.Ref // its Slot may be unset if the instance has one replica
	To       string     // see client.MatchNode; "" lets the swarm choose
	Wait     bool       // until the replica is ready on the other node
}

// Result is the result of a move or a takeover.
type Result struct {
	Slot int
	From stmt.Key
	// To is the node that has the replica now. It is zero while the move is under way.
	To stmt.Key
	// Restarted tells why a VM that ran has moved without its memory.
	Restarted string
}

// Run signs the order to move a replica. With copies, its VM keeps its data, and if possible its
// memory. If the order was signed, the result has From, also beside an error.
func Run(ctx context.Context, c *client.Client, r Request) (done Result, err error) {
	i := r.Instance
	slot, err := chooseSlot(c, i, r.Replica, "move")
	if err != nil {
		return done, err
	}
	if i.HasCode(codes.FetchFailed) {
		if i, err = resendPack(ctx, c, i, slot); err != nil {
			return done, err
		}
	}
	from, to, err := checkMove(ctx, c, i, slot, r.To)
	if err != nil {
		return done, err
	}
	if to == from && !slices.ContainsFunc(i.Moves, func(m api.Move) bool { return m.Slot == slot && m.State == explain.MovePending }) {
		return Result{Slot: slot, From: from, To: to}, nil
	}
	describeMove(ctx, c, i, slot, from)
	order := appspec.Move{ID: strings.ToLower(rand.Text()[:10]), To: to}
	if err := edit.Spec(ctx, c, i, func(s *appspec.Spec) { edit.SetOrder(&s.Moves, slot, order) }); err != nil {
		return done, err
	}
	done = (Result{Slot: slot, From: from})
	if !r.Wait {
		return done, nil
	}
	if done.To, done.Restarted, err = awaitMove(ctx, c, i, slot, order); err == nil {
		if done.Restarted != "" {
			progress.Note(ctx, client.KindCopies, "%s/%d restarts on its new node, with all its data, because %s", i.Name, slot, done.Restarted)
		}
		err = awaitReplica(ctx, c, i, slot)
	}
	return done, err
}

// resendPack returns the instance once its nodes have noticed the pack. An earlier move would meet their failed fetches.
func resendPack(ctx context.Context, c *client.Client, i api.Instance, slot int) (api.Instance, error) {
	if err := packs.Resend(ctx, c, i); err != nil {
		e := usererr.Errorf(client.ExitCode(err), "%s/%d cannot move without its pack: %w", i.Name, slot, err)
		e.Hints = packs.FetchHints(i)
		return i, e
	}
	return await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) { return !w.MayBeMended(i), nil })
}

// chooseSlot returns the one slot of the caller's instance that h names.
func chooseSlot(c *client.Client, i api.Instance, h client.Ref, verb string) (int, error) {
	if err := c.RequireOwner(i); err != nil {
		return 0, err
	}
	slots := appinfo.CountWantedSlots(i)
	if slots > 1 && h.Slot < 0 {
		return 0, client.RequireOneReplica(i, h, verb)
	}
	if slot := max(h.Slot, 0); slot < slots {
		return slot, nil
	}
	return 0, usererr.Errorf(api.ExitNotFound, "%s has no replica %d", i.Name, max(h.Slot, 0)).
		Hint("name one of its %s, counted from 0", phrase.Count(slots, "replica"))
}

// checkMove returns the replica's node and the node named, if the swarm can move the replica.
func checkMove(ctx context.Context, c *client.Client, i api.Instance, slot int, name string) (from, to stmt.Key, err error) {
	_, spec, err := c.LoadSpec(ctx, i)
	if err != nil {
		return from, to, err
	}
	hasData := func(r api.Replica) bool {
		return r.Slot == slot && !spec.HasCopies() && guests.AskWritten(ctx, c, i, r) == codes.WrittenData
	}
	if why := world.MoveRefusal(&spec, slices.ContainsFunc(i.Replicas, hasData)); why != "" {
		return from, to, usererr.Errorf(api.ExitFailed, "%s cannot move, because %s; nothing was changed", i.Name, why).
			Hint("first give it copies: {form update %s --replicate sync}", i.Name)
	}
	r, err := c.VolumeReplica(ctx, i, slot)
	copies, _ := i.ProtectionOf(slot)
	if e, ok := errors.AsType[*usererr.Error](err); ok && r.Live == "dead" && !copies.Successor.IsZero() {
		e.Hint("or let a standby take over: {form takeover %s/%d}", i.Name, slot)
	}
	if err != nil {
		return from, to, err
	}
	hosts, err := hosting.Load(ctx, c, spec)
	if err != nil {
		return from, to, err
	}
	nodes, spec := hosts.Nodes, hosts.Spec
	if name == "" {
		if !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key != r.Node && whyNoTarget(spec, i, slot, n) == "" }) {
			err = usererr.Errorf(api.ExitFailed, "no other node can run %s/%d", i.Name, slot).Hint("to see why: {form explain %s}", i.Name)
		}
		return r.Node, to, err
	}
	n, err := client.MatchNode(nodes, name)
	if err != nil {
		return from, to, err
	}
	if why := whyNoTarget(spec, i, slot, n); why != "" && n.Key != r.Node {
		return from, to, usererr.Errorf(api.ExitFailed, "%s/%d cannot move to %s: %s", i.Name, slot, c.NodeName(ctx, n.Key), why).
			Hint("to list the nodes that may run it: {form explain %s}", i.Name)
	}
	return r.Node, n.Key, nil
}

// whyNoTarget returns "" if a replica can move to a node, as far as a client can tell.
func whyNoTarget(spec appspec.Spec, i api.Instance, slot int, n api.Node) string {
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key && r.Slot != slot }) {
		return "it runs another replica of the instance"
	}
	return hosting.WhyIneligible(spec, n)
}

// awaitMove waits until the nodes have carried an order out, and returns the replica's node and
// Moved.Restarted.
func awaitMove(ctx context.Context, c *client.Client, i api.Instance, slot int, order appspec.Move) (node stmt.Key, restarted string, err error) {
	step := progress.Start(ctx, client.KindWait, fmt.Sprintf("moving %s/%d", i.Name, slot))
	defer step.Done()
	last, err := await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		at := slices.IndexFunc(i.Moves, func(m api.Move) bool { return m.Slot == slot && m.ID == order.ID })
		switch {
		case at < 0 && !w.Passed(w.Begun, client.PropagationGrace):
			return false, nil
		case at < 0 || slot >= i.Desired.Replicas:
			return false, usererr.Errorf(api.ExitFailed, "another command has moved or removed %s/%d in the meantime", i.Name, slot).Hint("{form inspect %s}", i.Name)
		case i.Moves[at].State == explain.MoveFailed:
			e := usererr.Errorf(api.ExitFailed, "%s/%d did not move: %s", i.Name, slot, i.Moves[at].Failure)
			e.Hints = packs.FetchHints(i)
			return false, e.Hint("it stays on its node; to check it: {form status %s}", i.Name)
		case i.Moves[at].State == explain.MovePending:
			return false, await.ResyncSecrets(ctx, c, i)
		}
		restarted = i.Moves[at].Restarted
		r, err := c.VolumeReplica(ctx, i, slot)
		if node = r.Node; err == nil && node != cmp.Or(order.To, node) {
			err = usererr.Errorf(api.ExitFailed, "%s/%d went to %s instead", i.Name, slot, c.NodeName(ctx, node)).Hint("to see why: {form events %s}", i.Name)
		}
		return true, err
	})
	return node, restarted, explainTimeout(ctx, err, i.Name, slot, last)
}

// awaitReplica waits until one replica is ready, unless only the owner can start its app.
func awaitReplica(ctx context.Context, c *client.Client, i api.Instance, slot int) error {
	report := await.NewReporter(ctx, c, "waiting")
	defer report.Done()
	last, err := await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if i.Desired.Phase == string(appspec.PhaseStopped) || len(i.Spec.HeldFor) > 0 || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Slot == slot && appinfo.HoldsSlot(r) && (r.Ready || r.Code == codes.SwitchedOff)
		}) {
			return true, nil
		}
		if w.HasFailed(i) || appinfo.IsInCrashLoop(i) {
			e := usererr.Errorf(api.ExitFailed, "%s/%d is on its new node, but is not ready: %s", i.Name, slot, i.Reason)
			if e.Hints = packs.FetchHints(i); len(e.Hints) == 0 {
				e.Hint("%s", c.LogHint(i))
			}
			return false, e
		}
		return false, await.ResyncSecrets(ctx, c, i)
	})
	return explainTimeout(ctx, err, i.Name, slot, last)
}

// explainTimeout returns err, unless the wait has run out of time. last is the latest state that it has read, if any.
func explainTimeout(ctx context.Context, err error, name string, slot int, last api.Instance) error {
	if err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	e := usererr.Errorf(api.ExitTimeout, "timed out before %s/%d was ready on another node", name, slot)
	if last.Reason != "" {
		e.Text += ": " + last.Reason
	}
	e.Hints = packs.FetchHints(last)
	return e.Hint("the nodes go on without form; to check the replica: {form inspect %s}", name)
}
