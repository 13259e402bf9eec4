package world_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Each owner is checked against its own quota. Owners within their quota, or without one, are not
// listed.
func TestOverruns(t *testing.T) {
	quotas := map[stmt.Key]stmt.Quota{{1}: {Replicas: 3}, {2}: {Instances: 1}, {3}: {Replicas: 9}}
	w := world.World{
		Quota:  func(k stmt.Key) (stmt.Quota, bool) { q, ok := quotas[k]; return q, ok },
		Claims: map[string][]crdt.Claim{"a": {{Node: stmt.Key{7}, Instance: "a", Slot: 2}}},
	}
	for _, s := range []appspec.Spec{
		{ID: "a", Owner: stmt.Key{2}, Replicas: 2}, {ID: "b", Owner: stmt.Key{1}, Replicas: 5}, {
			ID: "c", Owner: stmt.Key{2},
			Replicas: 4,
		},
		{ID: "d", Owner: stmt.Key{3}, Replicas: 5}, {ID: "e", Owner: stmt.Key{4}, Replicas: 50},
	} {
		s.Phase = appspec.PhaseRunning
		w.Instances = append(w.Instances, s)
	}
	want := []world.Overrun{
		{stmt.Key{1}, 2, 5, "over its owner's quota: 3 replicas allowed"},
		{stmt.Key{2}, 4, 6, "over its owner's quota: 1 instance allowed"},
	}
	if got := w.Overruns(); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Keeps is true only for the holder of a slot.
func TestKeeps(t *testing.T) {
	spec := appspec.Spec{ID: "web", Name: "web", Replicas: 1, Phase: appspec.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30}
	w := world.World{MayRun: func(_ *appspec.Spec, k stmt.Key) bool { return k[0] != 4 }, Dead: map[stmt.Key]time.Duration{{3}: 1}}
	for n := byte(1); n <= 5; n++ {
		w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{n}, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}})
	}
	claim := func(n byte, slot int, generation uint64, phase crdt.ClaimPhase) crdt.Claim {
		return crdt.Claim{Node: stmt.Key{n}, Instance: "web", Slot: slot, Generation: generation, Phase: phase}
	}
	for _, tc := range []struct {
		name   string
		claims []crdt.Claim
		want   byte // 0: nobody
	}{
		{"nobody", nil, 0},
		{"the one", []crdt.Claim{claim(1, 0, 1, crdt.ClaimRunning)}, 1},
		{"the later generation", []crdt.Claim{claim(1, 0, 1, crdt.ClaimRunning), claim(2, 0, 2, crdt.ClaimClaimed)}, 2},
		{"a failed one", []crdt.Claim{claim(1, 0, 1, crdt.ClaimFailed)}, 0},
		{"a draining claim", []crdt.Claim{claim(1, 0, 1, crdt.ClaimDraining)}, 0},
		{"a dead one", []crdt.Claim{claim(3, 0, 1, crdt.ClaimRunning)}, 0},
		{"a claim by a node that may not run the instance", []crdt.Claim{claim(4, 0, 9, crdt.ClaimRunning)}, 0},
		{"a slot beyond the replica count", []crdt.Claim{claim(1, 1, 1, crdt.ClaimRunning)}, 0},
	} {
		w.Claims = map[string][]crdt.Claim{"web": tc.claims}
		for n := byte(1); n <= 5; n++ {
			if got := w.Keeps(&spec, stmt.Key{n}); got != (n == tc.want) {
				t.Errorf("%s: node %d keeps: %v", tc.name, n, got)
			}
		}
	}
}

