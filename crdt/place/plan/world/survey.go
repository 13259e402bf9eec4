package world

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// Survey answers the questions that depend on the room of all nodes and on owners' quotas: which slots are vacant, whose
// turn it is, and which replica should move. It remembers each quota that it has judged, so World must not change while
// it is in use. It is not safe for concurrent use.
type Survey struct {
	World World
	// Usage is World.UsageByNode. If it is nil, all nodes count as empty.
	Usage map[stmt.Key]crdt.Resources
	// Own replaces Usage for a node that plans. It is nil for any other observer.
	Own OwnKnowledge

	quotas        map[stmt.Key]map[slotID]QuotaExcess // cache of overQuota, by owner
	standbyQuotas map[stmt.Key]map[slotID]int         // cache of standbyQuota, by owner
}

// OwnKnowledge corrects a World by the reservations and copies that one node has not published yet.
type OwnKnowledge interface {
	// UsedBy returns the resources that are in use on a node.
	UsedBy(node stmt.Key) crdt.Resources
	// HasRoom reports whether n has room for another replica of s, within its operator's limits.
	HasRoom(n *crdt.Node, s *appspec.Spec) bool
	// IsCopied is like World.IsCopied.
	IsCopied(s *appspec.Spec, slot int) bool
}

func (v *Survey) usedBy(node stmt.Key) crdt.Resources {
	if v.Own != nil {
		return v.Own.UsedBy(node)
	}
	return v.Usage[node]
}

func (v *Survey) hasRoom(n *crdt.Node, s *appspec.Spec) bool {
	if v.Own != nil {
		return v.Own.HasRoom(n, s)
	}
	return NoRoomReason(n, v.Usage[n.Key], s) == "" && v.World.LimitReason(n, s, place.Need(*s)) == ""
}

func (v *Survey) isCopied(s *appspec.Spec, slot int) bool {
	if v.Own != nil {
		return v.Own.IsCopied(s, slot)
	}
	return v.World.IsCopied(s, slot)
}

// Vacancy is a slot without a holder, and the nodes that may claim it, in turn.
type Vacancy struct {
	Slot  int
	Turns []stmt.Key
}

// FindVacancies returns the slots of s that have no holder. The turns list only nodes that could
// claim the slot now: not those that have a slot, failed to run one or are full. place.Rank orders
// them so that no two vacancies wait for the same node.
func (v *Survey) FindVacancies(s *appspec.Spec, claims []crdt.Claim) []Vacancy {
	out, held := v.FindVacantSlots(s, claims)
	if len(out) == 0 {
		return nil
	}
	occupied := v.World.occupiedNodes(s, claims)
	able := func(n *crdt.Node) bool {
		_, holds := held[n.Key]
		return v.World.IsAvailable(n) && (holds || !occupied[n.Key] && v.hasRoom(n, s))
	}
	for i := range out {
		for _, k := range v.World.rankForSlot(s, out[i].Slot, able, held) {
			if !occupied[k] && v.World.mayGetRestore(s, out[i].Slot, k) {
				out[i].Turns = append(out[i].Turns, k)
			}
		}
	}
	return out
}

// FindVacantSlots returns the vacancies of s without their turns, and the slots that nodes hold.
func (v *Survey) FindVacantSlots(s *appspec.Spec, claims []crdt.Claim) (out []Vacancy, held map[stmt.Key]int) {
	held = map[stmt.Key]int{}
	for slot := range s.Replicas {
		holders := v.World.SlotHolders(s, claims, slot)
		_, waits := v.World.DeadVolumeHolder(s, claims, slot)
		if len(holders) == 0 && !waits && !v.isCopied(s, slot) && v.ExcessOf(s, slot).Why == "" {
			out = append(out, Vacancy{Slot: slot})
		}
		for _, c := range holders {
			held[c.Node] = slot
		}
	}
	return out, held
}

// HasTaker reports whether the vacancies of s have any turns. It ranks no node, and so is cheap in a large swarm.
func (v *Survey) HasTaker(s *appspec.Spec, claims []crdt.Claim) bool {
	occupied := v.World.occupiedNodes(s, claims)
	mayTake := v.World.eligibleFilter(s, func(n *crdt.Node) bool {
		if !v.World.IsAvailable(n) || occupied[n.Key] || !v.hasRoom(n, s) {
			return false
		}
		eligible, _ := place.Eligible(*s, toCandidate(n))
		return eligible
	})
	for i := range v.World.Nodes {
		if mayTake(i) {
			return true
		}
	}
	return false
}

