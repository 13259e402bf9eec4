package reconcile

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/rootnode"
)

// runSteps returns after n steps that began after the call. One more may already be under way.
func (m *machine) runSteps(n int) {
	m.t.Helper()
	for range n + 1 {
		before := m.counted.steps.Load()
		m.rec.Kick()
		within(m.t, 20*time.Second, "a look", func() error {
			if m.counted.steps.Load() == before {
				return errors.New("none")
			}
			return nil
		})
	}
}

func (m *machine) deciding(want bool) {
	m.t.Helper()
	within(m.t, 20*time.Second, fmt.Sprintf("machine %d decides: %v", m.n, want), func() error {
		if m.rec.Deciding() != want {
			return errors.New("not so")
		}
		return nil
	})
}

// A node that slept does not act on its old state until it has synchronised. Then it does what has
// become due.
func TestNothingIsDoneBetweenWakeAndResync(t *testing.T) {
	h, l := newHub(), newLibrary()
	all := map[stmt.Key]*machine{}
	var ms []*machine
	for n := range byte(3) {
		m := newMachine(t, h, l, n+1)
		ms, all[m.key] = append(ms, m), m
	}
	pack := l.add("one", rootnode.RunConfig{})
	o := ship(t, ms[0], pack, 1)
	sleeper := all[o.waitReady(ms[0], 1)[0]]
	sleeper.deciding(true)
	var witness *machine
	for _, m := range ms {
		if m != sleeper {
			witness = m
		}
	}

	// It sleeps for an hour: the others take over, and the owner deletes.
	sleeper.clock.stop(0)
	sleeper.end.setCut(true)
	within(t, 20*time.Second, "takeover", func() error {
		if now, err := o.ready(witness, 1); err != nil || now[0] == sleeper.key {
			return errors.Join(err, errors.New("the slot is not taken over"))
		}
		return nil
	})
	raws, err := o.a.Delete(o.id)
	must(t, err)
	o.submit(witness, raws)

	sleeper.clock.stop(time.Hour)
	sleeper.runSteps(1) // the first thing that happens after the sleep
	if sleeper.rec.Deciding() {
		t.Fatal("the node makes decisions immediately after waking")
	}
	if n := sleeper.wakes.Load(); n != 1 {
		t.Errorf("Config.Woke was called %d times, want 1", n)
	}
	sleeper.gate.mu.Lock()
	writes := sleeper.gate.writes
	sleeper.gate.mu.Unlock()
	syncs := sleeper.counted.syncs.Load()
	// Without that rule it would act: every other node seems dead, and its store has packs that
	// seem unused.
	if dead := sleeper.prober.Dead(); len(dead) != 0 {
		t.Errorf("after waking, the node considers these peers dead: %v", dead)
	}
	sleeper.shelf.mu.Lock()
	sleeper.shelf.here[l.add("stray", rootnode.RunConfig{})] = true
	sleeper.shelf.mu.Unlock()
	sleeper.rec.packs.collectGarbage(context.Background())
	sleeper.runSteps(10)
	sleeper.gate.mu.Lock()
	if n := sleeper.gate.writes; n != writes {
		t.Errorf("the node wrote its claims %d times before synchronising", n-writes)
	}
	sleeper.gate.mu.Unlock()
	if n := sleeper.counted.syncs.Load(); n != syncs {
		t.Errorf("the node updated its VMs %d times before synchronising", n-syncs)
	}
	if vms := sleeper.vms.List(); len(vms) != 1 || !vms[0].Ready {
		t.Errorf("the VM did not keep running: %+v", vms)
	}
	sleeper.shelf.mu.Lock()
	if n := len(sleeper.shelf.here); n != 2 {
		t.Errorf("%d packs remain after GC, want 2", n)
	}
	sleeper.shelf.mu.Unlock()
	if sleeper.rec.Deciding() {
		t.Fatal("the node makes decisions before it has synchronised")
	}

	sleeper.end.setCut(false)
	sleeper.deciding(true)
	within(t, 20*time.Second, "the replica that was deleted during the sleep stops", func() error {
		if n, c := len(sleeper.vms.List()), len(sleeper.state.View().ClaimsBy(sleeper.key)); n+c != 0 {
			return fmt.Errorf("%d VMs, %d claims", n, c)
		}
		return nil
	})
}

// A node that slept and has no peer to synchronise with continues alone, as after a start.
func TestAloneAfterASleep(t *testing.T) {
	t.Parallel()
	m := newMachine(t, newHub(), newLibrary(), 1)
	m.deciding(true)
	o := ship(t, m, m.lib.add("one", rootnode.RunConfig{}), 1)
	o.waitReady(m, 1)
	m.clock.stop(time.Hour)
	m.runSteps(1)
	if m.rec.Deciding() {
		t.Fatal("the node makes decisions immediately after waking")
	}
	m.clock.stop(4 * time.Second)
	m.runSteps(2)
	if m.rec.Deciding() {
		t.Fatal("the node makes decisions after only 4 s without peers")
	}
	m.clock.stop(2 * time.Second)
	m.deciding(true)
	o.waitReady(m, 1)
}
