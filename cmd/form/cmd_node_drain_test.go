package main

import (
	"context"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// node drain reports the remaining replicas, and waits for them. It does not wait for
// stopped or failed ones.
func TestDrain(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 3})
	claim := func(slot int, phase crdt.ClaimPhase, reason string) crdt.Claim {
		return crdt.Claim{Instance: id, Owner: stmt.KeyOf(h.owner), Slot: slot, Phase: phase, Reason: reason, Generation: 1}
	}
	set := func(claims ...crdt.Claim) {
		t.Helper()
		must(t, h.daemon.SetClaims(context.Background(), claims))
	}
	run := func(wantCode int, wantOut, wantErr string, args ...string) {
		t.Helper()
		code, out, talk := h.form(append([]string{"node"}, args...)...)
		if code != wantCode || strings.TrimSpace(out) != wantOut || !strings.Contains(talk, wantErr) {
			t.Errorf("form node %v: %d %q %q, want %d %q …%q…", args, code, out, talk, wantCode, wantOut, wantErr)
		}
	}
	set(claim(0, crdt.ClaimRunning, "no room elsewhere"), claim(1, crdt.ClaimStopped, ""), claim(2, crdt.ClaimFailed, ""))
	run(api.ExitOK, "draining", "", "drain")
	for _, text := range []string{"web/0 is running: no room elsewhere", "1 replica left, and no other node accepts replicas: all are draining or down"} {
		if out, _ := h.wantTimeout("node drain --wait", text); out != "" {
			t.Errorf("a drain that times out prints %q", out)
		}
	}
	code, out, _ := h.form("node", "drain", "--json")
	if want := `"left": 1`; code != 0 || !strings.Contains(out, want) || !strings.Contains(out, `"draining": true`) {
		t.Errorf("--json: %d %s", code, out)
	}
	h.daemon.onDrain = func(ctx context.Context, on bool) error {
		if !on {
			return nil
		}
		return h.daemon.SetClaims(ctx, []crdt.Claim{claim(1, crdt.ClaimStopped, "")})
	}
	run(api.ExitOK, "drained", "", "drain", "--wait")
	run(api.ExitOK, "not draining", "", "undrain")
	run(api.ExitUsage, "", "unknown flag", "undrain", "--wait")
}

// Replicas with volumes never move, so waiting for them would never end.
func TestDrainLeavesVolumes(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}})
	must(t, h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Generation: 1}}))
	if code, _, talk := h.form("node", "drain", "--wait"); code != api.ExitFailed || !strings.Contains(talk, "with data cannot move: db/0") {
		t.Errorf("%d %s", code, talk)
	}
	if err := h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimStopped, Generation: 1}}); err != nil {
		t.Fatal(err) // a stopped database loses its volumes too
	}
	if _, _, talk := h.form("node", "forget", "--force", stmt.KeyOf(testKey(9)).String()); !strings.Contains(talk, "the data of db/0 exists only on ") {
		t.Errorf("forget: %s", talk)
	}
}
