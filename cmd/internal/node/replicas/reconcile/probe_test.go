package reconcile

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/stmt"
)

// The prober confirms a silent node dead, and reaches a node behind a cut link through a helper.
func TestProber(t *testing.T) {
	h, l := newHub(), newLibrary()
	var ms []*machine
	for n := range byte(3) {
		ms = append(ms, newMachine(t, h, l, n+1))
	}
	state := func(of, from *machine, want string) {
		t.Helper()
		within(t, 20*time.Second, fmt.Sprintf("machine %d is %s for machine %d", of.n, want, from.n), func() error {
			if got := from.prober.Live(of.key); got != want {
				return fmt.Errorf("it is %s", got)
			}
			return nil
		})
	}
	state(ms[1], ms[0], "alive")
	state(ms[2], ms[0], "alive")
	ms[2].end.setCut(true)
	state(ms[2], ms[0], "dead")
	state(ms[1], ms[0], "alive")
	ms[2].end.setCut(false)
	state(ms[2], ms[0], "alive")
	if len(ms[0].prober.Dead()) != 0 {
		t.Errorf("dead: %v", ms[0].prober.Dead())
	}
}

// Contacts between ticks, in any rhythm, do not keep the prober from updating its peer list.
func TestProberLearnsPeersBetweenContacts(t *testing.T) {
	t.Parallel()
	m := newMachine(t, newHub(), newLibrary(), 1)
	within(t, 20*time.Second, "the node record appears in the view", func() error {
		if n := len(m.state.View().Nodes()); n != 1 {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	for rhythm := range 16 { // contacts after the first tick, and after each other one
		first, others := rhythm/4, rhythm%4
		view := crdt.NewState(network, stmt.Key{}, crdt.NewModel()).View() // empty at the first tick
		p := NewProber(ProberConfig{Self: stmt.KeyOf(keyOf(2)), Streams: m.end, View: func() *crdt.View { return view }})
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // no probe leaves
		var probes sync.WaitGroup
		for tick := range peersEvery + 1 {
			now := time.Duration(tick+1) * probeTick
			p.handleEvent(ctx, &probes, now, live.Tick{})
			view = m.state.View()
			contacts := others
			if tick == 0 {
				contacts = first
			}
			for range contacts {
				p.handleEvent(ctx, &probes, now, live.Contact{Key: m.key})
			}
		}
		probes.Wait()
		if got := p.Live(m.key); got != "alive" {
			t.Errorf("with %d and then %d contacts between ticks the peer is %s, want alive", first, others, got)
		}
	}
}
