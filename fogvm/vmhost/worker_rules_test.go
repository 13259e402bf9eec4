package vmhost

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestAFenceRestartsOnlyAVMWhoseShimRefusesIt(t *testing.T) {
	for launches, answer := range map[int]error{1: nil, 2: errors.New("unknown operation")} {
		r := small(t)
		r.cfg.Fake.fault = func(op, _ string) error { return map[string]error{shimwire.OpFence: answer}[op] }
		m := r.manage(t)
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", ready)
		if m.Enforces("web", fence.Closed) {
			t.Error("the VM has a fence that nobody has set")
		}
		r.vm.Fence = fence.Closed
		m.sync(t, r.vm)
		testwait.Until(t, time.Minute, "a VM with the fence", func() bool {
			running := r.cfg.Fake.Ready()
			return len(running) == 1 && running[0].Fence == fence.Closed && m.Enforces("web", fence.Closed)
		})
		if got := m.List()[0].Launches; got != launches {
			t.Errorf("if the shim answers %v: %d launches", answer, got)
		}
	}
}
