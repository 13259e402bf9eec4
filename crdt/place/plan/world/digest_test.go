package world_test

import (
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// changeWorld makes one random change to a World, as views and detectors do.
func changeWorld(t *rapid.T, w *world.World) {
	i := rapid.IntRange(0, len(w.Instances)-1).Draw(t, "instance")
	k := w.Nodes[rapid.IntRange(0, len(w.Nodes)-1).Draw(t, "node")].Key
	s := &w.Instances[i]
	w.Claims = maps.Clone(w.Claims)
	edit := func(change func(c *crdt.Claim)) {
		if len(w.Claims[s.ID]) == 0 {
			return
		}
		w.Claims[s.ID] = slices.Clone(w.Claims[s.ID])
		change(&w.Claims[s.ID][rapid.IntRange(0, len(w.Claims[s.ID])-1).Draw(t, "claim")])
	}
	respec := func(change func(s *appspec.Spec)) {
		w.Instances = slices.Clone(w.Instances)
		w.Claims[s.ID] = slices.Clone(w.Claims[s.ID])
		w.Instances[i].Generation++
		change(&w.Instances[i])
	}
	renode := func(change func(n *crdt.Node)) {
		w.Nodes = slices.Clone(w.Nodes)
		change(&w.Nodes[rapid.IntRange(0, len(w.Nodes)-1).Draw(t, "changed")])
	}
	switch rapid.IntRange(0, 16).Draw(t, "change") {
	case 0:
		edit(func(c *crdt.Claim) { c.Phase, c.Ready = crdt.ClaimLaunching, !c.Ready })
	case 1:
		edit(func(c *crdt.Claim) { c.Node = k })
	case 2:
		edit(func(c *crdt.Claim) { c.Phase, c.Ready = crdt.ClaimFailed, false })
	case 3: // a slot is given up
		if l := w.Claims[s.ID]; len(l) > 0 {
			w.Claims[s.ID] = slices.Clone(l[1:])
		}
	case 4: // a slot is claimed, of a known or unknown instance
		id := rapid.SampledFrom([]string{s.ID, "zzz"}).Draw(t, "of")
		w.Claims[id] = append(slices.Clone(w.Claims[id]), crdt.Claim{Node: k, Instance: id, Generation: 1, Phase: crdt.ClaimRunning, Slot: 1})
	case 5:
		respec(func(s *appspec.Spec) { s.VCPU = rapid.IntRange(1, 64).Draw(t, "vcpu") })
	case 6:
		respec(func(s *appspec.Spec) { s.Replicas = rapid.IntRange(0, 4).Draw(t, "replicas") })
	case 7:
		respec(func(s *appspec.Spec) { s.MemoryBytes = 200 << 30 })
	case 8: // an instance is deleted
		if len(w.Instances) > 1 {
			w.Instances = slices.Delete(slices.Clone(w.Instances), i, i+1)
		}
	case 9:
		w.Dead = maps.Clone(w.Dead)
		w.Dead[k] = time.Second
	case 10:
		w.Dead = map[stmt.Key]time.Duration{}
	case 11:
		renode(func(n *crdt.Node) { n.Draining = !n.Draining })
	case 12:
		renode(func(n *crdt.Node) { n.Total.Memory /= 2 })
	case 16: // half of the swarm does, and so everybody ranks otherwise
		w.Nodes = slices.Clone(w.Nodes)
		for n := range w.Nodes[:len(w.Nodes)/2] {
			w.Nodes[n].Total.CPUs, w.Nodes[n].Total.Memory = w.Nodes[n].Total.CPUs/2, w.Nodes[n].Total.Memory/2
		}
	case 13: // a change that does not affect its rank
		renode(func(n *crdt.Node) {
			n.Holds, n.Seq, n.Addrs = append(n.Holds, "p1"), n.Seq+1, []string{"/ip4/10.0.0.1"}
		})
	case 14:
		w.Members[0]++
		w.MayRun = func(_ *appspec.Spec, node stmt.Key) bool { return node != k }
	case 15:
		most := rapid.IntRange(1, 40).Draw(t, "quota")
		w.Members[1]++
		w.Quota = func(stmt.Key) (stmt.Quota, bool) { return stmt.Quota{Replicas: most}, true }
	}
}

// After any change, equal digests mean equal plans and equal interest. An updated index has the
// same digests as a new one.
func TestEqualDigestsGiveEqualPlans(t *testing.T) {
	rested := 0
	rapid.Check(t, func(t *rapid.T) {
		type decided struct {
			out     plan.Output
			watches []stmt.Key
		}
		type asked struct {
			node  stmt.Key
			stamp world.Digest
		}
		w := plantest.SettledFleet(24, 10)
		w.Stamped = true
		for i := range w.Instances {
			w.Instances[i].Owner = stmt.Key{byte(i % 2), 7}
		}
		vms := map[string]plan.VMStatus{
			"i00003-0": {Phase: plan.VMRunning, Booted: true, Ready: true, StartedAt: 1},
			"zzz-1":    {Phase: plan.VMRunning, Booted: true, Ready: true, StartedAt: 1},
		}
		seen := map[asked]decided{}
		var before world.World
		for range rapid.IntRange(1, 12).Draw(t, "changes") {
			changeWorld(t, &w)
			next, fresh := w.WithIndex(before), w.WithIndex(world.World{})
			for n := range w.Nodes {
				in := plan.Input{Now: time.Hour, Self: w.Nodes[n].Key, World: next, VMs: vms, Timers: plan.Timers{Tries: map[string]int{"i00004": 2}}}
				stamp, known := in.Digest()
				in.World = fresh
				if of, _ := in.Digest(); of != stamp {
					t.Fatalf("node %d: the digest is %x with the updated index and %x with a new index", n, stamp, of)
				}
				if !known {
					continue
				}
				in.World = w
				now := decided{out: plan.Plan(in), watches: world.Interest(w, in.Self)}
				was, again := seen[asked{node: in.Self, stamp: stamp}]
				if again && !reflect.DeepEqual(now, was) {
					t.Fatalf("node %d planned\n%+v\nbut with the same digest had planned\n%+v", n, now, was)
				}
				if again {
					rested++
				}
				seen[asked{node: in.Self, stamp: stamp}] = now
			}
			before = next
		}
	})
	if rested == 0 {
		t.Error("no node had the same digest twice: the test proves nothing")
	}
}

// A change that concerns few nodes leaves the digests of the others unchanged.
func TestDigestIgnoresUnrelatedChanges(t *testing.T) {
	w := plantest.SettledFleet(200, 50)
	w.Stamped = true
	before := w.WithIndex(world.World{})
	stamps := func(w world.World) map[stmt.Key]world.Digest {
		out := map[stmt.Key]world.Digest{}
		for i := range w.Nodes {
			in := plan.Input{Self: w.Nodes[i].Key, World: w}
			out[in.Self], _ = in.Digest()
		}
		return out
	}
	was := stamps(before)
	w.Claims = maps.Clone(w.Claims)
	s := &w.Instances[3]
	w.Claims[s.ID] = slices.Clone(w.Claims[s.ID])
	w.Claims[s.ID][0].Ready = false
	w.Nodes = slices.Clone(w.Nodes)
	w.Nodes[9].Holds = []string{"p3"}
	next := w.WithIndex(before)
	changed := 0
	for k, stamp := range stamps(next) {
		if stamp != was[k] {
			changed++
		}
	}
	if most := 3 + world.InterestDepth + 2*s.Replicas; changed == 0 || changed > most {
		t.Errorf("one claim changed the digests of %d of 200 nodes, want 1 to %d", changed, most)
	}
}

func TestAClaimThatReservesNothingLeavesTheIndexCorrect(t *testing.T) {
	w := plantest.SettledFleet(24, 1)
	w.Stamped = true
	s := &w.Instances[0]
	s.Generation, s.MemoryBytes = s.Generation+1, 2<<30
	for i := range w.Nodes {
		w.Nodes[i].Total.Memory = 1 << 30
	}
	claims := w.Claims
	w.Claims = nil
	before := w.WithIndex(world.World{})
	w.Claims = claims
	updated, updatedFull := world.SharedDigest(w.WithIndex(before))
	if fresh, freshFull := world.SharedDigest(w.WithIndex(world.World{})); updated != fresh {
		t.Errorf("the updated index has %d full nodes, and a new one %d", updatedFull, freshFull)
	}
}
