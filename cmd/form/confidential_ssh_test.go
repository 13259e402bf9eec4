package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestAHostCannotSwapTheSSHKeyOfAConfidentialGuest(t *testing.T) {
	h := newTEEHome(t)
	id, hosts := h.ship(), guestwire.NewHostKeySeed().Public()
	h.lie(map[string]any{"/instances": []api.Instance{{ID: id, Name: "db", Owner: stmt.KeyOf(h.owner), Replicas: []api.Replica{
		{Node: stmt.KeyOf(testKey(9)), Phase: "running", Ready: true, SSHHostKey: &hosts},
	}}}})
	want := "db " + guestwire.HostKeySeed(instancekey.Derive(h.owner, id).HostKeySeed(0)).Public()
	if got := h.expect(0, "ssh-config db --host-keys-as db"); got != strings.TrimSpace(want) {
		t.Errorf("ssh would trust %q, want %q", got, want)
	}
}
