package explain

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// WhyMoveRestarted returns why the move of s.Moves[slot] was not live. It is empty if the move was live,
// if it is not done, or if the VM did not run.
func WhyMoveRestarted(w world.World, s *appspec.Spec, slot int) (why string) {
	for _, c := range w.Claims[s.ID] {
		if c.Slot == slot && c.Move.ID == s.Moves[slot].ID {
			why = cmp.Or(why, c.Move.Restarted)
		}
	}
	return why
}

// MoveState is the progress of an owner's appspec.Move.
type MoveState string

// The states of a move.
const (
	MovePending MoveState = "pending"
	MoveDone    MoveState = "done" // the replica's old VM has stopped; the new one may still be starting
	MoveFailed  MoveState = "failed"
)

// MoveOf reports the progress of s.Moves[slot], and why it failed. The state is empty if the spec has
// no move for the slot.
func MoveOf(w world.World, s *appspec.Spec, slot int) (state MoveState, failure string) {
	move, ordered := s.Moves[slot]
	if !ordered {
		return "", ""
	}
	s = world.ActiveSpec(s)
	claims := w.Claims[s.ID]
	holders := w.SlotHolders(s, claims, slot)
	endedOnDeadNode := func(c crdt.Claim) bool { return c.Slot == slot && c.Move.ID == move.ID && w.IsDead(c.Node) }
	if at := slices.IndexFunc(claims, endedOnDeadNode); at >= 0 && len(holders) == 0 {
		holders = claims[at : at+1] // the move had ended before that node died
	}
	switch {
	case len(holders) == 0 || holders[0].Move.ID != move.ID:
		return MovePending, ""
	case holders[0].Move.Failed != "":
		return MoveFailed, holders[0].Move.Failed
	case len(holders) > 1, mayTakeBack(w, s, claims, holders[0]):
		return MovePending, ""
	}
	return MoveDone, ""
}

// mayTakeBack reports whether another node than the holder's still stops the slot's VM, whose disk may turn out to have data.
func mayTakeBack(w world.World, s *appspec.Spec, claims []crdt.Claim, holder crdt.Claim) bool {
	for _, c := range claims {
		if c.Slot == holder.Slot && c.Node != holder.Node && c.Phase == crdt.ClaimDraining && !w.IsDead(c.Node) {
			return world.HasOnlyItsDisk(s)
		}
	}
	return false
}

// Only the node that takes a replica knows its Decision. This file lets any node tell the reason from the claims.

// ShownClaims returns the claims that users see. A dead node cannot withdraw its claim, so that claim is left out once
// another node has the slot.
func ShownClaims(claims []crdt.Claim, isDead func(stmt.Key) bool) []crdt.Claim {
	return slices.DeleteFunc(slices.Clone(claims), func(c crdt.Claim) bool {
		return isDead(c.Node) && slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && !isDead(o.Node) })
	})
}

// Departure tells why the replica of a claim cannot stay on its node, whose name is given because w may no
// longer know it. The result is empty if w shows no cause.
func Departure(w world.World, s *appspec.Spec, c crdt.Claim, name string) string {
	switch n := w.NodeRecord(c.Node); {
	case c.Slot >= world.ActiveSpec(s).Replicas:
		return "the instance was scaled down"
	case n == nil:
		return name + " was removed from the network"
	case w.IsDead(c.Node):
		return name + " did not answer"
	case c.Phase == crdt.ClaimFailed:
		return fmt.Sprintf("it failed on %s: %s", name, cmp.Or(c.Reason, "no reason is known"))
	case world.IsStoppedByMinority(s, c):
		return fmt.Sprintf("it was stopped on %s: %s", name, c.Reason)
	case w.IsExcluded(s, n):
		return name + " " + w.IneligibleReason(n, s)
	case n.Draining, c.Why().Code == codes.NodeDraining:
		return name + " was draining"
	case nodelabel.IsShortOfMemory(n.Labels) && s.HasCopies():
		return name + " was short of memory"
	}
	return ""
}

// Move tells why the node of next has taken a replica from that of former. departure is the latest result of
// Departure for former.
func Move(w world.World, s *appspec.Spec, former, next crdt.Claim, departure string) string {
	isOrdered := next.Move.ID != "" && next.Move.ID != former.Move.ID && next.Move.Failed == ""
	before := slices.DeleteFunc(slices.Clone(w.Claims[s.ID]), func(c crdt.Claim) bool { return c.Node == next.Node || c.Node == former.Node })
	survey := world.Survey{World: w} // without usage, because the room on the new node is taken by now
	survey.World.Ranks = &world.Ranks{}
	switch {
	case isOrdered && !w.IsDead(former.Node):
		return "its owner moved it"
	case departure != "":
		return departure
	case former.Phase == crdt.ClaimDraining && former.Reason != "" && former.Why().Code != codes.Released:
		return fmt.Sprintf("%s gave it up: %s", w.NodeName(former.Node), former.Reason)
	}
	if _, _, isPreferred := survey.FindMove(world.ActiveSpec(s), append(before, former)); isPreferred {
		return "the ranking prefers " + w.NodeName(next.Node)
	}
	return fmt.Sprintf("%s had given it up, or did not answer %s", w.NodeName(former.Node), w.NodeName(next.Node))
}
