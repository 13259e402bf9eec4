package world

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MustLeave reports whether the node of c should hand the slot over, because the node is draining
// or the spec excludes it. Once the replica has started, the node's capacity is ignored: a larger
// node would have to begin with an empty disk.
func (w World) MustLeave(s *appspec.Spec, c crdt.Claim) bool {
	n := w.NodeRecord(c.Node)
	if n != nil && w.IsPinnedByVolumes(s, c) {
		return false
	}
	if n == nil || n.Draining {
		return true
	}
	if c.StartedAt != 0 || c.Phase == crdt.ClaimLaunching {
		return w.IsExcluded(s, n)
	}
	return w.IneligibleReason(n, s) != ""
}

// HoldsSlot reports whether c keeps other nodes from claiming its slot.
func (w World) HoldsSlot(s *appspec.Spec, c crdt.Claim) bool {
	isActive := !w.IsDead(c.Node) && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
	return isActive && !IsStoppedByMinority(s, c) && !w.IsPausedByDisk(s, c) && !w.MustLeave(s, c)
}

// SlotHolders returns the claims that hold a slot. The first is the holder's: the highest
// generation wins, then the best rank. A claim with a lower generation was superseded while its
// node was away. If a node claims several slots of an instance, only its lowest counts. For a copied
// slot, only the claim of the newest record's holder counts.
func (w World) SlotHolders(s *appspec.Spec, claims []crdt.Claim, slot int) []crdt.Claim {
	if d := w.CopiedSlot(s, slot); d.Exists() {
		return lists.Filter(claims, func(c crdt.Claim) bool {
			return c.Slot == slot && c.Node == d.Holder && !w.IsDead(c.Node) && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
		})
	}
	out := lists.Filter(claims, func(c crdt.Claim) bool { return c.Slot == slot && w.HoldsSlot(s, c) && !w.holdsLowerSlot(s, claims, c) })
	if out = preferReturnedData(s, out); len(out) < 2 {
		return out
	}
	rank := map[stmt.Key]int{}
	for i := range w.RankedNodes(s, w.IsAvailable) {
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
		return o.Node == c.Node && o.Slot < c.Slot && w.HoldsSlot(s, o)
	})
}

// Keeps reports whether node is the holder of a slot of s. All nodes with this view agree.
func (w World) Keeps(s *appspec.Spec, node stmt.Key) bool {
	claims := w.Claims[s.ID]
	return slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		if c.Node != node || c.Slot >= s.Replicas {
			return false
		}
		h := w.SlotHolders(s, claims, c.Slot)
		return len(h) > 0 && h[0].Node == node
	})
}

// UnclaimedMove returns the move of a slot without copies, and the holder's claim, if the move awaits a
// new claim.
func (w World) UnclaimedMove(s *appspec.Spec, claims []crdt.Claim, slot int) (move appspec.Move, from crdt.Claim, ok bool) {
	move, ordered := s.Moves[slot]
	if !ordered || s.HasCopies() || slices.ContainsFunc(claims, func(c crdt.Claim) bool { return c.Slot == slot && c.Move.ID == move.ID }) {
		return move, from, false
	}
	holders := w.SlotHolders(s, claims, slot)
	if len(holders) == 0 {
		return move, from, false
	}
	return move, holders[0], true
}

// DisplayedClaim returns the claim that represents a slot: one that serves, else the holder's, else
// the latest failed one.
func (w World) DisplayedClaim(s *appspec.Spec, claims []crdt.Claim, slot int) (best crdt.Claim, ok bool) {
	for _, c := range claims {
		if c.Slot == slot && c.Ready && !w.IsDead(c.Node) && (!ok || c.SpecGeneration > best.SpecGeneration) {
			best, ok = c, true
		}
	}
	if ok {
		return best, true
	}
	if h := w.SlotHolders(s, claims, slot); len(h) > 0 {
		return h[0], true
	}
	for _, c := range claims {
		if c.Slot == slot && !w.IsDead(c.Node) && (!ok || c.Generation > best.Generation) {
			best, ok = c, true
		}
	}
	return best, ok
}
