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
