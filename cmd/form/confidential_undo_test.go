package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
)

// shipPassword returns the command that ships db with a new value of PASSWORD.
func (h *teeHome) shipPassword(value string) string {
	file := filepath.Join(h.dir, value)
	must(h.t, os.WriteFile(file, []byte(value), 0o600))
	return "ship " + h.pack + " --allow-simulated --on any --secret-env PASSWORD=" + file
}

func (h *teeHome) wantFormerSecrets(id string, n int) {
	h.t.Helper()
	if kept, named := h.daemon.View().FormerSecrets(id), h.spec(id).Fallback.Secrets; len(kept) != n || len(named) != n {
		h.t.Fatalf("%d former secrets are kept and %d are named, want %d", len(kept), len(named), n)
	}
}

func TestAnUndoneConfidentialReleaseGetsItsFormerSecrets(t *testing.T) {
	h := newTEEHome(t)
	id := h.expect(0, h.shipPassword("tulip"))
	must(t, h.change(func() { h.undoes = true }))
	h.expect(0, h.shipPassword("orchid"))
	h.wantFormerSecrets(id, 1)
	h.forget("*-replaced-secrets") // as on another machine
	h.expect(0, "clone db twin --volumes-only")
	for _, line := range []string{"manage exec db -- x", "run db -- x", "manage exec twin -- x"} {
		h.omit(0, line, "orchid", "tulip")
	}
	h.omit(0, "secret ls db", crdt.FormerSecretName(0), "PASSWORD")
	h.expect(api.ExitUsage, "secret set db "+crdt.FormerSecretName(0), "reserved")

	h.expect(0, "manage rollback db")
	h.wantFormerSecrets(id, 0)
	h.omit(0, "manage exec db -- x", "orchid", "tulip")
	if h.spec(id).Restart > 0 {
		t.Error("the rollback has restarted the release that served")
	}

	h.expect(0, h.shipPassword("orchid"))
	h.expect(0, "secret set db PASSWORD")
	h.wantFormerSecrets(id, 0)
	h.expect(0, "manage exec db -- x", hunter)
}

func TestAHostCannotBringBackTheSecretsBeforeAReadyRelease(t *testing.T) {
	h := newTEEHome(t)
	id := h.expect(0, h.shipPassword("tulip"))
	h.expect(0, h.shipPassword("orchid"))
	h.wantFormerSecrets(id, 0)

	must(t, h.change(func() { h.slowAfter = h.spec(id).Generation }))
	h.expect(0, h.shipPassword("lily")+" --hold 1ms", "with the former secrets", "form secret sync db")
	h.wantFormerSecrets(id, 1)
	must(t, h.change(func() { h.slowAfter = 0 }))
	h.expect(0, "secret sync db")
	h.wantFormerSecrets(id, 0)
	must(t, h.change(func() { h.undoes = true }))
	h.expect(0, "secret sync db")
	h.omit(0, "manage exec db -- x", "orchid", "lily")
}
