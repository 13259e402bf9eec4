package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// No VM starts while secrets of its instance are missing, and a running VM keeps running.
func TestReplicaWithoutItsSecrets(t *testing.T) {
	self := stmt.Key{1}
	spec := appspec.Spec{
		ID: "web", Owner: stmt.Key{99}, Generation: 2,
		Name: "web", Replicas: 1,
		Pack: "p2", VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
		Phase: appspec.PhaseRunning,
	}
	id, inc, token := appspec.VMID("web", 0), appspec.Incarnation(&spec, "p2"), RestartToken(&spec)
	const why = "waits for its secrets: run form secret sync web"
	for _, tc := range []struct {
		name    string
		secrets string
		vm      VMStatus // none without a phase
		want    string   // run, keep (as it is), halt (not started, kept) or none
		phase   crdt.ClaimPhase
		reason  string
		ready   bool
	}{
		{"secrets known, no VM yet", "", VMStatus{}, "run", crdt.ClaimLaunching, "", false},
		{"nothing here", why, VMStatus{}, "none", crdt.ClaimClaimed, why, false},
		{"the VM runs as specified", why, VMStatus{Incarnation: inc, Restart: token, Phase: VMRunning, Ready: true}, "run", crdt.ClaimRunning, why, true},
		{"the VM is unhealthy", why, VMStatus{Incarnation: inc, Restart: token, Phase: VMUnhealthy, Reason: "ill"}, "run", crdt.ClaimUnhealthy, "ill", false},
		{"the VM needs a restart", why, VMStatus{Incarnation: inc, Restart: token + 1, Phase: VMRunning, Ready: true}, "keep", crdt.ClaimRunning, why, true},
		{"the VM needs replacing", why, VMStatus{Incarnation: "old", Restart: token, Phase: VMRunning, Ready: true}, "keep", crdt.ClaimRunning, why, true},
		{"secrets known, the VM needs replacing", "", VMStatus{Incarnation: "old", Restart: token, Phase: VMRunning, Ready: true}, "run", crdt.ClaimLaunching, "", false},
		{"the VM was stopped", why, VMStatus{Incarnation: inc, Restart: token, Phase: VMStopped}, "halt", crdt.ClaimClaimed, why, false},
	} {
		in := Input{
			Now: time.Hour, Self: self, Packs: map[string]PackStatus{"p2": {State: Complete}}, VMs: map[string]VMStatus{},
			World: World{
				Instances: []appspec.Spec{spec},
				Nodes:     []crdt.Node{{Key: self, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}}},
				Claims: map[string][]crdt.Claim{"web": {{
					Node: self, Instance: "web", Owner: spec.Owner, Generation: 1, Phase: crdt.ClaimRunning, Pack: "p2", SpecGeneration: 1,
				}}},
				MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
			},
		}
		if tc.secrets != "" {
			in.Secrets = map[string]string{"web": tc.secrets}
		}
		if tc.vm.Phase != "" {
			in.VMs[id] = tc.vm
		}
		out := Plan(in)
		got := "none"
		if len(out.VMs) == 1 {
			switch v := out.VMs[0]; {
			case v.Run && v.Keep:
				got = "keep"
			case v.Run:
				got = "run"
			case v.Keep:
				got = "halt"
			}
		}
		if len(out.Claims) != 1 {
			t.Errorf("%s: claims %+v", tc.name, out.Claims)
			continue
		}
		if c := out.Claims[0]; got != tc.want || c.Phase != tc.phase || c.Reason != tc.reason || c.Ready != tc.ready {
			t.Errorf("%s: %s, %s (%s) ready %v; want %s, %s (%s) ready %v", tc.name, got, c.Phase, c.Reason, c.Ready, tc.want, tc.phase, tc.reason, tc.ready)
		}
	}
}

// Keeps is true only for the holder of a slot.
func TestKeeps(t *testing.T) {
	spec := appspec.Spec{ID: "web", Name: "web", Replicas: 1, Phase: appspec.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30}
	w := World{MayRun: func(_ *appspec.Spec, k stmt.Key) bool { return k[0] != 4 }, Dead: map[stmt.Key]time.Duration{{3}: 1}}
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

// A node that claims every slot of an instance, with the highest generations, holds only one.
func TestNodeKeepsOneSlotOfAnInstance(t *testing.T) {
	spec := appspec.Spec{ID: "web", Name: "web", Replicas: 3, Phase: appspec.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30}
	w := World{MayRun: func(*appspec.Spec, stmt.Key) bool { return true }, Claims: map[string][]crdt.Claim{}}
	for n := byte(1); n <= 4; n++ {
		w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{n}, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}})
	}
	for slot, n := range []byte{1, 3, 4} {
		w.Claims["web"] = append(w.Claims["web"],
			crdt.Claim{Node: stmt.Key{n}, Instance: "web", Slot: slot, Generation: 1, Phase: crdt.ClaimRunning},
			crdt.Claim{Node: stmt.Key{2}, Instance: "web", Slot: slot, Generation: 1 << 52, Phase: crdt.ClaimRunning, Ready: true})
	}
	for slot, want := range []byte{2, 3, 4} {
		if h := w.slotHolders(&spec, w.Claims["web"], slot); len(h) == 0 || h[0].Node != (stmt.Key{want}) {
			t.Errorf("the holders of slot %d are %v, want node %d first", slot, h, want)
		}
	}
	// Once the claim on its lowest slot stops counting, the claim on the next one counts.
	w.Claims["web"][1].Phase = crdt.ClaimFailed
	if h := w.slotHolders(&spec, w.Claims["web"], 1); h[0].Node != (stmt.Key{2}) {
		t.Errorf("the holders of slot 1 are %v, want node 2 first", h)
	}
}
