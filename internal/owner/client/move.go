package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// MoveRequest asks to move one replica to another node.
type MoveRequest struct {
	Instance api.Instance
	Replica  Ref    // its Slot may be unset if the instance has one replica
	To       string // see MatchNode; "" lets the swarm choose
	Wait     bool   // until the replica is ready on the other node
}

// Moved is the result of a move or a takeover.
type Moved struct {
	Slot int
	From stmt.Key
	// To is the node that has the replica now. It is zero while the move is under way.
	To stmt.Key
	// Restarted tells why a VM that ran has moved without its memory.
	Restarted string
}

// Move signs the order to move a replica. With copies, its VM keeps its data, and if possible its
// memory. If the order was signed, the result has From, also beside an error.
func (c *Client) Move(ctx context.Context, r MoveRequest) (done Moved, err error) {
	i := r.Instance
	slot, err := c.chooseSlot(i, r.Replica, "manage move")
	if err != nil {
		return done, err
	}
	from, to, err := c.checkMove(ctx, i, slot, r.To)
	if err != nil {
		return done, err
	}
	if to == from && !slices.ContainsFunc(i.Moves, func(m api.Move) bool { return m.Slot == slot && m.State == plan.MovePending }) {
		return Moved{Slot: slot, From: from, To: to}, nil
	}
	if !i.HasCopies() {
		progress.Warn(ctx, KindCopies, "%s has no copies, so the replica starts with an empty disk; its present disk is set aside\nhint: to let later moves keep the disk: form manage update %[1]s --replicate sync", i.Name)
	}
	order := crdt.Move{ID: strings.ToLower(rand.Text()[:10]), To: to}
	if err := c.Change(ctx, i, func(s *crdt.Spec) { setOrder(&s.Moves, slot, order) }); err != nil {
		return done, err
	}
	if done = (Moved{Slot: slot, From: from}); !r.Wait {
		return done, nil
	}
	if done.To, done.Restarted, err = c.awaitMove(ctx, i, slot, order); err == nil {
		if done.Restarted != "" {
			progress.Note(ctx, KindCopies, "%s/%d restarts on its new node, with all its data, because %s", i.Name, slot, done.Restarted)
		}
		err = c.awaitReplica(ctx, i, slot)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = usererr.Errorf(api.ExitTimeout, "timed out before %s/%d was ready on another node", i.Name, slot).
			Hint("the move continues without form; to check it: form manage inspect %s", i.Name)
	}
	return done, err
}

func setOrder[T any](orders *map[int]T, slot int, order T) {
	if *orders == nil {
		*orders = map[int]T{}
	}
	(*orders)[slot] = order
}

// chooseSlot returns the one slot of the caller's instance that h names.
func (c *Client) chooseSlot(i api.Instance, h Ref, verb string) (int, error) {
	if err := c.RequireOwner(i); err != nil {
		return 0, err
	}
	slots := countWantedSlots(i)
	if slots > 1 && h.Slot < 0 {
		return 0, requireOneReplica(i, h, verb)
	}
	if slot := max(h.Slot, 0); slot < slots {
		return slot, nil
	}
	return 0, usererr.Errorf(api.ExitNotFound, "%s has no replica %d", i.Name, max(h.Slot, 0)).Hint("name one of its %s, counted from 0", phrase.Count(slots, "replica"))
}

