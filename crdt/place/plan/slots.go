package plan

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func (w World) nodeRecord(k stmt.Key) *crdt.Node {
	i, ok := slices.BinarySearchFunc(w.Nodes, k, func(n crdt.Node, k stmt.Key) int { return n.Key.Compare(k) })
	if !ok {
		return nil
	}
	return &w.Nodes[i]
}

// mustLeave reports whether the node of c should hand the slot over, because the node is draining
// or the spec excludes it. Once the replica has started, the node's capacity is ignored: a larger
// node would have to begin with an empty disk.
func (w World) mustLeave(s *appspec.Spec, c crdt.Claim) bool {
	n := w.nodeRecord(c.Node)
	if n != nil && w.isPinnedByVolumes(s, c) {
		return false
	}
	if n == nil || n.Draining {
		return true
	}
	if c.StartedAt != 0 || c.Phase == crdt.ClaimLaunching {
		return w.isExcluded(s, n)
	}
	return w.ineligibleReason(n, s) != ""
}

// holdsSlot reports whether c keeps other nodes from claiming its slot.
func (w World) holdsSlot(s *appspec.Spec, c crdt.Claim) bool {
	isActive := !w.isDead(c.Node) && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
	return isActive && !isStoppedByMinority(s, c) && !w.isPausedByDisk(s, c) && !w.mustLeave(s, c)
}

// slotHolders returns the claims that hold a slot. The first is the holder's: the highest
// generation wins, then the best rank. A claim with a lower generation was superseded while its
// node was away. If a node claims several slots of an instance, only its lowest counts. For a copied
// slot, only the claim of the newest record's holder counts.
func (w World) slotHolders(s *appspec.Spec, claims []crdt.Claim, slot int) []crdt.Claim {
	if d := w.copiedSlot(s, slot); d.exists() {
		return lists.Filter(claims, func(c crdt.Claim) bool {
			return c.Slot == slot && c.Node == d.holder && !w.isDead(c.Node) && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
		})
	}
	out := lists.Filter(claims, func(c crdt.Claim) bool { return c.Slot == slot && w.holdsSlot(s, c) && !w.holdsLowerSlot(s, claims, c) })
	if out = preferReturnedData(s, out); len(out) < 2 {
		return out
	}
	rank := map[stmt.Key]int{}
	for i := range w.rankedNodes(s, w.isAvailable) {
		rank[w.Nodes[i].Key] = len(rank) + 1
	}
	position := func(c crdt.Claim) int {
		if r, ok := rank[c.Node]; ok {
			return r
		}
		return len(rank) + 1
	}
	slices.SortFunc(out, func(a, b crdt.Claim) int {
		return cmp.Or(cmp.Compare(b.Generation, a.Generation), cmp.Compare(position(a), position(b)), a.Node.Compare(b.Node))
	})
	return out
}

func (w World) holdsLowerSlot(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	return slices.ContainsFunc(claims, func(o crdt.Claim) bool {
		return o.Node == c.Node && o.Slot < c.Slot && w.holdsSlot(s, o)
	})
}

// Keeps reports whether node is the holder of a slot of s. All nodes with this view agree.
func (w World) Keeps(s *appspec.Spec, node stmt.Key) bool {
	claims := w.Claims[s.ID]
	return slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		if c.Node != node || c.Slot >= s.Replicas {
			return false
		}
		h := w.slotHolders(s, claims, c.Slot)
		return len(h) > 0 && h[0].Node == node
	})
}

// candidateNodes returns the nodes that may run s, ignoring their free capacity.
func (w World) candidateNodes(s *appspec.Spec) []place.Candidate {
	out := make([]place.Candidate, 0, len(w.Nodes))
	for i := range w.Nodes {
		n := &w.Nodes[i]
		if !w.isDead(n.Key) && !n.Draining && w.ineligibleReason(n, s) == "" {
			out = append(out, toCandidate(n))
		}
	}
	return out
}

// isOutdatedFailure reports whether c failed at an older spec. Such a failure no longer excludes
// its node.
func isOutdatedFailure(s *appspec.Spec, c crdt.Claim) bool {
	return c.Phase == crdt.ClaimFailed && c.SpecGeneration < s.Generation
}

// acceptsOwner reports whether this node's operator lets s run here.
func (p *planner) acceptsOwner(s *appspec.Spec) bool {
	_, refused := p.refusalOf(s)
	return !refused && (p.Accepts == nil || p.Accepts(s.Owner))
}

func compareSlots(a, b crdt.Claim) int {
	return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot))
}
