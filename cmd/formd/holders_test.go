package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testwait"
)

// A node forgets the announcements of others when it restarts. After an upgrade of all
// nodes the network still names those that have a pack.
func TestPacksAreFoundAfterARestart(t *testing.T) {
	first := newProc(t, "--accept", "any").start()
	second := newProc(t, "--join", first.ticket(), "--accept", "any").start()
	self, err := first.local.Node(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c := newClient(t, stmt.NewNetworkID(self.Network.Name, self.Network.Root))
	id := ship(t, c, first, 2, "8080/tcp")
	ready(t, first, id, 2)
	instance, err := first.local.Instance(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	pack, err := cid.Decode(instance.Pack)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []*proc{first, second} {
		p.terminate()
		p.start()
	}
	c.to(first)
	c.to(second)
	testwait.UntilNil(t, time.Minute, "a provider of the pack", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if found, err := c.node.Providers(ctx, pack); len(found) == 0 {
			return fmt.Errorf("the network names none (%v)", err)
		}
		return nil
	})
}