// checkMove returns the replica's node and the node named, if the swarm can move the replica.
func (c *Client) checkMove(ctx context.Context, i api.Instance, slot int, name string) (from, to stmt.Key, err error) {
	_, spec, err := c.loadSpec(ctx, i)
	if err != nil {
		return from, to, err
	}
	if why := plan.MoveRefusal(&spec); why != "" {
		return from, to, usererr.Errorf(api.ExitFailed, "%s cannot move, because %s", i.Name, why).Hint("first give it copies: form manage update %s --replicate sync", i.Name)
	}
	r, err := c.volumeReplica(ctx, i, slot)
	copies, _ := i.ProtectionOf(slot)
	if e, ok := errors.AsType[*usererr.Error](err); ok && r.Live == "dead" && !copies.Successor.IsZero() {
		e.Hint("or let a standby take over: form manage takeover %s/%d", i.Name, slot)
	}
	if err != nil {
		return from, to, err
	}
	hosts, err := c.listHosts(ctx, spec)
	if err != nil {
		return from, to, err
	}
	nodes, spec := hosts.nodes, hosts.spec
	if at := slices.IndexFunc(nodes, func(n api.Node) bool { return (n.Key == r.Node || n.Self) && !keepsCopies(n) }); at >= 0 {
		return from, to, usererr.Errorf(api.ExitFailed, "node %s runs an older formd, which knows no moves", c.NodeName(ctx, nodes[at].Key)).Hint("upgrade formd on that node")
	}
	if name == "" {
		if !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key != r.Node && whyNoTarget(spec, i, slot, n) == "" }) {
			err = usererr.Errorf(api.ExitFailed, "no other node can run %s/%d", i.Name, slot).Hint("to see why: form manage explain %s", i.Name)
		}
		return r.Node, to, err
	}
	n, err := MatchNode(nodes, name)
	if err != nil {
		return from, to, err
	}
	if why := whyNoTarget(spec, i, slot, n); why != "" && n.Key != r.Node {
		return from, to, usererr.Errorf(api.ExitFailed, "%s/%d cannot move to %s: %s", i.Name, slot, c.NodeName(ctx, n.Key), why).
			Hint("to list the nodes that may run it: form manage explain %s", i.Name)
	}
	return r.Node, n.Key, nil
}

// whyNoTarget returns "" if a replica can move to a node, as far as a client can tell.
func whyNoTarget(spec crdt.Spec, i api.Instance, slot int, n api.Node) string {
	switch {
	case !keepsCopies(n):
		return "it runs an older formd"
	case slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == n.Key && r.Slot != slot }):
		return "it runs another replica of the instance"
	}
	return whyIneligible(spec, n)
}

// awaitMove waits until the nodes have carried an order out, and returns the replica's node and
// Moved.Restarted.
func (c *Client) awaitMove(ctx context.Context, i api.Instance, slot int, order crdt.Move) (node stmt.Key, restarted string, err error) {
	step := progress.Start(ctx, KindWait, fmt.Sprintf("moving %s/%d", i.Name, slot))
	defer step.Done()
	_, err = c.Wait(ctx, i.ID, func(w *Waiting, i api.Instance) (bool, error) {
		at := slices.IndexFunc(i.Moves, func(m api.Move) bool { return m.Slot == slot && m.ID == order.ID })
		switch {
		case at < 0 && !w.Passed(w.Begun, propagationGrace):
			return false, nil
		case at < 0 || slot >= i.Desired.Replicas:
			return false, usererr.Errorf(api.ExitFailed, "another command has moved or removed %s/%d in the meantime", i.Name, slot).Hint("form manage inspect %s", i.Name)
		case i.Moves[at].State == plan.MoveFailed:
			return false, usererr.Errorf(api.ExitFailed, "%s/%d did not move: %s", i.Name, slot, i.Moves[at].Failure).Hint("it stays on its node; to check it: form status %s", i.Name)
		case i.Moves[at].State == plan.MovePending:
			_, err := c.ResyncSecrets(ctx, i)
			return false, err
		}
		restarted = i.Moves[at].Restarted
		r, err := c.volumeReplica(ctx, i, slot)
		if node = r.Node; err == nil && node != cmp.Or(order.To, node) {
			err = usererr.Errorf(api.ExitFailed, "%s/%d went to %s instead", i.Name, slot, c.NodeName(ctx, node)).Hint("to see why: form events %s", i.Name)
		}
		return true, err
	})
	return node, restarted, err
}

// awaitReplica waits until one replica is ready, unless only the owner can start its app.
func (c *Client) awaitReplica(ctx context.Context, i api.Instance, slot int) error {
	report := c.NewReporter(ctx, "waiting")
	defer report.Done()
	_, err := c.Wait(ctx, i.ID, func(w *Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if i.Desired.Phase == string(crdt.PhaseStopped) || len(i.Spec.HeldFor) > 0 || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Slot == slot && holdsSlot(r) && (r.Ready || r.Code == codes.SwitchedOff)
		}) {
			return true, nil
		}
		if w.HasFailed(i) || isInCrashLoop(i) {
			return false, usererr.Errorf(api.ExitFailed, "%s/%d is on its new node, but is not ready: %s", i.Name, slot, i.Reason).Hint("%s", c.LogHint(i))
		}
		_, err := c.ResyncSecrets(ctx, i)
		return false, err
	})
	return err
}
