package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// DefaultTakeoverDelay is how long the best-ranked node waits for a dead node to come back.
const DefaultTakeoverDelay = 10 * time.Second

// rankStep is how much later each further rank claims a slot that never ran.
const rankStep = time.Second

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
		cannotRun := c.Phase == crdt.ClaimFailed && !world.IsOutdatedFailure(s, c) || world.IsStoppedByMinority(s, c) || p.World.IsPausedByDisk(s, c)
		failed = failed || cannotRun && !p.World.IsDead(c.Node)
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
	if !world.IsRunnable(s) {
		return
	}
	for slot := range s.Replicas {
		if len(p.World.SlotHolders(s, claims, slot)) == 0 && p.survey.ExcessOf(s, slot).Why == "" && !p.awaitsEarlierHandover(s, claims, slot) {
			p.takeoverSchedule(s, claims, slot)
		}
	}
}

// claimVacancy claims at most one vacant slot for which it is this node's turn, and reports whether
// it did. busy is true if this node still has a claim on the instance.
func (p *planner) claimVacancy(s *appspec.Spec, claims []crdt.Claim, busy bool) bool {
	var pick *world.Vacancy
	var isTakeover bool // a takeover, which counts against the budget
	for _, v := range p.survey.FindVacancies(s, claims) {
		if !world.IsClaimable(s, v.Slot) || p.awaitsEarlierHandover(s, claims, v.Slot) {
			continue
		}
		start, delay, perRank := p.takeoverSchedule(s, claims, v.Slot)
		turn := slices.Index(v.Turns, p.Self)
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
	p.recordReason(p.vacancyDecision(s, claims, pick.Slot))
	p.claimSlot(s, claims, pick.Slot)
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
	need, slot := world.KeptRoom(s), c.Slot
	p.ownUsage = p.ownUsage.Plus(need)
	p.reserve(appspec.VMID(s.ID, slot), need)
	delete(p.out.Timers.Empty, Slot{s.ID, slot})
	delete(p.out.Timers.Failed, Slot{s.ID, slot})
	p.planVM(s, claims, c)
}
