package main

import (
	"crypto/ed25519"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

func TestARemovedSandboxIsOfferedTheLimitsThatItHad(t *testing.T) {
	h := newHome(t)
	ctx, key := t.Context(), stmt.KeyOf(testKey(5))
	h.daemon.members = []crdt.Membership{{Key: key, Returns: true}}
	c, err := client.Dial(ctx, client.Config{
		Route: swarm.Route{Socket: h.socket()}, Key: func() (ed25519.PrivateKey, error) { return h.owner, nil }, QuotasDir: t.TempDir(),
	})
	must(t, err)
	defer func() { must(t, c.Close()) }()
	var earlier fence.Fence
	expect := func(want string) {
		t.Helper()
		_, hints, _ := client.Explain(explainRemovedSandbox(ctx, c, key, mcpInitOptions{name: "sandbox", given: func(string) bool { return false }}, earlier))
		if all := advice.Join(hints, "\n").String(); !strings.Contains(all, want) {
			t.Errorf("want %q in:\n%s", want, all)
		}
	}
	expect("does not know the limits")

	_, err = admin.AdmitMember(ctx, c, key, api.AdmitRequest{Quota: api.Quota{Replicas: 1}})
	must(t, err)
	expect(key.String() + " --max-replicas 1\n")

	p, err := admin.PlanRemoval(ctx, c, api.Member{Key: key, Roles: []string{"owner"}, Quota: api.Quota{Memory: 1 << 30}})
	must(t, err)
	_, err = admin.ApplyRemoval(ctx, c, p)
	must(t, err)
	expect(key.String() + " --max-memory 1G\n")
	earlier = fence.Closed
	expect("--name sandbox-2 --max-memory 1G --egress none --isolated=true")
}

func TestTheHintForAMissingAgentsKitDoesNotNameThatKit(t *testing.T) {
	code, _, said := newHome(t).form("mcp", "--config", t.TempDir())
	if code != api.ExitNotAllowed || !strings.Contains(said, "has no kit") || !strings.HasSuffix(said, ": form mcp init\n") {
		t.Errorf("exit %d: %s", code, said)
	}
}
