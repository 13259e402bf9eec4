package des

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// checks is the state of the invariant checks, and their counters.
type checks struct {
	plans     uint64
	skippable uint64 // plans that could be skipped
	holders   map[slotInView]int32
	downSince map[int32]time.Duration // since when each node is down
	confirms  []Confirmation
	// falseDeaths counts confirmed deaths of nodes that were up and reachable. takeovers counts
	// claims on slots that another node had claimed, and falseTakeovers those whose holder was up
	// and reachable.
	falseDeaths, takeovers, falseTakeovers int
	usurped                                int
	perNode                                map[int32][]time.Duration
	doubled                                map[string]bool // leased instances that run twice now
	data                                   map[plan.Slot][]*slotData
}

func newChecks() checks {
	return checks{
		holders: map[slotInView]int32{}, downSince: map[int32]time.Duration{}, perNode: map[int32][]time.Duration{},
		doubled: map[string]bool{}, data: map[plan.Slot][]*slotData{},
	}
}

// slotInView identifies a slot as seen by nodes with the same state and the same dead set.
type slotInView struct {
	state, dead uint64
	slot        plan.Slot
}

// Confirmation records that one node confirmed the real death of another.
type Confirmation struct {
	By, Of int
	After  time.Duration // since the death
	Ranked bool          // By may take over a slot of Of
}

// refuteTime is how long the news of a node's return may take to reach the nodes that are about to
// confirm its death.
const refuteTime = 10 * time.Second

func (s *Sim) recordConfirmedDeath(by *node, of stmt.Key) {
	i, c := s.index[of], &s.checks
	if since, down := c.downSince[i]; down {
		c.confirms = append(c.confirms, Confirmation{int(by.i), int(i), s.now - since, slices.Contains(by.interest, of)})
		return
	}
	o := s.nodes[i]
	up := s.now - max(o.startedAt, o.awakeAt, o.resumesAt)
	if up > refuteTime && s.net.canReachBothWays(by.i, i) && !s.clogs.isClogged(i) && !s.clogs.isClogged(by.i) {
		c.falseDeaths++
	}
}

// Confirmations returns all confirmed deaths so far.
func (s *Sim) Confirmations() []Confirmation { return s.checks.confirms }

// FalseDeaths returns how often a node that was up and reachable was confirmed dead.
func (s *Sim) FalseDeaths() int { return s.checks.falseDeaths }

// Takeovers returns how many slots were claimed while another node had a claim on them, and how
// many of those while that node was up and reachable.
func (s *Sim) Takeovers() (all, wrong int) { return s.checks.takeovers, s.checks.falseTakeovers }

// TakeoverPeak returns the highest number of takeovers by one node within a minute.
func (s *Sim) TakeoverPeak() int {
	peak := 0
	for _, ts := range s.checks.perNode { // any order: the highest
		for i, end := range ts {
			n := lists.Count(ts[:i+1], func(t time.Duration) bool { return end-t < time.Minute })
			peak = max(peak, n)
		}
	}
	return peak
}

// One plan in planSample is computed again without an Index, to check that the result is the same. A
// large swarm checks one in planSample², and that interval grows with every further fullPlanNodes
// nodes, because such a plan costs instances × nodes.
const (
	planSample    = 16
	fullPlanNodes = 1000
)

func (s *Sim) sampleInterval() uint64 {
	if len(s.nodes) < shareFrom {
		return planSample
	}
	return planSample * planSample * uint64(max(1, len(s.nodes)/fullPlanNodes))
}

// shouldPlanAnyway reports whether a node should plan although its inputs are unchanged, to check
// that skipping is safe. In a small swarm it always does.
func (s *Sim) shouldPlanAnyway() bool {
	s.checks.skippable++
	return len(s.nodes) < shareFrom || s.checks.skippable%s.sampleInterval() == 0
}

