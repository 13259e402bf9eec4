package main

import (
	"context"
	"crypto/ed25519"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// onlyOperators is the label of a node that accepts the instances of one key.
var onlyOperators = map[string]string{nodelabel.Accept: nodelabel.AcceptOf(false, []stmt.Key{stmt.KeyOf(testKey(7))})}

// addNode adds another node's own record to the state.
func (h *home) addNode(node ed25519.PrivateKey, name string, addrs []string) {
	h.t.Helper()
	body, err := stmt.Marshal(map[string]any{"name": name, "addrs": addrs})
	must(h.t, err)
	raw, err := stmt.Sign(node, stmt.Statement{Kind: stmt.KindNode, Network: testNet, Epoch: 1, Seq: 1, Body: body})
	must(h.t, err)
	h.submit(raw)
}

// A ticket may lead to a node that accepts only its operator's instances. The pack then goes to
// another node.
func TestPackGoesToANodeThatAcceptsTheOwner(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	h.daemon.refuses = api.Problemf(api.ExitNotAllowed, "this node does not accept packs")
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Labels: onlyOperators}))
	id := putPack(t, kit.DefaultDir("", os.Getenv).Store(), h.owner)
	hand := func() (string, error) {
		a, c, talk := h.app()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := packs.PushFor(a.observed(ctx), c, id, appspec.Spec{Replicas: 1})
		return talk.String(), err
	}

	_, err := hand()
	text, hints, code := (&app{parsed: true}).explainError(err)
	if code != api.ExitNotAllowed || !strings.Contains(text, "no node in this network accepts") || !strings.Contains(advice.Join(hints, " ").String(), `accept = ["members"]`) {
		t.Errorf("when no node accepts the owner: exit %d, %q, %q", code, text, hints)
	}

	other := *h.daemon
	other.refuses = nil
	h.addNode(testKey(8), "annex", serveAPI(t, testKey(8), h.daemon.listenIP(), h.handlerOf(&other)))
	if talk, err := hand(); err != nil || !strings.Contains(talk, "peer annex already has the pack") {
		t.Errorf("the pack should go to the node that accepts the owner: %v, %s", err, talk)
	}
}

func TestInviteWarnsWhenNoNodeAcceptsMembers(t *testing.T) {
	h := newHome(t)
	h.daemon.invite = func(api.InviteRequest) (api.Invite, error) { return api.Invite{Ticket: "form1x"}, nil }
	for _, tc := range []struct {
		labels map[string]string
		role   string
		warns  bool
	}{
		{onlyOperators, "owner", true},
		{onlyOperators, "node", false},
		{map[string]string{nodelabel.Accept: nodelabel.AcceptOf(true, nil)}, "owner", false},
	} {
		must(t, h.daemon.SetNode(t.Context(), crdt.Node{Labels: tc.labels}))
		code, out, talk := h.form("net", "invite", "--role", tc.role)
		if code != api.ExitOK || out != "form1x\n" || strings.Contains(talk, `accept = ["members"]`) != tc.warns {
			t.Errorf("%s, %v: exit %d, %q, %q", tc.role, tc.labels, code, out, talk)
		}
	}
}
