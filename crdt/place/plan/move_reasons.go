package plan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Only the node that takes a replica knows its Decision. This file lets any node tell the reason from the claims.

// ShownClaims returns the claims that users see. A dead node cannot withdraw its claim, so that claim is left out once
// another node has the slot.
func ShownClaims(claims []crdt.Claim, isDead func(stmt.Key) bool) []crdt.Claim {
	return slices.DeleteFunc(slices.Clone(claims), func(c crdt.Claim) bool {
		return isDead(c.Node) && slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && !isDead(o.Node) })
	})
}

// ExplainDeparture tells why the replica of a claim cannot stay on its node, whose name is given because w may no
// longer know it. The result is empty if w shows no cause.
func (w World) ExplainDeparture(s *appspec.Spec, c crdt.Claim, name string) string {
	switch n := w.nodeRecord(c.Node); {
	case c.Slot >= activeSpec(s).Replicas:
		return "the instance was scaled down"
	case n == nil:
		return name + " was removed from the network"
	case w.isDead(c.Node):
		return name + " did not answer"
	case c.Phase == crdt.ClaimFailed:
		return fmt.Sprintf("it failed on %s: %s", name, cmp.Or(c.Reason, "no reason is known"))
	case isStoppedByMinority(s, c):
		return fmt.Sprintf("it was stopped on %s: %s", name, c.Reason)
	case w.isExcluded(s, n):
		return name + " " + w.ineligibleReason(n, s)
	case n.Draining, c.Why().Code == codes.NodeDraining:
		return name + " was draining"
	case nodelabel.IsShortOfMemory(n.Labels) && s.HasCopies():
		return name + " was short of memory"
	}
	return ""
}

// ExplainMove tells why the node of next has taken a replica from that of former. departure is the latest result of
// ExplainDeparture for former.
func (w World) ExplainMove(s *appspec.Spec, former, next crdt.Claim, departure string) string {
	isOrdered := next.Move.ID != "" && next.Move.ID != former.Move.ID && next.Move.Failed == ""
	before := slices.DeleteFunc(slices.Clone(w.Claims[s.ID]), func(c crdt.Claim) bool { return c.Node == next.Node || c.Node == former.Node })
	survey := Survey{World: w} // without usage, because the room on the new node is taken by now
	survey.World.Ranks = &Ranks{}
	switch {
	case isOrdered && !w.isDead(former.Node):
		return "its owner moved it"
	case departure != "":
		return departure
	case former.Phase == crdt.ClaimDraining && former.Reason != "" && former.Why().Code != codes.Released:
		return fmt.Sprintf("%s gave it up: %s", w.nodeName(former.Node), former.Reason)
	}
	if _, _, isPreferred := survey.findMove(activeSpec(s), append(before, former)); isPreferred {
		return "the ranking prefers " + w.nodeName(next.Node)
	}
	return fmt.Sprintf("%s had given it up, or did not answer %s", w.nodeName(former.Node), w.nodeName(next.Node))
}