// occupiedNodes returns the nodes that cannot take another slot of s: they have one, or failed to
// run one at the current spec.
func (w World) occupiedNodes(s *appspec.Spec, claims []crdt.Claim) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, c := range claims {
		if !w.IsDead(c.Node) && !IsOutdatedFailure(s, c) {
			out[c.Node] = true
		}
	}
	return out
}

// FindMove returns the move that the ranking asks for: to is the best node without a slot of s, and
// from is the claim of the worst node with one. There is no move unless the instance is steady, so
// one replica moves at a time.
//
// Moves come to an end: each one improves the instance's list of nodes in the order of package
// place, and that order does not depend on free capacity.
func (v *Survey) FindMove(s *appspec.Spec, claims []crdt.Claim) (to stmt.Key, from crdt.Claim, ok bool) {
	holds, steady := v.World.steadyHolders(s, claims)
	if !steady {
		return to, from, false
	}
	able := func(n *crdt.Node) bool {
		_, has := holds[n.Key]
		attracts := func(c crdt.Claim) bool {
			return !v.World.IsDead(c.Node) && v.World.mayAttract(s, n, v.World.NodeRecord(c.Node))
		}
		return v.World.IsAvailable(n) && (has || NoRoomReason(n, v.usedBy(n.Key), s) == "" && slices.ContainsFunc(claims, attracts))
	}
	ranked := 0
	for i := range v.World.RankedNodes(s, able) {
		k := v.World.Nodes[i].Key
		c, has := holds[k]
		switch {
		case has:
			from = c // the worst is the last
			delete(holds, k)
		case ranked < s.Replicas && !ok:
			to, ok = k, true
		}
		if ranked++; len(holds) == 0 || ranked >= s.Replicas && !ok {
			break
		}
	}
	return to, from, ok && !from.Node.IsZero() && v.World.mayAttract(s, v.World.NodeRecord(to), v.World.NodeRecord(from.Node))
}

// steadyHolders returns the claims on s by node, and reports whether a replica of s may move. That
// requires:
//
//   - Every slot serves the current spec on one node that may keep it, and there is no other claim.
//   - The partition contract is "keep". The other contracts forbid two replicas of one slot.
//   - The instance has several replicas, no volumes and no data on its disks. Otherwise its data exists nowhere else.
//   - The instance has no copies, and its owner has placed no replica by a move.
func (w World) steadyHolders(s *appspec.Spec, claims []crdt.Claim) (map[stmt.Key]crdt.Claim, bool) {
	if s.Replicas < 2 || HasVolumes(s) || s.Partition != "" && s.Partition != "keep" || s.HasCopies() || len(w.Copies[s.ID]) > 0 || len(s.Moves) > 0 {
		return nil, false
	}
	out := make(map[stmt.Key]crdt.Claim, s.Replicas)
	slots := make(map[int]bool, s.Replicas)
	for _, c := range claims {
		switch {
		case w.IsDead(c.Node):
		case !w.HoldsSlot(s, c) || !c.Ready || c.SpecGeneration < s.Generation || c.Slot >= s.Replicas || slots[c.Slot] || HasWrittenData(c):
			return nil, false
		default:
			out[c.Node], slots[c.Slot] = c, true
		}
	}
	return out, len(slots) == s.Replicas && len(out) == s.Replicas
}

// ExcessOf returns why a slot is over its owner's quota, or the zero value if it is not.
func (v *Survey) ExcessOf(s *appspec.Spec, slot int) QuotaExcess {
	if v.quotas == nil {
		v.quotas = map[stmt.Key]map[slotID]QuotaExcess{}
	}
	slots, known := v.quotas[s.Owner]
	if !known {
		slots = v.World.overQuota(s.Owner)
		v.quotas[s.Owner] = slots
	}
	return slots[slotID{s.ID, slot}]
}

// IsWhollyOverQuota reports whether no slot of s fits its owner's quota.
func (v *Survey) IsWhollyOverQuota(s *appspec.Spec) bool {
	for slot := range s.Replicas {
		if v.ExcessOf(s, slot).Why == "" {
			return false
		}
	}
	return s.Replicas > 0
}

// AllowedStandbys returns how many standbys a slot may have within its owner's quota.
func (v *Survey) AllowedStandbys(s *appspec.Spec, slot int) int {
	if v.standbyQuotas == nil {
		v.standbyQuotas = map[stmt.Key]map[slotID]int{}
	}
	allowed, known := v.standbyQuotas[s.Owner]
	if !known {
		allowed = v.World.standbyQuota(s.Owner)
		v.standbyQuotas[s.Owner] = allowed
	}
	if allowed == nil {
		return s.WantedCopies() - 1
	}
	return allowed[slotID{s.ID, slot}]
}
