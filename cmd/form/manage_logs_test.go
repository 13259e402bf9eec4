package main

import (
	"context"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// A VM's log is on its host. If the host is dead, form must not wait for it.
func TestLogsOfADeadHost(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(crdt.Spec{Name: "web", Replicas: 1})
	must(t, h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Generation: 1}}))
	h.daemon.dead = h.daemon.View().Claims(id)[0].Node
	code, _, talk := h.form("logs", "web")
	if code != api.ExitUnreachable || !strings.Contains(talk, "does not answer") || !strings.Contains(talk, "start that node again") {
		t.Errorf("%d %s", code, talk)
	}
}
