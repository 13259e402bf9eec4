package main

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A thousand requests for a closed port each get a reason and a fix, and the node keeps serving.
func TestClosedPorts(t *testing.T) {
	t.Parallel()
	p := newProc(t, "--accept", "any").start()
	ctx := t.Context()
	network := p.describe().Network.NetworkID()
	first := newClient(t, network)
	id := shipExposed(t, first, p, 1)
	testwait.UntilNil(t, time.Minute, "a replica", func() error {
		if i, err := p.local.Instance(ctx, id); err != nil || i.Status != api.StatusSuccess {
			return fmt.Errorf("%s (%s), %v", i.Status, i.Reason, err)
		}
		return nil
	})

	const clients, each, atOnce = 5, 200, 5
	var all sync.WaitGroup
	for i := range clients {
		c := first
		if i > 0 {
			c = newClient(t, network)
			c.owner = first.owner
			c.to(p)
		}
		for range atOnce {
			all.Go(func() {
				for range each / atOnce {
					_, err := c.get(p, id, 0, vmhost.FakeClosedPort)
					var told *api.Problem
					if !errors.As(err, &told) || told.Exit != api.ExitUnreachable ||
						!strings.Contains(told.Detail, "port 9 of web/0 refused the connection") || !strings.Contains(told.Detail, "listens on 0.0.0.0:9") {
						t.Errorf("a client got %v, want an error that explains the closed port", err)
						return
					}
				}
			})
		}
	}
	all.Wait()
	if got, err := first.get(p, id, 0, 8080); err != nil || !strings.Contains(got, "hello") {
		t.Errorf("after that: %q, %v", got, err)
	}
	for name, n := range p.metrics() {
		if strings.HasPrefix(name, "formd_panics_total") {
			t.Errorf("%s %v", name, n)
		}
	}
}
