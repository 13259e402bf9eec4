package des

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// planInputs identifies everything that a plan depends on, except the time.
type planInputs struct {
	state, dead, host, seen, leases uint64
	ready                           bool
	digest                          world.Digest // digest of the state that concerns the node; zero if unknown
}

// isEquivalent reports whether k and o differ in nothing that concerns the node.
func (k planInputs) isEquivalent(o planInputs) bool {
	if k.digest != (world.Digest{}) {
		o.state = k.state
	}
	return k == o
}

// lastPlan is a plan with the lease statuses that it saw. Their reasons change without notice.
type lastPlan struct {
	plan.Output
	leases map[string]leasing.Status
}

func (n *node) reconcileOnce() {
	n.isPlanDue = false
	if n.isWriting {
		n.mustReplan = true
		return
	}
	n.forgetRemovedVMs()
	if n.isLiar || n.regs.YieldedToTwin() {
		return
	}
	in := n.planInput()
	now, waits := n.currentInputs(&in), n.wakeAt == 0 || n.sim.now < n.wakeAt
	if waits && now == n.lastInputs {
		return // same input before Wake gives the same output; checkPlan verifies that
	}
	same := waits && now.isEquivalent(n.lastInputs)
	n.updateInterest(in.World, now)
	if same && !n.sim.shouldPlanAnyway() {
		return
	}
	vs, err := n.regs.Node(n.shared.state, n.nodeRecord())
	if err != nil {
		n.sim.engineError("%v: node register: %v", n, err)
	}
	if !n.isSynced {
		if len(vs) > 0 {
			n.commitThenCarryOut(vs, nil)
		}
		if want := plan.Isolated(in.World, n.key, in.VMs); len(want) > 0 {
			n.syncVMs(want)
		}
		return
	}
	in.Now, in.Packs, in.Leases = n.bootTime(), n.packStatus(), n.tenant.Status(n.bootTime())
	if n.syncedAt < n.wokeAt {
		n.sim.reportBroken(Resynced, "%v: plans on the state from before its sleep", n)
	}
	out := n.mutatePlan(in, plan.Plan(in))
	n.sim.checkPlan(n, in, out)
	if d := n.lastPlan; same && d != nil && maps.Equal(d.leases, in.Leases) && !sameActions(d.Output, out) {
		n.sim.reportBroken(PlanPure, "%v: its plan changed although its inputs did not", n)
	}
	n.lastPlan = &lastPlan{out, in.Leases}
	for _, d := range out.Decisions {
		if d.Change == plan.TookBack {
			n.sim.Seen["a node took its replica back"]++
		}
	}
	n.timers = out.Timers
	n.setWake(out.Wake)
	n.setWantedPacks(out.Fetch, out.Keep)
	claims, err := n.regs.Claims(n.shared.state, slices.Concat(out.Claims, out.Parts))
	if err != nil {
		n.sim.engineError("%v: claims: %v", n, err)
	}
	if vs = append(vs, claims...); len(vs) > 0 {
		n.commitThenCarryOut(vs, &out)
		return
	}
	n.carryOut(&out)
}

// carryOut does the part of a plan that must wait until the claims are published.
func (n *node) carryOut(out *plan.Output) {
	n.tenant.Want(out.Leases)
	n.stepLeases()
	n.wantCopies(out.Copies)
	n.syncVMs(out.VMs)
	n.reportCopies()
}

// planInput returns n's input to Plan, without time, packs and leases.
func (n *node) planInput() plan.Input {
	return plan.Input{Self: n.key, World: n.planWorld(), VMs: n.vmStatus(), Copies: n.copyStatus, TakeoverDelay: n.sim.takeoverDelay(), Timers: n.timers}
}

func (n *node) currentInputs(in *plan.Input) planInputs {
	concern, _ := in.Digest()
	var seen uint64
	for k, is := range in.World.Seen { // any order: the sum commutes
		if is {
			seen += binary.LittleEndian.Uint64(k[:])
		}
	}
	return planInputs{n.shared.id, n.deadVer, n.hostDigest() + n.copyVersion, seen, n.leases.ver, n.isSynced, concern}
}

// updateInterest records now as the last inputs, and updates the nodes that the detector watches.
func (n *node) updateInterest(w world.World, now planInputs) {
	if r := n.currentView().roster; r != n.roster {
		n.roster, n.isDetectorStale = r, true
	}
	watched := n.lastInputs
	watched.host, watched.seen, watched.leases, watched.ready = now.host, now.seen, now.leases, now.ready
	n.lastInputs = now
	if now.isEquivalent(watched) {
		return
	}
	if interest := world.Interest(w, n.key); !slices.Equal(interest, n.interest) {
		n.interest, n.isDetectorStale = interest, true
	}
}

// commitThenCarryOut publishes n's own statements, and then carries out the plan, if there is one.
func (n *node) commitThenCarryOut(vs []stmt.Verified, out *plan.Output) {
	n.isWriting = true
	woke := n.wokeAt
	n.commitStatements(vs, func() {
		n.isWriting = false
		if out != nil && n.wokeAt == woke {
			n.carryOut(out)
		}
		if n.mustReplan {
			n.mustReplan = false
			n.requestPlan()
		}
	})
}

func (n *node) setWake(at time.Duration) {
	n.wakeAt = 0
	if at != 0 {
		n.wakeAt = n.clock.timeOf(at)
		n.sim.pushEvent(event{at: max(n.wakeAt, n.sim.now+1), node: n.i, life: n.life, kind: evWake})
	}
}

func (n *node) nodeRecord() crdt.Node {
	total := cmp.Or(n.offer, n.sim.cfg.Node)
	if n.sim.cfg.Mutant == OverPromises {
		total.Memory *= 4
	}
	return crdt.Node{
		Total: total, Labels: n.sim.nodeLabels(n.i), Draining: n.isDraining, Version: n.versionName(), Accel: "kvm", Holds: n.completePacks(),
		Region: n.sim.Region(int(n.i)),
	}
}

func (s *Sim) nodeLabels(i int32) map[string]string {
	out := map[string]string{nodelabel.Disks: nodelabel.DisksKept}
	if s.cfg.KeepsCopies {
		out[nodelabel.Copies] = nodelabel.CopiesKept
	}
	if s.cfg.Domains > 0 {
		out["domain"] = fmt.Sprint("d", int(i)%s.cfg.Domains)
	}
	return out
}

func samePlan(a, b plan.Output) bool { return reflect.DeepEqual(a, b) }

// sameActions is samePlan without the timers, the wake time and the decisions.
func sameActions(a, b plan.Output) bool {
	a.Timers, b.Timers, a.Wake, b.Wake = plan.Timers{}, plan.Timers{}, 0, 0
	a.Decisions, b.Decisions = nil, nil
	return samePlan(a, b)
}
