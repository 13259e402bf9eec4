package plan_test

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// BenchmarkLook measures one plan of a node among 1,000 with 2,000 instances: with cached rankings,
// after a death, after a node changed, and without any cache.
func BenchmarkLook(b *testing.B) {
	w := plantest.SettledFleet(1000, 2000)
	self := w.Nodes[500].Key
	in := plan.Input{Now: time.Hour, Self: self, World: w}
	look := func() {
		world.Interest(in.World, self)
		in.Timers = plan.Plan(in).Timers
	}
	look() // the packs' holders are ranked too
	b.Run("settled", func(b *testing.B) {
		for b.Loop() {
			look()
		}
	})
	b.Run("a death", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			clear(in.World.Dead)
			in.World.Dead[w.Nodes[i%500].Key] = time.Hour
			look()
		}
	})
	clear(in.World.Dead)
	b.Run("a changed node", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			in.World.Nodes = slices.Clone(w.Nodes)
			in.World.Nodes[i%500].Total.CPUs++
			in.World.Nodes[i%500].Total.Memory++
			look()
		}
	})
	b.Run("a start", func(b *testing.B) {
		for b.Loop() {
			in.World.Ranks = &world.Ranks{}
			look()
		}
	})
}

// largeWorld is n nodes in 20 racks and m instances of two replicas, each where
// the ranking wants it and ready.
func largeWorld(n, m int) world.World {
	w := world.World{Claims: map[string][]crdt.Claim{}, Dead: map[stmt.Key]time.Duration{}, MayRun: func(*appspec.Spec, stmt.Key) bool { return true }}
	for i := range n {
		w.Nodes = append(w.Nodes, crdt.Node{
			Key: stmt.Key{byte(i >> 8), byte(i), 1}, Total: crdt.Resources{CPUs: 64, Memory: 256 << 30, Disk: 4 << 40},
			Labels: map[string]string{place.DomainLabel: fmt.Sprint("rack-", i%20), nodelabel.Accept: "any"},
		})
	}
	w.Ranks = &world.Ranks{}
	for i := range m {
		sum := sha256.Sum256(fmt.Append(nil, i))
		s := appspec.Spec{
			ID: fmt.Sprintf("%x", sum[:16]), Owner: stmt.Key{99}, Generation: 1,
			Name: "app", Replicas: 2,
			Pack: fmt.Sprintf("%x", sum[16:]), VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
			Phase: appspec.PhaseRunning,
		}
		w.Instances = append(w.Instances, s)
		for slot, at := range plantest.BestNodes(w, &s, 2) {
			w.Claims[s.ID] = append(w.Claims[s.ID], crdt.Claim{
				Node: w.Nodes[at].Key, Instance: s.ID, Owner: s.Owner, Slot: slot, Generation: 1, SpecGeneration: 1,
				Phase: crdt.ClaimRunning, Ready: true, Pack: s.Pack, StartedAt: 1,
			})
		}
	}
	return w
}

// BenchmarkPlan is one decision of a node among 1,000 with 2,000 instances:
// the first one, the next ones, and those while a rack of 50 nodes is dead.
func BenchmarkPlan(b *testing.B) {
	w := largeWorld(1000, 2000)
	in := plan.Input{Now: time.Hour, Self: w.Nodes[7].Key, World: w}
	b.Run("first", func(b *testing.B) {
		for b.Loop() {
			in.World.Ranks = &world.Ranks{}
			plan.Plan(in)
		}
	})
	in.World.Ranks = w.Ranks
	plan.Plan(in)
	b.Run("next", func(b *testing.B) {
		for b.Loop() {
			plan.Plan(in)
		}
	})
	b.Run("interest", func(b *testing.B) {
		for b.Loop() {
			world.Interest(in.World, in.Self)
		}
	})
	b.Run("rack-dead", func(b *testing.B) {
		dead := in
		dead.World.Dead = map[stmt.Key]time.Duration{}
		for i := 0; i < len(w.Nodes); i += 20 {
			dead.World.Dead[w.Nodes[i].Key] = time.Hour - time.Second
		}
		for b.Loop() {
			plan.Plan(dead)
		}
	})
	b.Run("node-changed", func(b *testing.B) {
		for i := 0; b.Loop(); i++ {
			changed := in
			changed.World.Nodes = append([]crdt.Node{}, w.Nodes...)
			changed.World.Nodes[500].Total.Memory = uint64(128+i%2) << 30
			plan.Plan(changed)
		}
	})
}
