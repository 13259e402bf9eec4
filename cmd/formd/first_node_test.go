package main

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// On a new network, an owner's session on the unix socket is enough to ship packs.
func TestSocketAcceptsPacksOfItsOwner(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	ctx := t.Context()
	c := newClient(t, p.describe().Network.NetworkID())
	owner, device := stmt.KeyOf(c.owner), nodetest.NewKey(t)
	present := func(s stmt.SessionBody) error {
		t.Helper()
		key := c.owner
		if !s.Owner.IsZero() {
			key = device
		}
		s.Expires = time.Now().Add(time.Minute).Unix()
		raw, err := stmt.SignSession(key, c.net, s)
		if err != nil {
			t.Fatal(err)
		}
		_, err = p.local.Submit(ctx, [][]byte{raw})
		return err
	}
	for name, s := range map[string]stmt.SessionBody{
		"for another node":             {Client: owner, Server: owner},
		"for another connection":       {Client: stmt.KeyOf(c.key), Server: p.key},
		"of a device for its owner":    {Client: stmt.KeyOf(device), Server: p.key, Owner: owner},
		"with no client and no server": {},
	} {
		if err := present(s); api.ExitCode(err) != api.ExitNotAllowed {
			t.Errorf("a session %s: %v", name, err)
		}
	}
	if err := present(stmt.SessionBody{Client: owner, Server: p.key}); err != nil {
		t.Fatal(err)
	}
	pack := c.pack("")
	if err := c.to(p).FetchPack(ctx, pack.String(), api.FetchRequest{From: []string{c.node.ID().String()}}, nil); err != nil {
		t.Fatalf("the node did not fetch the owner's pack: %v", err)
	}
	if _, err := p.local.Pack(ctx, pack.String()); err != nil {
		t.Error(err)
	}
}
