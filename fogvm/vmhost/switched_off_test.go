package vmhost

import (
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// switchOff ends a fake VM as its guest's shutdown would, and returns what the Manager should show.
func switchOff(t *testing.T, r rig) (last vmspec.Status) {
	last.SetReason(codes.SwitchedOff, "off")
	v, err := r.cfg.Fake.findRunning(r.vm.ID)
	must(t, err)
	v.updateStatus(func(s *vmspec.Status) { s.Why, s.Reason = last.Why, last.Reason })
	v.terminate(last.Reason)
	return last
}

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
			m.await(t, r, "web-0", "stopped by its owner", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped && s.Reason == "" })
		},
	} {
		launches++
		m.await(t, r, "web-0", "ready", ready)
		last := switchOff(t, r)
		m.await(t, r, "web-0", "switched off, and not launched again", func(s vmspec.Status) bool {
			return s.Phase == vmspec.Stopped && s.Why == last.Why && s.Launches == launches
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
	last := switchOff(t, a.r)
	isOff := func(s vmspec.Status) bool {
		return s.Phase == vmspec.Stopped && s.Why == last.Why && s.Reason == last.Reason
	}
	a.await(t, a.r, vm.ID, "switched off", isOff)
	a.hold(2, b)
	b.followAtRest(a)

	b.hold(3)
	b.sync(t, vm)
	b.await(t, b.r, vm.ID, "switched off, and never launched", func(s vmspec.Status) bool { return isOff(s) && s.Launches == 0 })
	vm.Restart++
	b.run(vm)
	b.expect("r1", "v1")
}
