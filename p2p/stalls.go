package p2p

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	ma "github.com/multiformats/go-multiaddr"
)

// How long, and for how many addresses, a stall is remembered.
const (
	stallMemory = time.Hour
	maxStalls   = 256
)

// stalledAddrs lists the TCP addresses where a connection opened but then carried no hello. This
// happens on a path that silently drops large packets: the small handshake packets pass, so TCP
// would win every dial. QUIC works there, because it starts with small packets and probes for
// larger ones. The zero value is ready, and safe for concurrent use.
type stalledAddrs struct {
	mu sync.Mutex
	at map[string]time.Time
}

func (s *stalledAddrs) add(a ma.Multiaddr, now time.Time) {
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

// containsAny reports whether one of the addresses has stalled recently.
func (s *stalledAddrs) containsAny(addrs []ma.Multiaddr, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(addrs, func(a ma.Multiaddr) bool {
		at, stalled := s.at[a.String()]
		return stalled && now.Sub(at) < stallMemory
	})
}

// rankDials prefers QUIC for a peer whose TCP has stalled, and otherwise keeps the default order.
func (s *stalledAddrs) rankDials(addrs []ma.Multiaddr) []network.AddrDelay {
	const tcpDelay = 750 * time.Millisecond // still before relays
	out := rankDials(addrs)
	if !s.containsAny(addrs, time.Now()) {
		return out
	}
	for i, d := range out {
		switch {
		case isRelayAddr(d.Addr):
		case hasProtocol(d.Addr, ma.P_TCP):
			out[i].Delay = tcpDelay
		default:
			out[i].Delay = 0
		}
	}
	return out
}

// recordStall remembers an outbound TCP connection whose admission timed out. The peer's timeout
// may fire first, so half of this node's timeout is enough.
func (n *Node) recordStall(c network.Conn, waited time.Duration) {
	a := c.RemoteMultiaddr()
	if waited < n.tune.hello/2 || n.ctx.Err() != nil || c.Stat().Direction != network.DirOutbound || isRelayAddr(a) || !hasProtocol(a, ma.P_TCP) {
		return
	}
	n.stalls.add(a, time.Now())
	n.log.Warn("a TCP connection opened and then stalled, so QUIC is tried first; if the path drops large packets, lower the MTU",
		"peer", c.RemotePeer(), "address", a)
}
