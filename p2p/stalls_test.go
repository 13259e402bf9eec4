package p2p

import (
	"fmt"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	ma "github.com/multiformats/go-multiaddr"
)

// A peer whose TCP connections open and then carry no hello is reached by QUIC.
func TestStalledTCPGivesWayToQUIC(t *testing.T) {
	far, _ := start(t, nil)
	far.inner.SetStreamHandler(helloID(testNet), func(s network.Stream) {
		if !hasProtocol(s.Conn().LocalMultiaddr(), ma.P_TCP) {
			far.serveHello(s)
		}
	})
	n, _ := start(t, func(c *Config) {
		c.Bootstrap = []string{tcpAddr(t, far), quicAddr(t, far)}
		c.tune.hello = time.Second
	})
	eventually(t, "the peer is admitted", func() bool { return len(n.Peers()) == 1 })
}

func TestStallsAreBoundedAndExpire(t *testing.T) {
	addr := func(port int) ma.Multiaddr { return ma.StringCast(fmt.Sprint("/ip4/192.0.2.1/tcp/", port)) }
	var s stalledAddrs
	now := time.Unix(1e9, 0)
	for port := range 2 * maxStalls {
		s.add(addr(port), now)
	}
	first := []ma.Multiaddr{addr(0)}
	if len(s.at) != maxStalls || !s.containsAny(first, now) {
		t.Errorf("%d addresses are kept, want the first %d", len(s.at), maxStalls)
	}
	now = now.Add(stallMemory)
	if s.containsAny(first, now) {
		t.Error("a stall did not expire after stallMemory")
	}
	s.add(addr(1), now)
	if len(s.at) != 1 {
		t.Errorf("%d addresses are kept, want the new one only", len(s.at))
	}
}
