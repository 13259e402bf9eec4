package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/testwait"
)

// TestClosedPorts: five clients of one owner ask for a closed port a thousand times.
// Each is told why and what to do, and the node serves on.
func TestClosedPorts(t *testing.T) {
	p := newProc(t, "--accept", "any").start()
	ctx := t.Context()
	self, err := p.local.Node(ctx)
	if err != nil {
		t.Fatal(err)
	}
	network := stmt.NewNetworkID(self.Network.Name, self.Network.Root)
	first := newClient(t, network)
	target, pack := first.to(p), first.pack("")
	author, err := crdt.NewAuthor(first.owner, network, nil)
	if err != nil {
		t.Fatal(err)
	}
	id, raws, err := author.Create(crdt.Spec{
		Name: "web", Pack: pack.String(), Replicas: 1, Phase: crdt.PhaseRunning, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := target.FetchPack(ctx, pack.String(), api.FetchRequest{}, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := target.Submit(ctx, raws); err != nil {
		t.Fatal(err)
	}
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
					_, err := c.get(p, id, 0, fogvm.FakeClosedPort)
					var told *api.Problem
					if !errors.As(err, &told) || told.Exit != api.ExitUnreachable ||
						!strings.Contains(told.Detail, "port 9 of web/0 refused the connection") || !strings.Contains(told.Detail, "listens on 0.0.0.0:9") {
						t.Errorf("a client was told: %v", err)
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

// TestFaultInAHandler: whoever asked gets a Problem.
func TestFaultInAHandler(t *testing.T) {
	s := httpServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("broken") }),
		func(context.Context) api.Caller { return api.Caller{} }, slog.New(slog.DiscardHandler))
	w := httptest.NewRecorder()
	s.Handler.ServeHTTP(w, httptest.NewRequest("GET", "/v1/status", nil))
	if w.Code != http.StatusInternalServerError || !strings.Contains(w.Body.String(), "fault in the program") || strings.Contains(w.Body.String(), "broken") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}
