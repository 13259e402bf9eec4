package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// A restart drops other nodes' announcements. Packs are still found after all nodes restart.
func TestPacksAreFoundAfterARestart(t *testing.T) {
	t.Parallel()
	first := newProc(t, "--accept", "any").start()
	second := newProc(t, "--join", first.ticket(), "--accept", "any").start()
	c := newClient(t, first.describe().Network.NetworkID())
	id := shipExposed(t, c, first, 2, "8080/tcp")
	waitReady(t, first, id, 2)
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
	testwait.UntilNil(t, time.Minute, "a provider of the pack is found", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if found, err := c.node.Providers(ctx, pack); len(found) == 0 {
			return fmt.Errorf("the network names none (%v)", err)
		}
		return nil
	})
}
