package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// DefaultTakeoverDelay is how long the best-ranked node waits for a dead node to come back.
const DefaultTakeoverDelay = 10 * time.Second

// rankStep is how much later each further rank claims a slot that never ran.
const rankStep = time.Second

// occupiedNodes returns the nodes that cannot take another slot of s: they have one, or failed to
// run one at the current spec.
func (w World) occupiedNodes(s *appspec.Spec, claims []crdt.Claim) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, c := range claims {
		if !w.isDead(c.Node) && !isOutdatedFailure(s, c) {
			out[c.Node] = true
		}
	}
	return out
}

// vacancy is a slot without a holder, and the nodes that may claim it, in turn.
type vacancy struct {
	slot  int
	turns []stmt.Key
}

// findVacancies returns the slots of s that have no holder. The turns list only nodes that could
// claim the slot now: not those that have a slot, failed to run one or are full. place.Rank orders
// them so that no two vacancies wait for the same node.
func (p *planner) findVacancies(s *appspec.Spec, claims []crdt.Claim) []vacancy {
	out, held := p.findVacantSlots(s, claims)
	if len(out) == 0 {
		return nil
	}
	occupied := p.World.occupiedNodes(s, claims)
	able := func(n *crdt.Node) bool {
		_, holds := held[n.Key]
		return p.World.isAvailable(n) && (holds || !occupied[n.Key] && p.hasRoom(n, s))
	}
	for i := range out {
		for _, k := range p.World.rankForSlot(s, out[i].slot, able, held) {
			if !occupied[k] && p.World.mayGetRestore(s, out[i].slot, k) {
				out[i].turns = append(out[i].turns, k)
			}
		}
	}
	return out
}

// findVacantSlots returns the vacancies of s without their turns, and the slots that nodes hold.
func (p *planner) findVacantSlots(s *appspec.Spec, claims []crdt.Claim) (out []vacancy, held map[stmt.Key]int) {
	held = map[stmt.Key]int{}
	for slot := range s.Replicas {
		holders := p.World.slotHolders(s, claims, slot)
		_, waits := p.World.deadVolumeHolder(s, claims, slot)
		if len(holders) == 0 && !waits && !p.isCopied(s, slot) && p.excessOf(s, slot).why == "" {
			out = append(out, vacancy{slot: slot})
		}
		for _, c := range holders {
			held[c.Node] = slot
		}
	}
	return out, held
}

// hasTaker reports whether the vacancies of s have any turns. It ranks no node, and so is cheap in a large swarm.
func (p *planner) hasTaker(s *appspec.Spec, claims []crdt.Claim) bool {
	occupied := p.World.occupiedNodes(s, claims)
	mayTake := p.World.eligibleFilter(s, func(n *crdt.Node) bool {
		if !p.World.isAvailable(n) || occupied[n.Key] || !p.hasRoom(n, s) {
			return false
		}
		eligible, _ := place.Eligible(*s, toCandidate(n))
		return eligible
	})
	for i := range p.World.Nodes {
		if mayTake(i) {
			return true
		}
	}
	return false
}

// takeoverSchedule returns when this node saw the slot become vacant. The node of rank r may claim
// it at start + delay + r × perRank. delay is zero for a slot that no node died or failed on.
func (p *planner) takeoverSchedule(s *appspec.Spec, claims []crdt.Claim, slot int) (start, delay, perRank time.Duration) {
	key := Slot{s.ID, slot}
	var deadAt time.Duration
	died, failed := false, false
	for _, c := range claims {
		if c.Slot != slot {
			continue
		}
		if t, dead := p.World.Dead[c.Node]; dead {
			deadAt, died = max(deadAt, t), true
		}
		cannotRun := c.Phase == crdt.ClaimFailed && !isOutdatedFailure(s, c) || isStoppedByMinority(s, c) || p.World.isPausedByDisk(s, c)
		failed = failed || cannotRun && !p.World.isDead(c.Node)
	}
	if failed {
		// A node that counts as dead may have claimed the slot since, and may answer soon.
		start = max(deadAt, firstSeen(p.Timers.Failed, p.out.Timers.Failed, key, p.Now))
		return start, p.TakeoverDelay, p.TakeoverDelay
	}
	start = firstSeen(p.Timers.Empty, p.out.Timers.Empty, key, p.Now)
	if died {
		// The dead node may have lost the slot long ago. The wait then starts with the vacancy.
		return max(deadAt, start), p.TakeoverDelay, p.TakeoverDelay
	}
	return start, 0, rankStep
}

// trackVacancies keeps the timers of vacant slots running on a node that cannot or need not fill
// one.
func (p *planner) trackVacancies(s *appspec.Spec, claims []crdt.Claim) {
	if !isRunnable(s) {
		return
	}
	for slot := range s.Replicas {
		if len(p.World.slotHolders(s, claims, slot)) == 0 && p.excessOf(s, slot).why == "" && !p.awaitsEarlierHandover(s, claims, slot) {
			p.takeoverSchedule(s, claims, slot)
		}
	}
}

// claimVacancy claims at most one vacant slot for which it is this node's turn, and reports whether
// it did. busy is true if this node still has a claim on the instance.
func (p *planner) claimVacancy(s *appspec.Spec, claims []crdt.Claim, busy bool) bool {
	var pick *vacancy
	var isTakeover bool // a takeover, which counts against the budget
	for _, v := range p.findVacancies(s, claims) {
		if !isClaimable(s, v.slot) || p.awaitsEarlierHandover(s, claims, v.slot) {
			continue
		}
		start, delay, perRank := p.takeoverSchedule(s, claims, v.slot)
		turn := slices.Index(v.turns, p.Self)
		if pick != nil || busy || turn < 0 || !p.acceptsOwner(s) {
			continue
		}
		due := start + delay + time.Duration(turn)*perRank
		if delay > 0 {
			due = max(due, p.repairDue(true, s.Pack))
		}
		if p.isDue(due) {
			pick, isTakeover = &v, delay > 0
		}
	}
	if pick == nil {
		return false
	}
	if isTakeover {
		p.chargeRepair(true, s.Pack)
	}
	p.recordReason(p.vacancyDecision(s, claims, pick.slot))
	p.claimSlot(s, claims, pick.slot)
	return true
}

// claimSlot claims a slot with a generation above all existing claims, and plans its VM.
func (p *planner) claimSlot(s *appspec.Spec, claims []crdt.Claim, slot int) {
	p.startClaim(s, claims, p.newClaim(s, claims, slot))
}

func (p *planner) newClaim(s *appspec.Spec, claims []crdt.Claim, slot int) crdt.Claim {
	c := crdt.Claim{
		Node: p.Self, Instance: s.ID, Owner: s.Owner, Slot: slot, Generation: 1, Phase: crdt.ClaimClaimed,
		Pack: s.Pack, SpecGeneration: s.Generation, Move: p.moveOfNewClaim(s, claims, slot),
	}
	for _, o := range claims {
		if o.Slot == slot && o.Generation >= c.Generation {
			c.Generation = takeoverGeneration(s, o.Generation)
		}
	}
	if floor := s.RestoreFloor(slot); floor > 0 {
		c.Generation = max(c.Generation, floor) | 1 // odd, so that no node takes the slot back
	}
	return c
}

func (p *planner) startClaim(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) {
	need, slot := keptRoom(s), c.Slot
	p.ownUsage = addResources(p.ownUsage, need)
	p.reserve(appspec.VMID(s.ID, slot), need)
	delete(p.out.Timers.Empty, Slot{s.ID, slot})
	delete(p.out.Timers.Failed, Slot{s.ID, slot})
	p.planVM(s, claims, c)
}
