package world

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// The reasons why the hosts of an instance exclude a node. Each follows the node's name.
const (
	ReasonNotNamed = "is not one of the instance's hosts"
	reasonLeaves   = "is no longer one of the instance's hosts"
	reasonNoVouch  = "has lost its vouch"
)

// HasLostVouch reports whether a node may not run s, and a key that s names has withdrawn its vouch for it.
func (w World) HasLostVouch(s *appspec.Spec, node stmt.Key) bool {
	return len(s.Operators) > 0 && slices.ContainsFunc(s.Vouches, func(list appspec.Vouches) bool {
		vouch, _ := list.For(node)
		return vouch.Withdrawn
	}) && !w.MayRun(s, node)
}

// isStoppingWithoutVouch reports whether a node that has lost its vouch still has a running VM in a slot.
func (w World) isStoppingWithoutVouch(s *appspec.Spec, slot int, node stmt.Key) bool {
	return w.Stranded != nil && !w.IsDead(node) && slices.ContainsFunc(w.Stranded(s.ID), func(c crdt.Claim) bool {
		return c.Node == node && c.Slot == slot && HasStarted(c) && c.Phase != crdt.ClaimStopped
	})
}

// IsNamed reports whether a node may be given a new part in s: it may run s, and is not leaving.
func (w World) IsNamed(s *appspec.Spec, n *crdt.Node) bool {
	return w.MayRun(s, n.Key) && (len(s.Leaving) == 0 || len(s.Operators) == 0 || s.Names(n.Key, n.Operator))
}

// BelievedCandidate returns n as the ranking of s sees it; see place.Believed.
func BelievedCandidate(s *appspec.Spec, n *crdt.Node) place.Candidate {
	return place.Believed(s, toCandidate(n))
}

// mayAttract reports whether a running replica may move from one node to another because of the ranking.
// Without a vouch, that needs a private network, whose tickets go to known people, and nodes that claim
// about the same size.
func (w World) mayAttract(s *appspec.Spec, to, from *crdt.Node) bool {
	if !BelievedCandidate(s, to).Unvouched {
		return true
	}
	a, b := place.Weight(to.Total), place.Weight(from.Total)
	return !w.AmongStrangers && a <= 2*b && b <= 2*a
}

// strandedClaim returns the claim of a node that has the volumes of a slot and has lost its vouch.
func (w World) strandedClaim(s *appspec.Spec, claims []crdt.Claim, slot int) (crdt.Claim, bool) {
	if _, restores := s.Restores[slot]; w.Stranded == nil || restores || len(s.Vouches) == 0 {
		return crdt.Claim{}, false
	}
	for _, c := range w.Stranded(s.ID) {
		isLater := func(o crdt.Claim) bool { return o.Slot == slot && o.Node != c.Node && HasStarted(o) }
		if c.Slot == slot && HasStarted(c) && !slices.ContainsFunc(claims, isLater) {
			return c, true
		}
	}
	return crdt.Claim{}, false
}

// StillLeaving returns the nodes of s.Leaving that the instance cannot do without yet: they have data
// that has not moved, or serve a replica whose successor is on its way.
func (w World) StillLeaving(s *appspec.Spec) (out []stmt.Key) {
	if len(s.Leaving) == 0 {
		return nil
	}
	s = ActiveSpec(s)
	survey, claims := Survey{World: w, Usage: w.UsageByNode()}, w.Claims[s.ID]
	hasSuccessor := map[int]bool{}
	for _, v := range survey.FindVacancies(s, claims) {
		hasSuccessor[v.Slot] = len(v.Turns) > 0 && IsRunnable(s)
	}
	for _, k := range s.Leaving {
		for slot := range s.Replicas {
			holders := w.SlotHolders(s, claims, slot)
			d := w.CopiedSlot(s, slot)
			needed := d.Holder == k || IndexOfPeer(d.Peers(), k) >= 0 || !w.IsDead(k) && d.PartOf(k).HasCopy || slices.ContainsFunc(claims, func(c crdt.Claim) bool {
				return c.Node == k && c.Slot == slot && !d.Exists() && (w.IsPinnedByVolumes(s, c) || c.Ready && !w.IsDead(k) && (hasSuccessor[slot] || len(holders) > 0))
			})
			needed = needed || slices.Contains(w.lostCopies(s, slot), k)
			if needed && !slices.Contains(out, k) && !s.Names(k, cmp.Or(w.NodeRecord(k), &crdt.Node{}).Operator) {
				out = append(out, k)
			}
		}
	}
	return out
}

// IsExcluded reports whether s may not run on n, however large n were.
func (w World) IsExcluded(s *appspec.Spec, n *crdt.Node) bool {
	large := *n
	large.Total = large.Total.Max(place.Need(*s))
	return w.IneligibleReason(&large, s) != ""
}
