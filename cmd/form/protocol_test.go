package main

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestDoctorNamesTheOwnersOlderNodes(t *testing.T) {
	h := newHome(t)
	labels := map[string]string{nodelabel.Features: nodelabel.OwnFeatures}
	h.addNodeRecord(testKey(2), crdt.Node{Name: "stranger", Version: "bac285a6", Labels: labels})
	if _, out, _ := h.form("doctor"); strings.Contains(out, "versions") {
		t.Errorf("a stranger's node is reported:\n%s", out)
	}
	operators, err := stmt.SignOperators(testKey(3), testNet, []stmt.Key{stmt.KeyOf(h.owner)})
	must(t, err)
	h.addNodeRecord(testKey(3), crdt.Node{Name: "berlin", Version: "bac285a6", Labels: labels, Operators: operators})
	h.wantOutput("doctor", "warn versions new releases need a newer formd on berlin (version bac285a6) fix:", "form node upgrade")
}

func TestOnlyTheWayToAnUpgradeWorksThroughANodeBelowTheFloor(t *testing.T) {
	h := newHome(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Name: "berlin", Version: "0381f0be"}))
	socket := filepath.Join(h.dir, "old")
	l, err := net.Listen("unix", socket)
	must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/node" {
			h.daemon.handler.ServeHTTP(w, r)
			return
		}
		self := h.daemon.Self(api.Caller{})
		self.Node.Version = "0381f0be"
		_ = json.NewEncoder(w).Encode(self) // form reports a broken answer
	})}
	go func() { _ = server.Serve(l) }() // ends with Close
	t.Cleanup(func() { must(t, server.Close()) })
	t.Setenv("FORM_API", "unix://"+socket)

	const refusal = "node berlin (version 0381f0be) is too old"
	for command, isRefused := range map[string]bool{"ls": true, "doctor": true, "node ls": false, "node upgrade": false, "node forget -y paris": false} {
		code, out, talk := h.form(strings.Fields(command)...)
		said := out + talk
		if strings.Contains(said, refusal) != isRefused || isRefused && (code != api.ExitFailed || !strings.Contains(said, "form node upgrade")) {
			t.Errorf("form %s: exit %d\n%s", command, code, said)
		}
	}
	h.wantOutput("node ls", "berlin", "0381f0be")
}
