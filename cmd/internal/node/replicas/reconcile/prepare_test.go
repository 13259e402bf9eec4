package reconcile

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/rootnode"
)

func (c countedVMs) SetStandbyVMs(vms []vmspec.VM) { c.expected.Store(&vms) }

func TestSpareNodePreparesItsVM(t *testing.T) {
	h, l := newHub(), newLibrary()
	pack := l.add("web", rootnode.RunConfig{})
	ms := []*machine{newMachine(t, h, l, 1), newMachine(t, h, l, 2)}
	o := ship(t, ms[0], pack, 1)
	if o.waitReady(ms[0], 1)[0] != ms[0].key {
		slices.Reverse(ms)
	}
	var expected vmspec.VM
	within(t, 20*time.Second, "the spare node prepares the VM", func() error {
		vms := ms[1].counted.expected.Load()
		if vms == nil || len(*vms) != 1 {
			return fmt.Errorf("it expects %v", vms)
		}
		expected = (*vms)[0]
		return expected.Validate()
	})
	for count, phase := range []appspec.Phase{appspec.PhaseStopped, appspec.PhaseRunning} {
		o.set(ms[0], func(s *appspec.Spec) { s.Phase = phase })
		within(t, 20*time.Second, "the spare node prepares a VM only for a running instance", func() error {
			if vms := *ms[1].counted.expected.Load(); len(vms) != count {
				return fmt.Errorf("%s: it expects %v", phase, vms)
			}
			return nil
		})
	}
	ms[0].kill()
	within(t, 30*time.Second, "the spare node runs the VM it prepared", func() error {
		ms[1].rec.mu.Lock()
		defer ms[1].rec.mu.Unlock()
		vm := ms[1].rec.applied[expected.ID]
		if vm.OwnerKey != expected.OwnerKey || vm.MemoryBytes != expected.MemoryBytes || !slices.Equal(vm.Lowers, expected.Lowers) {
			return fmt.Errorf("it runs %+v, and expected %+v", vm, expected)
		}
		return nil
	})
}
