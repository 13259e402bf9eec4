package plan

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// This file moves a replica because the ranking prefers another node. A replica also changes its
// node in takeover.go and drain.go; doc.go lists every cause.

// DefaultHysteresis is how long the ranking must prefer another node before a
// running replica moves there.
const DefaultHysteresis = 5 * time.Minute

// MoveBudget is how many replicas a node may move to itself within one Input.Hysteresis, so that a
// new node takes its share slowly.
const MoveBudget = 4

// trialTime is how long a node keeps a slot whose replica is not ready, while another node still
// serves that slot. It is longer than a boot may take.
const trialTime = bootLimit + time.Minute

// maxTries limits how often the pause after a failed move doubles.
const maxTries = 6

// tryMove claims a slot that another node serves, if the ranking has preferred this node for a full
// Hysteresis. It reports whether it did. The other node serves until the new replica is ready (see
// planSurplus). busy is true if this node already has a claim on the instance.
func (p *planner) tryMove(s *appspec.Spec, claims []crdt.Claim, busy bool) bool {
	if p.Hysteresis < 0 || busy || !p.acceptsOwner(s) {
		return false
	}
	to, from, ok := p.survey.FindMove(s, claims)
	if !ok || to != p.Self || !p.HasRoom(p.self, s) {
		return false
	}
	if !p.isDue(p.moveDue(s, from.Slot)) {
		return false
	}
	delete(p.out.Timers.Preferred, Slot{s.ID, from.Slot})
	p.out.Timers.Moves = append(p.out.Timers.Moves, p.Now)
	p.out.Timers.Tries[s.ID]++
	p.recordReason(Decision{Slot: Slot{s.ID, from.Slot}, Change: Moved, Other: from.Node, Reason: "the ranking prefers this node"})
	p.claimSlot(s, claims, from.Slot)
	return true
}

// moveDue returns when this node, which the ranking prefers, may claim the slot.
func (p *planner) moveDue(s *appspec.Spec, slot int) time.Duration {
	due := firstSeen(p.Timers.Preferred, p.out.Timers.Preferred, Slot{s.ID, slot}, p.Now) + p.Hysteresis<<min(p.Timers.Tries[s.ID], maxTries)
	if n := len(p.out.Timers.Moves); n >= MoveBudget {
		due = max(due, p.out.Timers.Moves[n-MoveBudget]+p.Hysteresis)
	}
	return due
}

// abandonFailedMove gives a slot back to the node that still serves it, if the replica here has not
// become ready within trialTime. It reports whether it did.
func (p *planner) abandonFailedMove(s *appspec.Spec, c crdt.Claim, holders []crdt.Claim) bool {
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	if vm.Ready {
		delete(p.out.Timers.Tries, s.ID)
	}
	if s.Phase == appspec.PhaseStopped || !exists || vm.Ready {
		return false
	}
	for _, o := range holders {
		if o.Node == p.Self || !o.Ready {
			continue
		}
		end := firstSeen(p.Timers.Trials, p.out.Timers.Trials, Slot{c.Instance, c.Slot}, p.Now) + trialTime
		if !p.isDue(end) {
			return false
		}
		p.recordReason(Decision{Slot: Slot{c.Instance, c.Slot}, Other: o.Node, Reason: "it did not become ready here"})
		p.releaseClaim(c, codes.Released, fmt.Sprintf(reasonMoveFailed, o.Node))
		return true
	}
	return false
}

func (t Timers) liveTries(w world.World) map[string]int {
	out := map[string]int{}
	if len(t.Tries) == 0 {
		return out
	}
	live := w.InstanceExists()
	for id, n := range t.Tries { // any order: entries are independent
		if n > 0 && live(id) {
			out[id] = n
		}
	}
	return out
}
