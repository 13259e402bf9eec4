package des

import (
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/sim/chance"
)

// vm is a simulated VM. It outlives the daemon.
type vm struct {
	plan.VM
	owner       stmt.Key // of the instance that it was defined for
	run         bool
	hasData     bool // it was ready once, so its disk has data
	startedAt   time.Duration
	upAt        time.Duration // when it is ready, if it runs
	downAt      time.Duration // when it has stopped, after a request to stop
	goneAt      time.Duration // when it is removed; 0: it stays
	leaseEndsAt time.Duration // end of its lease, on its host's clock
	pauseDelay  time.Duration // how long its shim takes to pause it
}

// never is later than the end of any run.
const never = 1 << 62

func (n *node) syncVMs(want []plan.VM) {
	now, cfg := n.sim.now, &n.sim.cfg
	listed := make(map[string]bool, len(want))
	boot := func(v *vm) {
		n.checkPackArrived(v)
		d := cfg.Boot.draw(n.rng)
		v.startedAt, v.upAt, v.downAt, v.goneAt, v.leaseEndsAt = now, now+d, 0, 0, 0
		v.pauseDelay = n.drawPauseDelay()
		if v.Leased || v.Copied {
			v.upAt = never // it boots when it gets the lease, or its node is the holder
			return
		}
		n.schedule(d, evVM, 0, 0, nil)
	}
	for _, w := range want {
		listed[w.ID] = true
		v := n.vms[w.ID]
		switch {
		case v == nil || v.Incarnation != w.Incarnation:
			if w.Keep {
				n.sim.engineError("%v: keeps VM %s, which does not exist", n, w.ID)
			}
			v = &vm{VM: w, owner: n.ownerOf(w.Instance), run: w.Run}
			n.vms[w.ID] = v
			boot(v)
		case !w.Run && v.run:
			v.run, v.downAt = false, now+cfg.Stop.draw(n.rng)
			n.schedule(v.downAt-now, evVM, 0, 0, nil)
		case w.Run && (v.Restart != w.Restart || !v.run || v.goneAt != 0):
			v.run = true
			if !w.Keep {
				v.VM = w
			}
			boot(v)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(n.vms)) {
		if v := n.vms[id]; !listed[id] && v.goneAt == 0 && cfg.Mutant != SurplusStays {
			d := cfg.Stop.draw(n.rng)
			v.goneAt = now + d
			n.schedule(d, evVM, 0, 0, nil)
		}
	}
}

func (n *node) ownerOf(instance string) stmt.Key {
	spec, _ := n.currentView().view.Instance(instance)
	return spec.Owner
}

func (n *node) drawPauseDelay() time.Duration {
	if n.sim.cfg.Mutant == NoKeeper {
		return never / 2
	}
	return Range{0, pauseLimit}.draw(n.rng)
}

// isExecuting reports whether a VM executes at this moment. It does not while its host sleeps. If
// its lease ended during the sleep, it is paused before it can resume.
func (n *node) isExecuting(v *vm) bool {
	now := n.sim.now
	switch {
	case n.isAsleep(now) || v.goneAt != 0 && v.goneAt <= now:
		return false
	case !v.run && v.downAt <= now, v.Copied && v.upAt == never:
		return false
	case !v.Leased || n.clock.readAt(now) < v.leaseEndsAt:
		return true
	}
	ended := n.clock.timeOf(v.leaseEndsAt)
	return ended >= n.awakeAt && v.leaseEndsAt != 0 && now < ended+v.pauseDelay
}

func (n *node) forgetRemovedVMs() {
	maps.DeleteFunc(n.vms, func(_ string, v *vm) bool { return v.goneAt != 0 && v.goneAt <= n.sim.now })
}

// hostDigest returns a number that changes when n's packs, VMs or wall clock do.
func (n *node) hostDigest() uint64 {
	var sum uint64
	if len(n.vms) == 0 && len(n.packs) == 0 && !n.isDraining {
		return 0
	}
	add := func(id string, words ...uint64) {
		h := uint64(len(id))
		for _, b := range []byte(id) {
			h = chance.Mix(h, uint64(b))
		}
		sum += chance.Draw(h, words...)
	}
	bit := func(b bool) uint64 {
		if b {
			return 1
		}
		return 0
	}
	for id, v := range n.vms { // any order: the sum commutes
		add(id, uint64(v.startedAt), bit(v.run), bit(v.upAt <= n.sim.now), bit(v.upAt == never), bit(v.goneAt != 0), bit(n.isExecuting(v)), bit(v.hasData))
	}
	for id, p := range n.packs { // any order: the sum commutes
		add(id, p.stateCode())
	}
	return sum + bit(n.isDraining) + chance.Mix(useClock, uint64(n.wallOffset)) // the wall clock dates the claims
}

func (n *node) vmStatus() map[string]plan.VMStatus {
	if len(n.vms) == 0 {
		return nil
	}
	out := make(map[string]plan.VMStatus, len(n.vms))
	for id, v := range n.vms {
		out[id] = v.statusOn(n)
	}
	return out
}

func (v *vm) statusOn(n *node) plan.VMStatus {
	now := n.sim.now
	st := plan.VMStatus{
		Incarnation: v.Incarnation, Restart: v.Restart, Phase: plan.VMLaunching, Accel: "kvm",
		StartedAt: n.wallClockAt(v.startedAt), Leased: v.Leased, Owner: v.owner,
	}
	switch {
	case !v.run && v.downAt <= now:
		st.Phase = plan.VMStopped
	case v.goneAt != 0 || !v.run:
		st.Phase = plan.VMStopping
	case v.upAt == never && v.Copied:
		st.Why.Code = codes.AwaitsCopy
	case v.upAt == never:
	case !n.isExecuting(v):
		st.Phase, st.Booted, st.Reason = plan.VMUnhealthy, true, "paused"
	case v.upAt <= now:
		st.Phase, st.Booted, st.Ready = plan.VMRunning, true, true
		st.ReadyAt = n.wallClockAt(v.upAt)
	}
	v.hasData = v.hasData || st.Ready
	st.HasData = v.hasData
	return st
}
