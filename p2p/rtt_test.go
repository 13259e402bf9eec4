package p2p

import (
	"testing"
	"time"
)

func TestNearness(t *testing.T) {
	for _, c := range []struct {
		rtt  time.Duration
		want float64
	}{
		{0, 1}, {20 * time.Millisecond, NearEnough}, {100 * time.Millisecond, 0.5}, {200 * time.Millisecond, 0}, {3 * time.Second, 0},
	} {
		if got := Nearness(c.rtt); got != c.want {
			t.Errorf("Nearness(%v) = %v, want %v", c.rtt, got, c.want)
		}
	}
	for _, c := range []struct{ repute, nearness, want float64 }{
		{0, 0.7, 0.7}, {0, 0, 0}, {-65, 1, -65},
	} {
		if got := peerScore(c.repute, c.nearness); got != c.want {
			t.Errorf("peerScore(%v, %v) = %v, want %v", c.repute, c.nearness, got, c.want)
		}
	}
}

// A peer is measured when it connects, and forgotten when it leaves.
func TestPeersAreMeasured(t *testing.T) {
	a, b, c := startChain(t)
	for _, p := range []*Node{a, c} {
		eventually(t, "the round-trip times between b and its peers are measured", func() bool { return b.rtts.nearnessOf(p.ID()) > 0 && p.rtts.nearnessOf(b.ID()) > 0 })
	}
	if a.rtts.nearnessOf(c.ID()) != 0 {
		t.Error("a has a round-trip time for c, which it is not connected to")
	}
	if b.rtts.isStale(a.ID(), time.Now()) || !b.rtts.isStale(a.ID(), time.Now().Add(measureInterval)) {
		t.Error("a measurement should be fresh now and stale after measureInterval")
	}
	first := measuredAt(b, a)
	check(t, b.Drop(a.ID(), "test"))
	eventually(t, "a reconnects and is measured again", func() bool { return measuredAt(b, a).After(first) })
}

// measuredAt returns when n last measured p.
func measuredAt(n, p *Node) time.Time {
	n.rtts.mu.Lock()
	defer n.rtts.mu.Unlock()
	return n.rtts.peers[p.ID()].at
}
