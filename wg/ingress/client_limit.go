package ingress

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"time"
)

// clientLimiter limits connections or flows, in total and per client.
type clientLimiter struct {
	total, perClient clientLimit
	proxies          proxyRanges
	isCrowded        func(open int) bool // may be nil

	mu       sync.Mutex
	taken    int
	byClient map[netip.Prefix]int
	idle     list.List // of *limitedConn, oldest first
}

type clientLimit struct {
	most   int
	reason string // for the refusals that it causes
}

func newClientLimiter(total, each clientLimit) *clientLimiter {
	return &clientLimiter{total: total, perClient: each, byClient: map[netip.Prefix]int{}}
}

// clientOf returns the prefix that counts as one client: an IPv4 address, or an IPv6 /64, because a
// client can use any address in its /64.
func clientOf(a net.Addr) netip.Prefix {
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.Prefix{} // all clients without an IP address count as one
	}
	ip := ap.Addr().Unmap().WithZone("")
	return netip.PrefixFrom(ip, min(64, ip.BitLen())).Masked()
}

// tryAcquire reserves a slot for a client, or else returns the reason for its refusal.
func (g *clientLimiter) tryAcquire(c netip.Prefix) (refusal string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.byClient[c] >= g.perClient.most && c != anyProxy:
		return g.perClient.reason
	case g.taken >= g.total.most:
		return g.total.reason
	}
	g.taken++
	g.byClient[c]++
	return ""
}

func (g *clientLimiter) release(c netip.Prefix) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.taken--
	if g.byClient[c]--; g.byClient[c] == 0 {
		delete(g.byClient, c)
	}
}

// limitListener closes new connections that exceed a limit, and counts the others under kind.
func (g *clientLimiter) limitListener(l net.Listener, kind string, stats *counters) net.Listener {
	return &limitedListener{l, g, kind, stats}
}

type limitedListener struct {
	net.Listener
	limiter *clientLimiter
	kind    string
	stats   *counters
}

// Accept returns the next connection that is within the limits.
func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		who := l.clientOf(c.RemoteAddr())
		refusal := l.limiter.tryAcquire(who)
		for refusal == refusedConns && l.limiter.closeOldestIdle() {
			refusal = l.limiter.tryAcquire(who)
		}
		if refusal != "" {
			l.stats.countRefusal(refusal)
			_ = c.Close() // the client is refused anyway
			continue
		}
		l.limiter.relieveMemory()
		l.stats.addOpen(l.kind, 1)
		return &limitedConn{Conn: c, release: sync.OnceFunc(func() {
			l.limiter.release(who)
			l.stats.addOpen(l.kind, -1)
		})}, nil
	}
}

// limitedConn releases its slot when it is closed.
type limitedConn struct {
	net.Conn
	release func()

	// These are under clientLimiter.mu.
	idle      *list.Element // nil while it has a request
	idleSince time.Time
}

func (c *limitedConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// Reset aborts the connection, so that the client does not mistake partial data for all of it.
func (c *limitedConn) Reset() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection has ended already
	}
	return c.Close()
}

func (c *limitedConn) CloseWrite() error { return closeWrite(c.Conn, c) }
