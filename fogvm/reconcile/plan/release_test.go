package plan

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// A VM that a release replaces takes time to stop: its volumes are copied, and its programs save
// their state. Its mesh peers must keep it until then, or the release would cut its connections at
// once.
func TestReleaseKeepsOldVMOnTheMesh(t *testing.T) {
	w, s := world3()
	s.Replicas = 1
	was := VMStatus{Incarnation: Incarnation(s, s.Pack), Restart: RestartToken(s), Phase: VMRunning, Ready: true, Booted: true,
		StartedAt: 10, ReadyAt: 12, MeshKey: "old", SSHHostKey: "host-old"}
	w.Claims["web"] = []crdt.Claim{claimOf(1, 0, crdt.ClaimRunning, true)}
	s.Pack, s.Generation = "p2", s.Generation+1
	in := Input{Self: stmt.Key{1}, World: w, Packs: map[string]PackStatus{"p1": {State: Complete}, "p2": {State: Complete}}}
	stops, stopped, failed := was, was, was
	stops.Phase, stops.Ready = VMStopping, false
	stopped.Phase, failed.Phase = VMStopped, VMFailed
	boots := VMStatus{Incarnation: Incarnation(s, s.Pack), Restart: RestartToken(s), Phase: VMLaunching, StartedAt: 90}
	serves := boots
	serves.Phase, serves.Ready, serves.Booted, serves.MeshKey = VMRunning, true, true, "new"
	for _, tc := range []struct {
		name  string
		vm    VMStatus
		key   string
		ready bool
	}{
		{"the old machine still runs", was, "old", false},
		{"it shuts down", stops, "old", false},
		{"it has stopped", stopped, "", false},
		{"it has failed", failed, "", false},
		{"the new one boots", boots, "", false},
		{"the new one serves", serves, "new", true},
	} {
		in.VMs = map[string]VMStatus{"web-0": tc.vm}
		out := Plan(in)
		if len(out.Claims) != 1 || len(out.VMs) != 1 || out.VMs[0].Pack != "p2" || !out.VMs[0].Run {
			t.Fatalf("%s: claims %+v, VMs %+v", tc.name, out.Claims, out.VMs)
		}
		if c := out.Claims[0]; c.MeshKey != tc.key || c.Ready != tc.ready {
			t.Errorf("%s: its claim has the mesh key %q, ready %v; want %q, %v", tc.name, c.MeshKey, c.Ready, tc.key, tc.ready)
		}
	}
}
