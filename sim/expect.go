package sim

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/des"
)

// The invariants that a scenario may expect, in addition to those of package des.
const (
	Settles       des.Invariant = "settles"               // in time, all nodes agree and each replica runs once
	Agrees        des.Invariant = "agrees"                // in time, all nodes agree
	Deaths        des.Invariant = "deaths-confirmed"      // in time, the successors confirm a death
	Alive         des.Invariant = "no-false-death"        // no reachable node is confirmed dead
	Moves         des.Invariant = "moves-only-the-lost"   // no replica moves without need
	Takeovers     des.Invariant = "takeovers"             // takeovers happen, or not, as expected
	Budget        des.Invariant = "takeover-budget"       // no node exceeds its takeover budget
	SideServes    des.Invariant = "side-serves"           // the side of a partition that may serve does so
	SideStops     des.Invariant = "side-stops"            // the side that may not serve stops
	Slept         des.Invariant = "sleepers-take-nothing" // a node that slept takes no served slot
	DeletedGone   des.Invariant = "deleted-stays-gone"    // a deleted instance does not run again
	OperatorsOnly des.Invariant = "operators-only"        // only the listed operators run an instance
	Always        des.Invariant = "served-always"         // each replica runs somewhere throughout
	Delivery      des.Invariant = "delivery-p99"          // statements reach all nodes in time
	Sends         des.Invariant = "sends"                 // a node sends few messages per statement
	Sometimes     des.Invariant = "sometimes"             // the listed rare events have happened
	SameHash      des.Invariant = "same-hash"             // a seed gives the same events again
)

// deletionTime is how long after the last step a deleted instance must have stopped.
const deletionTime = 30 * shutdownTime

// graphEvery is the interval of the connectivity check, which visits every connection.
const graphEvery = 5 * time.Second

func (r *run) checkDuringRun() {
	e := r.plan.Expect
	if r.Now()-r.graphCheckedAt >= graphEvery {
		r.graphCheckedAt = r.Now()
		r.CheckConnected()
	}
	if r.smaller != nil && (e.Sides > 0 || e.Stops > 0) {
		for _, s := range r.allInstances() {
			if e.Stops > 0 && r.Now()-r.lastStepAt > e.Stops {
				r.checkSideStops(s)
			}
			if e.Sides > 0 && r.Now()-r.lastStepAt > e.Sides {
				r.checkSideServes(s)
			}
		}
	}
	if r.Now()-r.lastStepAt > deletionTime && !r.Split() { // a node that is cut off cannot know of the deletion
		for _, id := range sortedKeys(r.deleted) {
			for slot := range 3 {
				if on := r.honestHosts(plan.Slot{Instance: id, Slot: slot}); len(on) > 0 {
					r.reportBroken(DeletedGone, "%.8s/%d, which was deleted, runs on %v", id, slot, on)
				}
			}
		}
	}
	if len(r.plan.Liars) > 0 {
		r.checkOperatorsOnly()
	}
	if peak := r.TakeoverPeak(); e.Budget && peak > max(plan.TakeoverBudget, r.peak) {
		r.peak = peak
		r.reportBroken(Budget, "%d takeovers of one node in a minute, the budget is %d", peak, plan.TakeoverBudget)
	}
	if e.Always {
		for _, slot := range sortedSlots(r.before) {
			if len(r.Executing(slot)) == 0 {
				r.reportBroken(Always, "%.8s/%d, which ran on %v, runs nowhere", slot.Instance, slot.Slot, r.before[slot])
			}
		}
	}
}

func (r *run) honestHosts(slot plan.Slot) []int {
	honest := r.Honest()
	return slices.DeleteFunc(r.Executing(slot), func(i int) bool { return !slices.Contains(honest, i) })
}

// isSmallerSideMinority reports whether the smaller side of the split has at most half of the
// voters of s.
func (r *run) isSmallerSideMinority(s appspec.Spec) bool {
	voters := lists.Filter(r.smaller, func(i int) bool { return slices.Contains(s.Voters, r.Key(i)) })
	return 2*len(voters) <= len(s.Voters)
}

// checkSideStops checks that no replica runs on the side with too few voters.
func (r *run) checkSideStops(s appspec.Spec) {
	if s.Partition != appspec.PartitionStopMinority {
		return
	}
	lone := r.isSmallerSideMinority(s)
	for slot := range s.Replicas {
		for _, n := range r.Executing(plan.Slot{Instance: s.ID, Slot: slot}) {
			if slices.Contains(r.smaller, n) == lone {
				r.reportBroken(SideStops, "%.8s/%d runs on n%d, which has seen too few of its voters for %v", s.ID, slot, n, r.plan.Expect.Stops)
			}
		}
	}
}

