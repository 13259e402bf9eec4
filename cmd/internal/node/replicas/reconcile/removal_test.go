package reconcile

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store/rootnode"
)

// shutDown checks that the only VM on m is shut down, with its disk in place.
func (m *machine) shutDown() error {
	if list := m.vms.List(); len(list) != 1 || list[0].Phase != vmspec.Stopped || len(m.vms.AsideDisks()) != 0 {
		return fmt.Errorf("VMs %+v, disks aside %+v", list, m.vms.AsideDisks())
	}
	return nil
}

// A removed node shuts its VMs down once no traffic reaches them, and keeps their disks in place.
// It starts nothing, even after a restart.
func TestNodeThatWasTakenOut(t *testing.T) {
	h, l := newHub(), newLibrary()
	pack := l.add("one", rootnode.RunConfig{})
	m := &machine{t: t, hub: h, lib: l, dir: t.TempDir(), n: 1, shelf: newFakeStore(l), out: make(chan struct{})}
	m.key = stmt.KeyOf(keyOf(1))
	served, end := make(chan struct{}), make(chan struct{})
	m.unserve = func(context.Context) {
		close(served)
		<-end
	}
	m.start()
	t.Cleanup(m.kill)
	ship(t, m, pack, 1).waitReady(m, 1)
	close(m.out)
	<-served
	if vms := m.vms.List(); len(vms) != 1 || !vms[0].Ready {
		t.Errorf("VMs while clients are still being served: %+v, want one ready VM", vms)
	}
	close(end)
	within(t, 20*time.Second, "the removed node shuts its VM down", m.shutDown)
	if m.rec.Deciding() {
		t.Error("the removed node still plans")
	}
	m.kill()
	m.unserve = nil
	m.start()
	if err := m.shutDown(); err != nil {
		t.Errorf("after the removed node restarted: %v", err)
	}
}

// A node that no peer has admitted decides nothing while peers refuse it.
func TestNodeThatWasNeverAdmitted(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	pack := l.add("one", rootnode.RunConfig{})
	newMachine(t, h, l, 1)
	m := &machine{t: t, hub: h, lib: l, dir: t.TempDir(), n: 2, shelf: newFakeStore(l)}
	m.key = stmt.KeyOf(keyOf(2))
	m.barred.Store(true)
	m.start()
	t.Cleanup(m.kill)
	<-m.state.Synced(0)
	o := ship(t, m, pack, 2)
	within(t, 20*time.Second, "the other node runs a replica", func() error {
		for _, c := range m.state.View().Claims(o.id) {
			if c.Node != m.key && c.Ready {
				return nil
			}
		}
		return errors.New("it does not")
	})
	if n := len(m.vms.List()); m.rec.Deciding() || n != 0 {
		t.Errorf("the unadmitted node makes decisions: %v, and runs %d VMs; want neither", m.rec.Deciding(), n)
	}
	m.barred.Store(false)
	m.rec.Kick()
	o.waitReady(m, 2)
}
