package main

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// checking is an app that runs, and has not opened its port.
var checking = crdt.Claim{Phase: crdt.ClaimLaunching, Explicit: codes.Why{Code: codes.Checking}, Reason: "port 80 is closed"}

func TestUpNoWaitKeepsOnlyTheOrderOfDependsOn(t *testing.T) {
	h := newComposeHome(t)
	h.states.Store("shop-db", checking)
	h.states.Store("shop-web", crdt.Claim{Phase: crdt.ClaimLaunching})
	h.setServices("db: {image: app:1}", "web: {image: app:1, depends_on: [db]}")
	h.expect("up -d --no-wait", 0, "db created, web created")

	// It still stays until a node can read the secrets.
	h.setServices("db: {image: app:1}", "web: {image: app:1, secrets: [s]}")
	writeProjectFile(t, "s", "one")
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		h.expect("up -d --no-wait", 0, "db unchanged, web updated")
	}()
	web := h.service("web")
	testwait.Until(t, time.Minute, "the secret", func() bool { return len(h.daemon.View().Secrets(web.ID)) > 0 })
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: web.ID, Owner: web.Owner, Phase: crdt.ClaimLaunching}}))
	h.states.Store("shop-web", checking)
	<-ended
	if len(secretReaders(t, h.secret(web.ID, "s"), "one", 9)) != 1 {
		t.Error("the node cannot read the secret")
	}
	h.wantMessage("up --wait --no-wait", api.ExitUsage, "contradict")

	h.states.Store("shop-db", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "no disk"})
	h.setServices("db: {image: app:1, healthcheck: {test: [CMD, /app]}}", "late: {image: app:1, depends_on: {db: {condition: service_healthy}}}")
	h.wantMessage("up -d --no-wait --timeout 1m", api.ExitFailed, "not shipped, because it depends on db")
}

func TestWaitTellsTheOutcomeByItsExitCode(t *testing.T) {
	h := newComposeHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "half", Replicas: 2})
	h.addInstance(appspec.Spec{Name: "broken", Replicas: 1})
	h.addInstance(appspec.Spec{Name: "off", Replicas: 1, Phase: appspec.PhaseStopped})
	h.states.Store("broken", crdt.Claim{Phase: crdt.ClaimFailed, Reason: "no disk"})
	h.states.Store("off", crdt.Claim{Phase: crdt.ClaimStopped})
	for _, tt := range []struct {
		command string
		code    int
		says    string
	}{
		{"wait web", api.ExitOK, "web: SUCCESS, 1/1 ready"},
		{"wait web --json", api.ExitOK, `"status": "SUCCESS"`},
		{"wait half --for ready", api.ExitOK, "1/2 ready"},
		{"wait half --timeout 300ms", api.ExitTimeout, "timed out"},
		{"wait broken", api.ExitFailed, "no disk"},
		{"wait off", api.ExitFailed, "form start off"},
		{"wait off --for stopped", api.ExitOK, "off: stopped"},
		{"wait web --for stopped --timeout 300ms", api.ExitTimeout, "timed out"},
		{"wait nothing", api.ExitNotFound, "nothing"},
		{"wait web --for ever", api.ExitUsage, "--for"},
	} {
		if code, out, talk := h.form(strings.Fields("--timeout 1m " + tt.command)...); code != tt.code || !strings.Contains(out+talk, tt.says) {
			t.Errorf("%s: exit %d, %q, %q", tt.command, code, out, talk)
		}
	}
}
