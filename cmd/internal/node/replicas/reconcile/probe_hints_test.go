package reconcile

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/stmt"
)

// bus is a Gossip that keeps what is published.
type bus struct {
	mu       sync.Mutex
	messages [][]byte
}

func (b *bus) Publish(_ context.Context, topic string, msg []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if topic != TopicHint {
		return fmt.Errorf("topic %s", topic)
	}
	b.messages = append(b.messages, msg)
	return nil
}

func (b *bus) Subscribe(context.Context, string, func(context.Context, peer.ID, []byte) bool) error {
	return nil
}

// closedView is a network in which these are admitted as nodes, and have published
// registers in boot epoch 5.
func closedView(t *testing.T, nodes ...byte) *crdt.View {
	t.Helper()
	root := keyOf(100)
	id := stmt.NewNetworkID("closed", stmt.KeyOf(root))
	s := crdt.NewState(id, stmt.KeyOf(root), crdt.NewModel())
	apply := func(raw []byte, err error) {
		if err == nil {
			_, err = s.Apply(raw, time.Time{})
		}
		must(t, err)
	}
	for i, n := range nodes {
		apply(stmt.SignMember(root, id, stmt.MemberBody{Key: stmt.KeyOf(keyOf(n)), Role: stmt.RoleNode}, nil, 1, uint64(i+1)))
		body, err := stmt.Marshal(map[string]int{"cpus": 1})
		must(t, err)
		apply(stmt.Sign(keyOf(n), stmt.Statement{Kind: stmt.KindNode, Network: id, Epoch: 5, Seq: 1, Body: body}))
	}
	return s.View()
}

// A hint is accepted and forwarded once, and only if its author and its subject are nodes.
func TestHintsAreValidated(t *testing.T) {
	v := closedView(t, 1, 2, 3)
	now := time.Hour
	var heard []live.Heard
	h := newHints(keyOf(1), &bus{}, func() *crdt.View { return v }, func() time.Duration { return now }, func(e live.Heard) { heard = append(heard, e) })
	sign := func(by byte, net stmt.NetworkID, b stmt.HintBody, epoch, seq uint64) []byte {
		raw, err := stmt.SignHint(keyOf(by), net, b, epoch, seq)
		must(t, err)
		return raw
	}
	k := func(n byte) stmt.Key { return stmt.KeyOf(keyOf(n)) }
	suspect := func(n byte) stmt.HintBody { return stmt.HintBody{Peer: k(n), Epoch: 5} }
	good := sign(2, v.Network(), suspect(3), 5, 1)
	forged := slices.Clone(good)
	forged[len(forged)-1] ^= 1
	for _, tc := range []struct {
		name string
		from byte
		raw  []byte
		ok   bool
	}{
		{"junk", 3, []byte("junk"), false},
		{"forged", 3, forged, false},
		{"forwarded by a non-member", 9, good, false},
		{"a suspicion", 3, good, true},
		{"a duplicate", 2, good, false},
		{"signed by a non-member", 2, sign(9, v.Network(), suspect(3), 5, 1), false},
		{"about a non-member", 2, sign(2, v.Network(), suspect(9), 5, 2), false},
		{"from another network", 2, sign(2, stmt.NewNetworkID("x", stmt.Key{}), suspect(3), 5, 2), false},
		{"from an earlier boot", 2, sign(2, v.Network(), suspect(3), 4, 9), false},
		{"out of order", 2, sign(2, v.Network(), suspect(3), 5, 7), true},
		{"out of order, the earlier hint", 3, sign(2, v.Network(), suspect(3), 5, 6), true},
		{"a replay of the earlier hint", 3, sign(2, v.Network(), suspect(3), 5, 6), false},
		{"from a boot not seen yet", 2, sign(2, v.Network(), suspect(1), 6, 1), true},
		{"a contradiction", 2, sign(3, v.Network(), stmt.HintBody{Peer: k(3), Alive: true, Epoch: 5, Count: 1}, 5, 1), true},
	} {
		before := len(heard)
		if got := h.validateHint(context.Background(), PeerOf(k(tc.from)), tc.raw); got != tc.ok {
			t.Errorf("%s: passed on: %v", tc.name, got)
		}
		if n := len(heard) - before; (n == 1) != tc.ok {
			t.Errorf("%s: heard %d times", tc.name, n)
		}
	}
	if e := heard[0]; e.From != k(2) || e.Peer != k(3) || e.Alive || e.Incarnation != (live.Incarnation{Epoch: 5}) {
		t.Errorf("heard %+v", e)
	}
}

