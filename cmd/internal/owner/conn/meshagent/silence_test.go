package meshagent

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/wg"
)

func TestSilence(t *testing.T) {
	a, b := wg.Key{1}, wg.Key{2}
	then := time.Unix(1000, 0)
	for _, c := range []struct {
		name string
		do   func(s *silenceTracker)
		at   time.Duration
		seen time.Time
		want bool
	}{
		{"nobody", func(*silenceTracker) {}, 0, time.Time{}, false},
		{"another", func(s *silenceTracker) { s.markSilent(b, 0, time.Time{}) }, 0, time.Time{}, false},
		{"just now", func(s *silenceTracker) { s.markSilent(a, 0, time.Time{}) }, 0, time.Time{}, true},
		{"as before", func(s *silenceTracker) { s.markSilent(a, 0, then) }, silenceMemory - 1, then, true},
		{"long ago", func(s *silenceTracker) { s.markSilent(a, 0, then) }, silenceMemory, then, false},
		{"again since", func(s *silenceTracker) { s.markSilent(a, 0, then); s.markSilent(a, silenceMemory, then) }, silenceMemory, then, true},
		{"a handshake", func(s *silenceTracker) { s.markSilent(a, 0, time.Time{}) }, 0, then, false},
		{"another handshake", func(s *silenceTracker) { s.markSilent(a, 0, then) }, 0, then.Add(time.Second), false},
		{"an answer", func(s *silenceTracker) { s.markSilent(a, 0, then); s.markAnswering(a) }, 0, then, false},
		{"over the limit, the oldest peer is forgotten", func(s *silenceTracker) {
			for i := range maxSilent + 1 {
				s.markSilent(wg.Key{1, byte(i), byte(i >> 8)}, time.Duration(i), then)
			}
		}, 0, then, false},
		{"over the limit, the second oldest peer is kept", func(s *silenceTracker) {
			s.markSilent(a, 1, then)
			for i := range maxSilent {
				s.markSilent(wg.Key{3, byte(i), byte(i >> 8)}, time.Duration(2*i), then)
			}
		}, 1, then, true},
	} {
		var s silenceTracker
		c.do(&s)
		if got := s.isSilent(a, c.at, c.seen); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
		if _, held := s.peers[a]; held != c.want || len(s.peers) > maxSilent {
			t.Errorf("%s: peer remembered = %v, %d peers tracked", c.name, held, len(s.peers))
		}
	}
}

// A hasty client does not wait twice for a silent peer. The mesh agent retries in the background, and
// reports the peer as reachable once it answers.
func TestSilentPeerIsNotWaitedFor(t *testing.T) {
	w := newWorld(t)
	s := &swarm{w: w, machines: map[peer.ID]*machine{}}
	socket, _ := w.agent(s, time.Hour)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	to := Target{Instance: w.id, Node: pub("one")}
	asks := func(hasty bool) error {
		patience, stop := context.WithTimeout(ctx, time.Second)
		defer stop()
		p, err := Reach(patience, socket, to, hasty)
		if err == nil {
			err = p.Close()
		}
		return err
	}
	if err := asks(true); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("hasty Reach of a peer that was never tried: %v, want a timeout", err)
	}
	err := asks(true)
	for errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil { // a slow machine may not have sent enough pings
		err = asks(true)
	}
	if !errors.Is(err, ErrSilent) {
		t.Fatalf("hasty Reach of a silent peer: %v, want ErrSilent", err)
	}
	if err := asks(false); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("patient Reach of a silent peer: %v, want a timeout", err)
	}
	host := w.machine("one", 0)
	host.serve(t, 8080, w.address("one", 0), " from one")
	s.mu.Lock()
	s.machines[peer.ID(pub("one").PeerID())] = host
	s.mu.Unlock()
	// No client asks now, so only the mesh agent's own retries can restore the peer.
	for err = asks(true); errors.Is(err, ErrSilent) && ctx.Err() == nil; err = asks(true) {
		select {
		case <-ctx.Done():
		case <-time.After(minPingInterval):
		}
	}
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	if err := echo(ctx, socket, to, 8080, "hello", " from one"); err != nil {
		t.Error(err)
	}
}
