package reconcile

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/store/rootnode"
)

// A node keeps a slot that it took over, and its VM, even if it plans again before Watch delivers
// its own claim.
func TestATakeoverNeedsOneTry(t *testing.T) {
	h, l := newHub(), newLibrary()
	dies, takes := newMachine(t, h, l, 1), newMachine(t, h, l, 2)
	web := ship(t, dies, l.add("one", rootnode.RunConfig{}), 1)
	within(t, 30*time.Second, "a node runs the replica", func() error {
		for _, m := range []*machine{dies, takes} {
			if vms := m.vms.List(); len(vms) == 1 && vms[0].Ready {
				return nil
			}
		}
		return errors.New("nobody")
	})
	if len(takes.vms.List()) > 0 {
		dies, takes = takes, dies
	}
	takes.gate.delayViews(3)
	dies.kill()
	within(t, 30*time.Second, "the takeover", func() error {
		takes.rec.Kick()
		if vms := takes.vms.List(); len(vms) != 1 || !vms[0].Ready {
			return fmt.Errorf("%+v", vms)
		}
		return nil
	})
	takes.gate.mu.Lock()
	defer takes.gate.mu.Unlock()
	claimed := false
	for _, claims := range takes.gate.said {
		has := slices.ContainsFunc(claims, func(c crdt.Claim) bool { return c.Instance == web.id && c.Phase != crdt.ClaimDraining })
		if claimed && !has {
			t.Fatalf("the node claimed the slot and then gave it up: %+v", takes.gate.said)
		}
		claimed = claimed || has
	}
}

// After a restore, a node's disk may have instances but not their claims. The node must not take
// them from their holder. Its first plan uses the synchronised state, even if Watch has not
// delivered that view yet.
func TestRestoredNodeTakesNoSlots(t *testing.T) {
	h, l := newHub(), newLibrary()
	old, serves := newMachine(t, h, l, 1), newMachine(t, h, l, 2)
	within(t, 20*time.Second, "both nodes know each other", func() error {
		if a, b := len(old.state.View().Nodes()), len(serves.state.View().Nodes()); a != 2 || b != 2 {
			return fmt.Errorf("%d and %d nodes", a, b)
		}
		return nil
	})
	old.kill()

	const instances = 8 // of which the old one ranks first for some
	a, err := authors.New(keyOf(200), network, nil)
	must(t, err)
	disk, err := statesync.Open(statesync.ReplicaConfig{Dir: filepath.Join(old.dir, "state"), Key: keyOf(1), Network: network, Engine: crdt.NewModel()})
	must(t, err)
	for n := range instances {
		name := fmt.Sprint("app-", n)
		_, raws, err := a.Create(appspec.Spec{
			Name: name, Replicas: 1,
			Pack: l.add(name, rootnode.RunConfig{}), VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		})
		must(t, err)
		if _, err := disk.Submit(context.Background(), raws...); err != nil {
			t.Fatal(err)
		}
		if _, err := serves.state.Submit(context.Background(), raws...); err != nil {
			t.Fatal(err)
		}
	}
	must(t, disk.Close())
	running := func() error {
		ready := 0
		for _, s := range serves.vms.List() {
			if s.Ready {
				ready++
			}
		}
		if ready != instances {
			return fmt.Errorf("%d of %d run", ready, instances)
		}
		return nil
	}
	within(t, 30*time.Second, "the other node runs all replicas", running)

	old.late = true
	old.start()
	old.deciding(true)
	old.runSteps(2)
	if n := len(old.state.View().ClaimsBy(old.key)); n != 0 {
		t.Errorf("the restored node claimed %d slots that another node serves", n)
	}
	if err := running(); err != nil {
		t.Error(err)
	}
}
