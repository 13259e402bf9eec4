package carrier

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

// Path describes how a host with a session is currently reached.
type Path struct {
	Host     peer.ID
	Straight netip.AddrPort // the direct address; invalid: only the stream, if any
	Punched  bool           // Straight is not among the host's own addresses: a hole in a NAT
	RTT      time.Duration  // round-trip time to Straight
	Stream   bool           // a stream is open
	Relayed  bool           // the latest stream goes through a relay
	Idle     time.Duration  // time since the last datagram in either direction
}

// Paths returns the path to every host with a session, sorted by host.
func (c *Carrier) Paths() []Path {
	now := c.cfg.Now()
	c.mu.RLock()
	out := make([]Path, 0, len(c.hosts))
	for _, h := range c.hosts {
		out = append(out, h.currentPath(now))
	}
	c.mu.RUnlock()
	slices.SortFunc(out, func(a, b Path) int { return cmp.Compare(a.Host, b.Host) })
	return out
}

func (h *host) currentPath(now time.Duration) Path {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := Path{Host: h.id, Idle: now - time.Duration(h.lastUsed.Load())}
	if c := h.sess.bestPath(now); c != nil {
		p.Straight, p.RTT, p.Punched = c.at, c.rtt, !c.own
	}
	if n := len(h.tunnels); n > 0 {
		r, ok := h.tunnels[n-1].stream.(relayReporter)
		p.Stream, p.Relayed = true, ok && r.Relayed()
	}
	return p
}

// relayReporter is an optional interface of streams.
type relayReporter interface{ Relayed() bool }

// FindDirectPath starts looking for a direct path to a host, as sending a datagram would. It does not block:
// call it repeatedly until proved is true. The host need not be listed in [Carrier.SetHosts].
func (c *Carrier) FindDirectPath(id peer.ID) (at netip.AddrPort, proved bool) {
	h := c.ensureSession(id)
	if h == nil {
		return netip.AddrPort{}, false
	}
	h.markUsed(c.cfg.Now())
	wakeup.Send(c.wake)
	r := h.route.Load()
	return r.direct, r.direct.IsValid() && !r.stream
}