// Hints from one author, and hints about one node, are limited to their rates.
func TestHintsAreBounded(t *testing.T) {
	v := closedView(t, 1, 2, 3, 4, 5)
	now := time.Hour
	n := 0
	h := newHints(keyOf(1), &bus{}, func() *crdt.View { return v }, func() time.Duration { return now }, func(live.Heard) { n++ })
	send := func(by, about byte, seq int) {
		raw, err := stmt.SignHint(keyOf(by), v.Network(), stmt.HintBody{Peer: stmt.KeyOf(keyOf(about)), Epoch: 5}, 5, uint64(seq))
		must(t, err)
		h.validateHint(context.Background(), PeerOf(stmt.KeyOf(keyOf(by))), raw)
	}
	for i := range 200 {
		send(2, byte(3+i%3), i+1)
	}
	if n != hintAuthorBurst {
		t.Errorf("a burst of %d hints from one author was accepted, want %d", n, hintAuthorBurst)
	}
	now += 10 * time.Minute
	n = 0
	for i := range 200 {
		send(byte(2+i%3), 5, 1000+i)
	}
	if n != hintSubjectBurst {
		t.Errorf("a burst of %d hints about one node was accepted, want %d", n, hintSubjectBurst)
	}
	now += 10 * time.Minute
	n = 0
	for i := range 3000 { // junk counts against the limit before it is parsed
		h.validateHint(context.Background(), PeerOf(stmt.KeyOf(keyOf(2))), []byte{byte(i)})
	}
	send(2, 3, 5000)
	if n != 0 {
		t.Error("a hint from a flooding neighbour was accepted")
	}
}

// replayWindow agrees with a model that remembers the last 64 numbers of the highest epoch.
func TestReplayWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type at struct{ epoch, seq uint64 }
		var s replayWindow
		all := map[at]bool{}
		var top at
		for range rapid.IntRange(1, 60).Draw(t, "hints") {
			a := at{rapid.Uint64Range(1, 3).Draw(t, "epoch"), rapid.Uint64Range(1, 150).Draw(t, "seq")}
			want := !all[a] && (a.epoch > top.epoch || a.epoch == top.epoch && a.seq+64 > top.seq)
			if got := s.isNew(a.epoch, a.seq); got != want {
				t.Fatalf("%v after %v: news: %v", a, top, got)
			}
			if !want {
				continue
			}
			s.markSeen(a.epoch, a.seq)
			all[a] = true
			if a.epoch > top.epoch || a.epoch == top.epoch && a.seq > top.seq {
				top = a
			}
		}
	})
}

// A suspected node announces at once that it is alive, in a higher incarnation, and the node that
// suspected it receives that.
func TestSuspectedNodeContradicts(t *testing.T) {
	v := closedView(t, 1, 2)
	view := func() *crdt.View { return v }
	end := newHub().join(stmt.KeyOf(keyOf(1)))
	b := &bus{}
	p := NewProber(ProberConfig{Self: stmt.KeyOf(keyOf(1)), Key: keyOf(1), Streams: end, View: view, Gossip: b})
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var probes sync.WaitGroup
	p.handleEvent(ctx, &probes, time.Hour, live.Tick{}) // loads the peer list
	raw, err := stmt.SignHint(keyOf(2), v.Network(), stmt.HintBody{Peer: stmt.KeyOf(keyOf(1)), Epoch: 5}, 5, 1)
	must(t, err)
	if !p.hints.validateHint(ctx, PeerOf(stmt.KeyOf(keyOf(2))), raw) {
		t.Fatal("the hint that suspects the node was refused")
	}
	p.handleEvent(ctx, &probes, time.Hour, <-p.events)
	probes.Wait()
	if len(b.messages) != 1 {
		t.Fatalf("the suspected node published %d hints, want 1", len(b.messages))
	}
	var heard []live.Heard
	other := newHints(keyOf(2), &bus{}, view, func() time.Duration { return time.Hour }, func(e live.Heard) { heard = append(heard, e) })
	if !other.validateHint(ctx, PeerOf(stmt.KeyOf(keyOf(1))), b.messages[0]) || len(heard) != 1 {
		t.Fatal("the node's hint that it is alive was refused or not delivered")
	}
	if e := heard[0]; !e.Alive || e.From != e.Peer || e.Incarnation != (live.Incarnation{Epoch: 5, Count: 1}) {
		t.Errorf("the delivered hint is %+v", e)
	}
}