// Memory and disk are reserved once, and CPUs CPUOvercommit times. Free capacity is never negative.
func TestFreeCapacity(t *testing.T) {
	node := crdt.Node{Total: crdt.Resources{CPUs: 4, Memory: 1 << 30, Disk: 10 << 30}}
	used := crdt.Resources{CPUs: 2, Memory: 768 << 20, Disk: 9 << 30}
	for _, tc := range []struct {
		spec appspec.Spec
		want string
	}{
		{appspec.Spec{VCPU: 14, MemoryBytes: 256 << 20, DiskBytes: 1 << 30}, ""},
		{appspec.Spec{VCPU: 15}, "its CPUs are taken"},
		{appspec.Spec{VCPU: 1, MemoryBytes: 257 << 20}, "its memory is taken"},
		{appspec.Spec{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1<<30 + 1}, "its disk is taken"},
		{appspec.Spec{}, "its memory is taken"}, // an empty spec has the default size
	} {
		if got := world.NoRoomReason(&node, used, &tc.spec); got != tc.want {
			t.Errorf("%+v: %q, want %q", tc.spec, got, tc.want)
		}
	}
	if node.Full = true; !strings.Contains(world.NoRoomReason(&node, crdt.Resources{}, &appspec.Spec{VCPU: 1, MemoryBytes: 1, DiskBytes: 1}), "budget") {
		t.Error("a node whose budget is full has room")
	}
	w, s := plantest.World3()
	s.VCPU, s.MemoryBytes, s.DiskBytes = 9, 9<<30, 9<<30
	w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true)}
	if got := w.Free(w.Nodes[0]); got != (crdt.Resources{Disk: 1 << 30}) {
		t.Errorf("the free capacity with a claim above the node's total is %+v, want only 1 GiB of disk", got)
	}
}

func TestInterestIsBounded(t *testing.T) {
	w, _ := plantest.World3()
	if got := world.Interest(w, stmt.Key{1}); len(got) != 2 {
		t.Errorf("in a swarm of three, a node watches %v, want both other nodes", got)
	}
	for i := range byte(100) {
		w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{i + 10}, Total: w.Nodes[0].Total})
	}
	w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true), plantest.ClaimOf(2, 1, crdt.ClaimRunning, true)}
	watching := 0
	for _, n := range w.Nodes {
		switch k := len(world.Interest(w, n.Key)); {
		case k > 2:
			t.Errorf("%v watches %d nodes for one instance, want at most 2", n.Key, k)
		case k > 0:
			watching++
		}
	}
	if watching < 2 || watching > world.InterestDepth+2 {
		t.Errorf("%d of %d nodes watch the instance, want 2 to interestDepth+2", watching, len(w.Nodes))
	}
}

func TestWantedHolders(t *testing.T) {
	for nodes, want := range map[int]int{1: 1, 2: 2, 3: 3, 4: 4, 8: 4} {
		c := plantest.NewCluster(nodes)
		c.Ship("web", 2, "p1")
		c.Run(20 * time.Second)
		w := c.World(c.Nodes[0])
		if got := w.WantedHolders("p1"); got != want {
			t.Errorf("%d nodes, 2 replicas: WantedHolders = %d, want %d", nodes, got, want)
		}
		have := 0
		for _, n := range c.Nodes {
			if _, ok := n.Packs["p1"]; ok {
				have++
			}
		}
		if have != want {
			t.Errorf("%d nodes, 2 replicas: %d nodes store the pack, want %d", nodes, have, want)
		}
	}
}

func TestANodeForInvitedOwnersIsNotRankedForPublicMembers(t *testing.T) {
	w, s := plantest.World3()
	s.Owner = stmt.Key{9}
	for _, tc := range []struct {
		public bool
		named  []stmt.Key
		want   bool
	}{{false, nil, true}, {true, nil, false}, {true, []stmt.Key{s.Owner}, true}} {
		s.OwnerIsPublic, w.Nodes[0].Labels = tc.public, map[string]string{nodelabel.Accept: nodelabel.AcceptInvitedOf(tc.named)}
		ranked, why := world.EligibleFilter(w, s, w.IsAvailable)(0), w.IneligibleReason(&w.Nodes[0], s)
		if ranked != tc.want || (why == "") != tc.want {
			t.Errorf("%+v: ranked %v, reason %q", tc, ranked, why)
		}
	}
}
