package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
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
	id, inc, token := appspec.VMID("web", 0), appspec.Incarnation(&spec, "p2"), spec.RestartToken()
	const why = "waits for its secrets: run form secret sync web"
	for _, tc := range []struct {
		name    string
		secrets string
		vm      plan.VMStatus // none without a phase
		want    string        // run, keep (as it is), halt (not started, kept) or none
		phase   crdt.ClaimPhase
		reason  string
		ready   bool
	}{
		{"secrets known, no VM yet", "", plan.VMStatus{}, "run", crdt.ClaimLaunching, "", false},
		{"nothing here", why, plan.VMStatus{}, "none", crdt.ClaimClaimed, why, false},
		{"the VM runs as specified", why, plan.VMStatus{Incarnation: inc, Restart: token, Phase: plan.VMRunning, Ready: true}, "run", crdt.ClaimRunning, why, true},
		{"the VM is unhealthy", why, plan.VMStatus{Incarnation: inc, Restart: token, Phase: plan.VMUnhealthy, Reason: "ill"}, "run", crdt.ClaimUnhealthy, "ill", false},
		{"the VM needs a restart", why, plan.VMStatus{Incarnation: inc, Restart: token + 1, Phase: plan.VMRunning, Ready: true}, "keep", crdt.ClaimRunning, why, true},
		{"the VM needs replacing", why, plan.VMStatus{Incarnation: "old", Restart: token, Phase: plan.VMRunning, Ready: true}, "keep", crdt.ClaimRunning, why, true},
		{"secrets known, the VM needs replacing", "", plan.VMStatus{Incarnation: "old", Restart: token, Phase: plan.VMRunning, Ready: true}, "run", crdt.ClaimLaunching, "", false},
		{"the VM was stopped", why, plan.VMStatus{Incarnation: inc, Restart: token, Phase: plan.VMStopped}, "halt", crdt.ClaimClaimed, why, false},
	} {
		in := plan.Input{
			Now: time.Hour, Self: self, Packs: map[string]plan.PackStatus{"p2": {State: plan.Complete}}, VMs: map[string]plan.VMStatus{},
			World: world.World{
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
		out := plan.Plan(in)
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

// A node that claims every slot of an instance, with the highest generations, holds only one.
func TestNodeKeepsOneSlotOfAnInstance(t *testing.T) {
	spec := appspec.Spec{ID: "web", Name: "web", Replicas: 3, Phase: appspec.PhaseRunning, VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30}
	w := world.World{MayRun: func(*appspec.Spec, stmt.Key) bool { return true }, Claims: map[string][]crdt.Claim{}}
	for n := byte(1); n <= 4; n++ {
		w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{n}, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}})
	}
	for slot, n := range []byte{1, 3, 4} {
		w.Claims["web"] = append(w.Claims["web"],
			crdt.Claim{Node: stmt.Key{n}, Instance: "web", Slot: slot, Generation: 1, Phase: crdt.ClaimRunning},
			crdt.Claim{Node: stmt.Key{2}, Instance: "web", Slot: slot, Generation: 1 << 52, Phase: crdt.ClaimRunning, Ready: true})
	}
	for slot, want := range []byte{2, 3, 4} {
		if h := w.SlotHolders(&spec, w.Claims["web"], slot); len(h) == 0 || h[0].Node != (stmt.Key{want}) {
			t.Errorf("the holders of slot %d are %v, want node %d first", slot, h, want)
		}
	}
	// Once the claim on its lowest slot stops counting, the claim on the next one counts.
	w.Claims["web"][1].Phase = crdt.ClaimFailed
	if h := w.SlotHolders(&spec, w.Claims["web"], 1); h[0].Node != (stmt.Key{2}) {
		t.Errorf("the holders of slot 1 are %v, want node 2 first", h)
	}
}