// checkSideServes checks that every replica runs on the sides that its contract allows.
func (r *run) checkSideServes(s appspec.Spec) {
	sides := []bool{false, true}
	if s.Partition == appspec.PartitionStopMinority || s.Partition == appspec.PartitionFence {
		sides = []bool{!r.isSmallerSideMinority(s)}
	}
	for _, small := range sides {
		room, served := r.Nodes()-len(r.smaller), 0
		if small {
			room = len(r.smaller)
		}
		active := s.Replicas
		if s.Partition == appspec.PartitionFence {
			active = 1
		}
		for slot := range active {
			on := slices.DeleteFunc(r.Executing(plan.Slot{Instance: s.ID, Slot: slot}), func(n int) bool { return slices.Contains(r.smaller, n) != small })
			served += min(len(on), 1) // a second one is being stopped
		}
		if len(r.Holders(s.Pack, func(n int) bool { return slices.Contains(r.smaller, n) == small })) == 0 {
			continue // no node on that side has the pack
		}
		if want := min(active, room); served < want {
			r.reportBroken(SideServes, "%d of %d replicas of %.8s run on the side of %v (smaller: %v)", served, want, s.ID, r.smaller, small)
		}
	}
}

// checkOperatorsOnly checks that liars have not displaced replicas that only honest nodes may run.
func (r *run) checkOperatorsOnly() {
	for _, slot := range sortedSlots(r.before) {
		if r.exposed[slot.Instance] || r.gone[slot.Instance] || !r.areUndisturbed(r.before[slot]) {
			continue
		}
		if on := r.honestHosts(slot); !slices.Equal(on, r.before[slot]) {
			r.reportBroken(OperatorsOnly, "%.8s/%d, which only honest nodes may run, runs on %v, not on %v", slot.Instance, slot.Slot, on, r.before[slot])
		}
	}
}

func (r *run) areUndisturbed(nodes []int) bool {
	return !slices.ContainsFunc(nodes, func(i int) bool { return slices.Contains(r.disturbed, i) })
}

func (r *run) checkAtEnd() {
	e := r.plan.Expect
	all, wrong := r.Takeovers()
	r.addNote("%d takeovers, %d of them from live nodes, at most %d by one node in a minute; %d false deaths", all, wrong, r.TakeoverPeak(), r.FalseDeaths())
	for _, c := range r.Confirmations() {
		if e.Deaths > 0 && c.Ranked && c.After > e.Deaths {
			r.reportBroken(Deaths, "n%d confirmed the death of n%d after %v", c.By, c.Of, c.After)
		}
	}
	if e.Alive && r.FalseDeaths() > 0 {
		r.reportBroken(Alive, "%d nodes were confirmed dead although they were up and reachable", r.FalseDeaths())
	}
	if e.Takeovers == "none" && all > 0 || e.Takeovers == "some" && all == 0 {
		r.reportBroken(Takeovers, "%d takeovers, expected %s", all, e.Takeovers)
	}
	r.checkDelivery()
	if n := r.Usurped(); e.Slept && n > 0 {
		r.reportBroken(Slept, "nodes that had slept took %d slots from nodes that served them", n)
	}
	if e.Moves != "" {
		r.checkMoves()
	}
	for _, w := range r.plan.Sometimes {
		if r.Seen[w] == 0 {
			r.reportBroken(Sometimes, "never happened: %s", w)
		}
	}
	for _, w := range sortedKeys(r.Seen) {
		r.addNote("%s: %d", w, r.Seen[w])
	}
}

// checkDelivery checks the time and the messages that statements took to reach all nodes.
func (r *run) checkDelivery() {
	e := r.plan.Expect
	if e.Delivery == 0 && e.Sends == 0 {
		return
	}
	m := r.observer.currentMetrics()
	if m.Convergence.Count == 0 {
		r.reportBroken(Delivery, "no statement reached all nodes, so nothing was measured")
		return
	}
	if p99 := time.Duration(m.Convergence.P99) * time.Microsecond; e.Delivery > 0 && p99 > e.Delivery {
		r.reportBroken(Delivery, "statements reach all nodes in %v (p99); the limit is %v", p99, e.Delivery)
	}
	if e.Sends > 0 && m.Sends > e.Sends {
		r.reportBroken(Sends, "a node sends %.2f messages per statement; the limit is %.2f", m.Sends, e.Sends)
	}
}

func (r *run) checkMoves() {
	after := r.Placement()
	for _, slot := range sortedSlots(r.before) {
		on := r.before[slot]
		if r.exposed[slot.Instance] || r.gone[slot.Instance] || slices.Equal(on, after[slot]) {
			continue
		}
		if r.plan.Expect.Moves == "none" || r.areUndisturbed(on) {
			r.reportBroken(Moves, "%.8s/%d moved from %v to %v", slot.Instance, slot.Slot, on, after[slot])
		}
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func sortedSlots[V any](m map[plan.Slot]V) []plan.Slot {
	return slices.SortedFunc(maps.Keys(m), plan.Slot.Compare)
}

// Compare records a violation of SameHash if another run of the same plan gave other events.
func (r *Result) Compare(again *Result) {
	if r.Hash != again.Hash {
		r.Bad = append(r.Bad, des.Broken{Of: SameHash, At: r.Virtual, What: fmt.Sprintf("the first run gave %s, the second %s", r.Hash, again.Hash)})
	}
}
