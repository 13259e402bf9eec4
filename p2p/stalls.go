package p2p

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	ma "github.com/multiformats/go-multiaddr"
)

// How long a stall is remembered, and of how many addresses.
const (
	stallMemory = time.Hour
	maxStalls   = 256
)

// stalls are the TCP addresses where a connection opened and then carried no hello. A path
// that silently drops large packets does that: the small packets of the handshake pass, so
// TCP would win every dial. QUIC starts with small packets, and probes for larger ones.
//
// The zero value is ready, and safe for concurrent use.
type stalls struct {
	mu sync.Mutex
	at map[string]time.Time
}

func (s *stalls) add(a ma.Multiaddr, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.at == nil {
		s.at = make(map[string]time.Time)
	}
	maps.DeleteFunc(s.at, func(_ string, at time.Time) bool { return now.Sub(at) >= stallMemory })
	if len(s.at) < maxStalls {
		s.at[a.String()] = now
	}
}

// containsAny says whether one of the addresses has stalled lately.
func (s *stalls) containsAny(addrs []ma.Multiaddr, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(addrs, func(a ma.Multiaddr) bool {
		at, stalled := s.at[a.String()]
		return stalled && now.Sub(at) < stallMemory
	})
}

// rank is rankDials, but with QUIC first for a peer whose TCP has stalled.
func (s *stalls) rank(addrs []ma.Multiaddr) []network.AddrDelay {
	const tcpDelay = 750 * time.Millisecond // still before relays
	out := rankDials(addrs)
	if !s.containsAny(addrs, time.Now()) {
		return out
	}
	for i, d := range out {
		switch {
		case isRelayAddr(d.Addr):
		case has(d.Addr, ma.P_TCP):
			out[i].Delay = tcpDelay
		default:
			out[i].Delay = 0
		}
	}
	return out
}

// noteStall remembers a TCP connection that this node dialled, if it failed its admission
// by a timeout. The peer's timeout may come first, so half of ours counts.
func (n *Node) noteStall(c network.Conn, waited time.Duration) {
	a := c.RemoteMultiaddr()
	if waited < n.tune.hello/2 || n.ctx.Err() != nil || c.Stat().Direction != network.DirOutbound || isRelayAddr(a) || !has(a, ma.P_TCP) {
		return
	}
	n.stalls.add(a, time.Now())
	n.log.Warn("a TCP connection opened and then stalled, so QUIC is tried first; if the path drops large packets, lower the MTU", "peer", c.RemotePeer(), "address", a)
}
