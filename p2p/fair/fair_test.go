package fair

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
)

func TestPlacesAreShared(t *testing.T) {
	const maxStreams, maxPeerStreams = 64, 8
	l := New(maxStreams, maxPeerStreams)
	dropped := make(chan peer.ID, maxStreams)
	enter := func(p peer.ID) *Place { return l.Acquire(p, func() { dropped <- p }) }
	var places []*Place
	for i := range maxPeerStreams {
		if places = append(places, enter("a")); places[i] == nil {
			t.Fatalf("stream %d refused", i)
		}
	}
	if enter("a") != nil {
		t.Error("peer a got a stream above its limit")
	}
	for i := range maxStreams - maxPeerStreams {
		if enter(peer.ID([]byte{byte(i)})) == nil {
			t.Fatalf("stream %d refused", i)
		}
	}
	// All places are in use. The peer with the most gives them up until the shares are equal.
	for i := range maxPeerStreams - 1 {
		if enter(peer.ID([]byte{'b', byte(i)})) == nil {
			t.Fatal("a new peer was refused while peer a has more than its share")
		}
		if p := <-dropped; p != "a" {
			t.Errorf("a stream of %q was dropped, want one of a", p)
		}
	}
	if enter("c") != nil || len(l.peers["a"]) != 1 || l.Taken() != maxStreams {
		t.Errorf("with equal shares, a further stream was admitted or the counts are wrong: %d for a, %d in total", len(l.peers["a"]), l.Taken())
	}
	l.Release(places[0]) // already lost to another peer
	if l.Taken() != maxStreams || enter("c") != nil {
		t.Error("releasing a place that another peer had taken over freed it")
	}
	l.Release(places[maxPeerStreams-1])
	if enter("c") == nil {
		t.Error("a stream was refused although a place is free")
	}
}
