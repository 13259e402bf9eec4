package plan

import (
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Outlook has the facts about one instance that only a node's own planner knows: its timers, its budgets and its room.
type Outlook struct {
	Budget Budget
	Held   map[stmt.Key]int // the slots that nodes hold
	Slots  []SlotOutlook    // by slot
}

// Budget shows how much of its takeover and move budgets a node has used.
type Budget struct {
	Takeovers   int // in the last minute, of TakeoverBudget
	RepairBytes int64
	Moves       int // in the last window, of MoveBudget
	Window      time.Duration
}

// SlotOutlook tells what happens next to one slot if nothing changes.
type SlotOutlook struct {
	// IsCopied is true if a node has a part in the slot's data, so that only a takeover fills the slot.
	IsCopied bool
	// AwaitsHandover is true if the slot's node is draining, and hands over another replica first.
	AwaitsHandover bool
	// Turns are the nodes that may claim a vacant slot, in order. Interval is the time between two of them.
	Turns    []Turn
	Interval time.Duration
	// Move names the node that the ranking prefers to the slot's holder, or is zero. It has a Due only if that is this node.
	Move Turn
}

// Turn is the time, on the clock of Input.Now, from which a node may claim a slot.
type Turn struct {
	Node stmt.Key
	Due  time.Duration
}

// OutlookOf tells what a node expects for s, according to in.Timers. It judges claims as World.WithoutStale shows them.
func OutlookOf(in Input, s *appspec.Spec) Outlook {
	s = world.ActiveSpec(s)
	p := newPlanner(in)
	out := Outlook{Budget: Budget{Moves: len(p.out.Timers.Moves), Window: p.Hysteresis}, Slots: make([]SlotOutlook, s.Replicas)}
	for _, r := range p.out.Timers.Repairs {
		if r.Slot {
			out.Budget.Takeovers++
		}
		out.Budget.RepairBytes += r.Bytes
	}
	claims := p.World.WithoutStale(p.World.Claims[s.ID])
	_, out.Held = p.survey.FindVacantSlots(s, claims)
	for slot := range out.Slots {
		out.Slots[slot] = SlotOutlook{IsCopied: p.IsCopied(s, slot), AwaitsHandover: p.awaitsEarlierHandover(s, claims, slot)}
	}
	for _, v := range p.survey.FindVacancies(s, claims) {
		out.Slots[v.Slot].Turns, out.Slots[v.Slot].Interval = p.scheduleTurns(s, claims, v)
	}
	if to, from, ok := p.survey.FindMove(s, claims); ok && p.Hysteresis >= 0 {
		move := Turn{Node: to}
		if to == p.Self {
			move.Due = p.moveDue(s, from.Slot)
		}
		out.Slots[from.Slot].Move = move
	}
	return out
}

func (p *planner) scheduleTurns(s *appspec.Spec, claims []crdt.Claim, v world.Vacancy) (turns []Turn, interval time.Duration) {
	start, delay, interval := p.takeoverSchedule(s, claims, v.Slot)
	for i, k := range v.Turns {
		due := start + delay + time.Duration(i)*interval
		if k == p.Self && delay > 0 {
			due = max(due, p.repairDue(true, s.Pack))
		}
		turns = append(turns, Turn{Node: k, Due: due})
	}
	return turns, interval
}
