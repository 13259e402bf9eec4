package plan

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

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
		if k := (slotID{sh.spec.ID, sh.slot}); over[k].why == "" {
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
		changes := slices.ContainsFunc(slices.Collect(maps.Values(over)), func(e quotaExcess) bool { return e.change })
		for k, over := range over {
			// A change that is refused counts as all that was left.
			if !changes && exceededLimit(add(sum, k), q) == "" {
				t.Fatalf("%v was refused (%s) although it fits in the quota beside %+v", k, over.why, sum)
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

func TestStatusNamesTheQuota(t *testing.T) {
	running := crdt.ClaimRunning
	older := claimOf(1, 0, running, true)
	older.SpecGeneration = 2
	for _, tc := range []struct {
		name    string
		quota   stmt.Quota
		claims  []crdt.Claim
		counts  ReplicaCounts // wanted, ready, over quota
		holders int           // of the pack: the nodes of replicas, and a spare unless all replicas are over the quota
		word    string
		reason  string
	}{
		{"all over", stmt.Quota{Memory: 1 << 20}, nil, ReplicaCounts{2, 0, 2}, 0, Failure, "replica 0 is over its owner's quota: 1 MiB of memory allowed"},
		{"one over", stmt.Quota{Replicas: 1}, []crdt.Claim{claimOf(1, 0, running, true)}, ReplicaCounts{2, 1, 1}, 2, Success, "1 of 2 replicas ready: replica 1 is over its owner's quota: 1 replica allowed"},
		{"one replica is fetching", stmt.Quota{CPUs: 1}, []crdt.Claim{claimOf(1, 0, crdt.ClaimFetching, false)}, ReplicaCounts{2, 0, 1}, 2, Pending, "replica 0 is fetching"},
		{"a change", stmt.Quota{Disk: 1 << 20}, []crdt.Claim{older}, ReplicaCounts{2, 1, 1}, 1, Failure, "the change cannot be rolled out: replica 0 is over its owner's quota: 1 MiB of disk allowed"},
		{"no bound", stmt.Quota{}, []crdt.Claim{claimOf(1, 0, running, true), claimOf(2, 1, running, true)}, ReplicaCounts{2, 2, 0}, 3, Success, ""},
	} {
		w, s := world3()
		w.Claims["web"] = tc.claims
		w.Quota = func(stmt.Key) (stmt.Quota, bool) { return tc.quota, true }
		word, reason := Status(w, s)
		if word != tc.word || !strings.Contains(reason, tc.reason) {
			t.Errorf("%s: %s { %s }, want %s { %s }", tc.name, word, reason, tc.word, tc.reason)
		}
		if got := w.CountReplicas(); got != tc.counts {
			t.Errorf("%s: counts %+v, want %+v", tc.name, got, tc.counts)
		}
		if got := w.WantedHolders("p1"); got != tc.holders {
			t.Errorf("%s: WantedHolders returned %d, want %d", tc.name, got, tc.holders)
		}
	}
}

func TestTheQuotaHidesNoOtherCause(t *testing.T) {
	for cause, trouble := range map[string]func(*World){
		"replica 1 has no node, and no other node is eligible: ": func(w *World) {
			w.Dead = map[stmt.Key]time.Duration{w.Nodes[1].Key: 1}
			w.Nodes[2].Total.Disk = 1
		},
		"replica 1 is unhealthy": func(w *World) { w.Claims["web"][1] = claimOf(2, 1, crdt.ClaimUnhealthy, false) },
	} {
		w, s := world3()
		s.Replicas = 3
		w.Claims["web"] = []crdt.Claim{claimOf(1, 0, crdt.ClaimRunning, true), claimOf(2, 1, crdt.ClaimRunning, true)}
		w.Quota = func(stmt.Key) (stmt.Quota, bool) { return stmt.Quota{Replicas: 2}, true }
		trouble(&w)
		if _, reason := Status(w, s); !strings.Contains(reason, cause) || !strings.Contains(reason, "replica 2 is over its owner's quota") {
			t.Errorf("the status is %q, want the quota and %q", reason, cause)
		}
	}
}
