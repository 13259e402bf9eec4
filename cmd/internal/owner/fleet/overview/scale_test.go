package overview_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// follow returns the pictures that Follow delivers until the test ends.
func follow(t *testing.T, c *client.Client) <-chan overview.Swarm {
	ctx, cancel := context.WithCancel(t.Context())
	pictures, ended := make(chan overview.Swarm, 100), make(chan error, 1)
	go func() {
		ended <- overview.Follow(ctx, c, func(s overview.Swarm) error {
			pictures <- s
			return nil
		})
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("Follow has ended with %v", err)
		}
	})
	return pictures
}

// next fails before Follow would read the swarm again without an event.
func next(t *testing.T, pictures <-chan overview.Swarm) overview.Swarm {
	t.Helper()
	select {
	case s := <-pictures:
		return s
	case <-time.After(25 * time.Second):
		t.Fatal("Follow has not delivered the change")
		return overview.Swarm{}
	}
}

// The test prints the times, and checks the amount of work, which does not depend on the machine.
func TestThousandNodesAndApps(t *testing.T) {
	testtier.NeedSlow(t)
	const size = 1000
	swarm := overviewtest.New(t, size, size)
	for _, caller := range []struct {
		name string
		cfg  client.Config
		apps int
	}{{"the operator", swarm.Config(), size}, {"an owner", swarm.OwnerConfig(), crdt.MaxInstances}} {
		c, began := swarm.Dial(caller.cfg), time.Now()
		s, err := overview.Read(t.Context(), c)
		must(t, err)
		took := time.Since(began)
		text, err := json.Marshal(s)
		must(t, err)
		t.Logf("the first Read of %s: %v, %d KB of JSON", caller.name, took.Round(time.Millisecond), len(text)>>10)
		if len(s.Nodes) != size || len(s.Apps) != caller.apps || len(s.Attention) != 0 || s.Apps[0].Ready != 1 || len(s.Apps[0].URLs) == 0 {
			t.Fatalf("%s sees %d nodes, %d apps such as %+v, and %d concerns", caller.name, len(s.Nodes), len(s.Apps), s.Apps[0], len(s.Attention))
		}
	}

	c, began := swarm.Dial(swarm.Config()), time.Now()
	outcome, err := overview.WhatIf(t.Context(), c, overviewtest.NodeName(swarm.NodeOf(0)))
	must(t, err)
	t.Logf("WhatIf takes %v: %s", time.Since(began).Round(time.Millisecond), outcome.Summary)
	if len(outcome.Replicas) == 0 || outcome.Replicas[0].To.IsZero() {
		t.Errorf("the forecast is %+v", outcome)
	}

	nodes, err := c.API().Nodes(t.Context()) // as form node ls does
	must(t, err)
	if len(nodes) != size || len(nodes[size-1].Addrs) == 0 {
		t.Errorf("the whole list has %d nodes", len(nodes))
	}

	pictures := follow(t, c)
	victim := swarm.NodeOf(9)
	idle := slices.IndexFunc(next(t, pictures).Nodes[1:], func(n overview.Node) bool { return n.Replicas == 0 }) + 1
	for _, step := range []struct {
		name   string
		change func()
		shows  func(overview.Swarm) bool
	}{
		{"a crash", func() { swarm.CrashApp(7, "it exited with code 1") }, func(s overview.Swarm) bool { return s.Apps[7].Status == "FAILURE" }},
		{"a scale", func() { swarm.ChangeApp(8, func(s *appspec.Spec) { s.Replicas = 2 }) }, func(s overview.Swarm) bool { return s.Apps[8].Wanted == 2 }},
		{"a drain of an idle node", func() { swarm.ChangeNode(idle, func(n *crdt.Node) { n.Draining = true }) }, func(s overview.Swarm) bool { return s.Nodes[idle].Draining }},
		{"the death of an idle node", func() { swarm.KillNode(idle) }, func(s overview.Swarm) bool { return s.Nodes[idle].Live == "dead" }},
		{"the death of a busy node", func() { swarm.KillNode(victim) }, func(s overview.Swarm) bool { return s.Apps[9].Status == "PENDING" && s.Nodes[victim].Live == "dead" }},
		{"the death of 200 nodes", func() {
			for n := range 200 {
				swarm.KillNode(size - 1 - n)
			}
		}, func(s overview.Swarm) bool { return s.Nodes[size-200].Live == "dead" }},
	} {
		began := time.Now()
		step.change()
		for !step.shows(next(t, pictures)) {
		}
		t.Logf("%s arrives after %v", step.name, time.Since(began).Round(time.Millisecond))
	}

	swarm.ChangeApp(10, func(s *appspec.Spec) { s.Replicas = 3 })
	for next(t, pictures).Apps[10].Wanted != 3 { // this picture has all earlier changes too
	}
	before, began := swarm.Statuses(), time.Now()
	select {
	case <-pictures:
		t.Error("Follow has delivered a picture, although nothing has changed")
	case <-time.After(3 * time.Second):
	}
	rounds := float64(swarm.Statuses()-before) / size
	t.Logf("while idle for 3 s, the node has computed all statuses %.1f times", rounds)
	if limit := 3 + time.Since(began).Seconds(); rounds > limit { // the last change may still cause some
		t.Errorf("that is more than %.0f times", limit)
	}
}

func BenchmarkRead(b *testing.B) {
	swarm := overviewtest.New(b, 1000, 1000)
	for name, cfg := range map[string]client.Config{"operator": swarm.Config(), "owner": swarm.OwnerConfig()} {
		b.Run(name, func(b *testing.B) {
			c := swarm.Dial(cfg)
			for b.Loop() {
				_, err := overview.Read(b.Context(), c)
				must(b, err)
			}
		})
	}
}

// BenchmarkReadInAnOutage has 200 dead nodes, whose replicas wait for others.
func BenchmarkReadInAnOutage(b *testing.B) {
	swarm := overviewtest.New(b, 1000, 1000)
	for n := range 200 {
		swarm.KillNode(n + 1)
	}
	c := swarm.Dial(swarm.Config())
	for b.Loop() {
		_, err := overview.Read(b.Context(), c)
		must(b, err)
	}
}
