package fogvm

import (
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/internal/durable"
)

func TestSwitchedOffVMStaysOffUntilItsOwnerActs(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	launches := 0
	for _, act := range []func(){
		func() { r.vm.Restart++ },
		func() {
			stopped := r.vm
			stopped.Run = false
			m.sync(t, stopped)
			m.await(t, r, "web-0", "stopped by its owner", func(s Status) bool { return s.Phase == Stopped && s.Reason == "" })
		},
	} {
		launches++
		m.await(t, r, "web-0", "ready", ready)
		last := Status{Phase: Stopped, Why: codes.Why{Code: codes.SwitchedOff}, Reason: "off"} // as a shim leaves it
		must(t, durable.WriteJSON(filepath.Join(r.cfg.Dir, "web-0", stateFile), last))
		r.cfg.Fake.Kill("web-0", "ended")
		m.await(t, r, "web-0", "switched off, and not launched again", func(s Status) bool {
			return s.Phase == Stopped && s.Why == last.Why && s.Launches == launches
		})
		act()
		m.sync(t, r.vm)
	}
	m.await(t, r, "web-0", "ready", ready)
}

func TestSwitchedOffVMStaysOffOnItsNextNode(t *testing.T) {
	a, b, vm := copiedPair(t)
	vm.Restart = 3
	a.run(vm)
	last := Status{Phase: Stopped, Why: codes.Why{Code: codes.SwitchedOff}, Reason: "off"}
	isOff := func(s Status) bool { return s.Phase == Stopped && s.Why == last.Why && s.Reason == last.Reason }
	must(t, durable.WriteJSON(filepath.Join(a.r.cfg.Dir, vm.ID, stateFile), last))
	a.r.cfg.Fake.Kill(vm.ID, "ended")
	a.await(t, a.r, vm.ID, "switched off", isOff)
	a.hold(2, b)
	b.followAtRest(a)

	b.hold(3)
	b.sync(t, vm)
	b.await(t, b.r, vm.ID, "switched off, and never launched", func(s Status) bool { return isOff(s) && s.Launches == 0 })
	vm.Restart++
	b.run(vm)
	b.expect("r1", "v1")
}
