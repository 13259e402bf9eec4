package world

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

func quotaWorld(t *rapid.T) (World, stmt.Quota) {
	bound := func(what string, most int) int {
		return rapid.OneOf(rapid.Just(0), rapid.IntRange(1, most)).Draw(t, what)
	}
	q := stmt.Quota{Instances: bound("instances", 5), Replicas: bound("replicas", 8), CPUs: bound("cpus", 10)}
	q.Memory, q.Disk = uint64(bound("memory", 8))<<30, uint64(bound("disk", 40))<<30
	w := World{Claims: map[string][]crdt.Claim{}, Quota: func(stmt.Key) (stmt.Quota, bool) { return q, true }}
	for i := range rapid.IntRange(0, 6).Draw(t, "n") {
		s := appspec.Spec{
			ID: string(rune('a' + i)), Owner: stmt.Key{99}, Generation: 2,
			Pack: "p", VCPU: rapid.IntRange(0, 3).Draw(t, "vcpu"), MemoryBytes: rapid.Uint64Range(1, 4).Draw(t, "GiB") << 29,
			Replicas: rapid.IntRange(0, 4).Draw(t, "replicas"),
			Phase:    appspec.PhaseRunning,
		}
		if rapid.IntRange(0, 5).Draw(t, "stopped") == 0 {
			s.Phase = appspec.PhaseStopped
		}
		w.Instances = append(w.Instances, s)
		for slot := range s.Replicas {
			if rapid.Bool().Draw(t, "claimed") {
				w.Claims[s.ID] = append(w.Claims[s.ID], crdt.Claim{
					Node: stmt.Key{byte(slot + 1)}, Instance: s.ID, Slot: slot, SpecGeneration: rapid.Uint64Range(1, 2).Draw(t, "generation"),
					Phase: rapid.SampledFrom([]crdt.ClaimPhase{crdt.ClaimRunning, crdt.ClaimFailed, crdt.ClaimDraining}).Draw(t, "phase"),
				})
			}
		}
	}
	return w, q
}

func slotsWithinQuota(w World) map[slotID]bool {
	out := map[slotID]bool{}
	over := w.overQuota(stmt.Key{99})
	for _, sh := range w.quotaShares(stmt.Key{99}) {
		if k := (slotID{sh.spec.ID, sh.slot}); over[k].Why == "" {
			out[k] = true
		}
	}
	return out
}

// The slots that may run fit the quota, and no refused slot would fit. The order of claims does not
// matter. A new instance or further replicas never displace a running slot.
func TestQuotaHolds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, q := quotaWorld(t)
		got := slotsWithinQuota(w)
		var sum stmt.Quota
		instances := map[string]bool{}
		specs := map[string]*appspec.Spec{}
		for i := range w.Instances {
			specs[w.Instances[i].ID] = &w.Instances[i]
		}
		add := func(sum stmt.Quota, k slotID) stmt.Quota {
			n := place.Need(*specs[k.instance])
			if !instances[k.instance] {
				sum.Instances++
			}
			sum.Replicas++
			sum.CPUs, sum.Memory, sum.Disk = sum.CPUs+n.CPUs, sum.Memory+n.Memory, sum.Disk+n.Disk
			return sum
		}
		for k := range got {
			sum = add(sum, k)
			instances[k.instance] = true
		}
		if bound := exceededLimit(sum, q); bound != "" {
			t.Fatalf("%+v of %+v: %s allowed", sum, q, bound)
		}
		over := w.overQuota(stmt.Key{99})
		changes := slices.ContainsFunc(slices.Collect(maps.Values(over)), func(e QuotaExcess) bool { return e.Change })
		for k, over := range over {
			// A change that is refused counts as all that was left.
			if !changes && exceededLimit(add(sum, k), q) == "" {
				t.Fatalf("%v was refused (%s) although it fits in the quota beside %+v", k, over.Why, sum)
			}
		}
		shuffled := w
		shuffled.Claims = maps.Clone(w.Claims)
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		for id, cs := range shuffled.Claims {
			cs = slices.Clone(cs)
			rng.Shuffle(len(cs), func(i, j int) { cs[i], cs[j] = cs[j], cs[i] })
			shuffled.Claims[id] = cs
		}
		if again := slotsWithinQuota(shuffled); !maps.Equal(again, got) {
			t.Fatalf("shuffled claims give %v, want %v", again, got)
		}
		more := w
		more.Instances = append([]appspec.Spec{{
			ID: "A", Owner: stmt.Key{99},
			Replicas: 4,
			Phase:    appspec.PhaseRunning,
		}}, w.Instances...)
		for i := range more.Instances {
			more.Instances[i].Replicas++
		}
		after := slotsWithinQuota(more)
		for _, sh := range w.quotaShares(stmt.Key{99}) {
			if k := (slotID{sh.spec.ID, sh.slot}); sh.class == shareRuns && got[k] && !after[k] {
				t.Fatalf("the running slot %v lost its quota share to a new replica", k)
			}
		}
	})
}