func (s *Sim) checkPlan(n *node, in plan.Input, out plan.Output) {
	c := &s.checks
	if c.plans++; c.plans%s.sampleInterval() == 0 {
		whole := in
		whole.World = n.unindexedWorld()
		if again := n.mutatePlan(whole, plan.Plan(whole)); !samePlan(again, out) {
			s.reportBroken(PlanPure, "%v: Plan gives another result for the same input, or without its index", n)
		}
	}
	if out.Wake != 0 && out.Wake <= in.Now {
		s.reportBroken(PlanPure, "%v: wakes at %v, not after %v", n, out.Wake, in.Now)
	}
	if r, t := claimedResources(in.World, out.Claims), s.cfg.Node; r.CPUs > t.CPUs*world.CPUOvercommit || r.Memory > t.Memory || r.Disk > t.Disk {
		s.reportBroken(PromisesFit, "%v: reserves %+v, but has only %+v", n, r, t)
	}
	held := map[plan.Slot]bool{}
	for _, cl := range n.currentView().view.ClaimsBy(n.key) {
		held[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = true
	}
	back := map[plan.Slot]bool{} // slots taken back from their holder in this view
	for _, d := range out.Decisions {
		back[d.Slot] = back[d.Slot] || d.Change == plan.TookBack
	}
	active := map[string]int{}
	knows := n.viewIdentity()
	for _, cl := range out.Claims {
		slot := plan.Slot{Instance: cl.Instance, Slot: cl.Slot}
		if cl.Phase == crdt.ClaimDraining || cl.Phase == crdt.ClaimFailed {
			continue
		}
		if active[cl.Instance]++; active[cl.Instance] > 1 {
			s.reportBroken(OneReplica, "%v: holds two replicas of %s", n, cl.Instance)
		}
		if !held[slot] {
			s.countTakeover(n, in.World, cl)
			continue
		}
		if spec, _ := n.currentView().view.Instance(cl.Instance); back[slot] || len(spec.Voters) > 0 || spec.HasCopies() || cl.Why().Code == codes.HandsOver {
			continue // decided by votes or disks, which no view shows, or being handed over
		}
		knows.slot = slot
		if o, other := c.holders[knows]; other && o != n.i {
			s.reportBroken(OneKeeper, "%v and %v both hold %s/%d although their views are equal", n, s.nodes[o], cl.Instance, cl.Slot)
		}
		if len(c.holders) > 1<<18 {
			clear(c.holders)
		}
		c.holders[knows] = n.i
	}
}

// viewIdentity identifies n's state and dead set.
func (n *node) viewIdentity() slotInView {
	h := sha256.New()
	for _, k := range slices.SortedFunc(maps.Keys(n.dead), stmt.Key.Compare) {
		h.Write(k[:])
	}
	return slotInView{state: binary.LittleEndian.Uint64(n.shared.print[:]), dead: binary.BigEndian.Uint64(h.Sum(nil))}
}

func (s *Sim) countTakeover(n *node, w world.World, cl crdt.Claim) {
	s.countUsurpation(n, cl)
	over, wrong := false, false
	for _, o := range w.Claims[cl.Instance] {
		if o.Slot != cl.Slot || o.Node == n.key || o.Phase == crdt.ClaimDraining || o.Phase == crdt.ClaimFailed {
			continue
		}
		i := s.index[o.Node]
		h := s.nodes[i]
		_, down := s.checks.downSince[i]
		over = true
		wrong = wrong || !down && !h.isDraining && s.net.canReachBothWays(n.i, i)
	}
	if !over {
		return
	}
	c := &s.checks
	c.takeovers++
	if wrong {
		c.falseTakeovers++
	}
	c.perNode[n.i] = append(c.perNode[n.i], s.now)
}

// steadyUptime is how long a node must have been running before others have no reason to replace
// it.
const steadyUptime = 30 * time.Second

// countUsurpation counts a slot that n, which slept within the last minute, takes from a node that
// served it throughout.
func (s *Sim) countUsurpation(n *node, cl crdt.Claim) {
	if n.wokeAt == 0 || n.bootTime()-n.wokeAt > time.Minute {
		return
	}
	id := appspec.VMID(cl.Instance, cl.Slot)
	for _, i := range s.Reachable() {
		o := s.nodes[i]
		v := o.vms[id]
		if o == n || v == nil || !v.run || v.upAt > s.now || v.goneAt != 0 || o.isDraining || !s.net.canReachBothWays(n.i, o.i) {
			continue
		}
		if s.now-max(o.resumesAt, o.startedAt, o.awakeAt) > steadyUptime {
			s.checks.usurped++
		}
	}
}

// Usurped returns how many slots were taken, by nodes that had just slept, from nodes that served
// them throughout.
func (s *Sim) Usurped() int { return s.checks.usurped }
