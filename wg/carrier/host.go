package carrier

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// host is the session and the streams with one remote host. It is safe for concurrent use.
type host struct {
	id       peer.ID
	route    atomic.Pointer[route] // never nil
	lastUsed atomic.Int64          // time.Duration of the last datagram

	mu           sync.Mutex
	sess         session
	tunnels      []*tunnel // latest last
	waiting      [][]byte  // datagrams that wait for the first tunnel
	opening      bool
	openFailures int           // consecutive failures to open a stream
	nextOpenAt   time.Duration // earliest time of the next attempt
}

// maxWaiting limits the datagrams that wait for a stream to open.
const maxWaiting = 64

func newHost(id peer.ID, ours probeSecret, now time.Duration) *host {
	h := &host{id: id, sess: session{ours: ours, lastUsed: now}}
	h.lastUsed.Store(int64(now))
	h.route.Store(&route{stream: true})
	return h
}

func (h *host) markUsed(now time.Duration) { h.lastUsed.Store(int64(now)) }

// queueForStream queues datagrams for the stream, and reports whether a stream exists yet.
func (h *host) queueForStream(bufs [][]byte) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, b := range bufs {
		b = slices.Clone(b)
		if n := len(h.tunnels); n > 0 {
			h.tunnels[n-1].tryQueue(b)
			continue
		}
		if len(h.waiting) >= maxWaiting {
			h.waiting = slices.Delete(h.waiting, 0, 1)
		}
		h.waiting = append(h.waiting, b)
	}
	return len(h.tunnels) > 0
}

// attachTunnel makes t the active tunnel, and queues a greeting and then the waiting datagrams.
func (h *host) attachTunnel(t *tunnel, at addressList) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t.tryQueue(greeting{h.sess.ours, at}.marshal())
	for _, b := range h.waiting {
		t.tryQueue(b)
	}
	h.waiting = nil
	if h.tunnels = append(h.tunnels, t); len(h.tunnels) > maxTunnels {
		h.tunnels[0].close()
	}
}

func (h *host) detachTunnel(t *tunnel) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tunnels = slices.DeleteFunc(h.tunnels, func(o *tunnel) bool { return o == t })
}

// sendGreeting announces our current addresses to the host.
func (h *host) sendGreeting(at addressList) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.tunnels); n > 0 {
		h.tunnels[n-1].tryQueue(greeting{h.sess.ours, at}.marshal())
	}
}

// handleGreeting adds the addresses from the host's greeting and from seen as candidates.
func (h *host) handleGreeting(g greeting, seen []netip.AddrPort, inner func(netip.AddrPort) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sess.theirs != g.probeSecret { // the host has started a new session
		h.sess.theirs, h.sess.highestReceived = g.probeSecret, 0
	}
	own := g.addrs[:g.own]
	addrs := slices.DeleteFunc(slices.Concat(g.addrs, seen), func(a netip.AddrPort) bool { return inner(unmapped(a)) })
	h.sess.addCandidates(addrs, true)
	h.sess.markOwnAddresses(own)
}

// receiveProbe calls [session.receiveProbe] under the lock, and updates the route.
func (h *host) receiveProbe(now time.Duration, b []byte, from netip.AddrPort) ([]byte, netip.AddrPort, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	echo, seen, ok := h.sess.receiveProbe(now, b, from)
	if ok {
		h.updateRoute(now)
	}
	return echo, seen, ok
}

func (h *host) sourceAddresses() (proved, seen []netip.AddrPort) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.sess.sourceAddresses()
}

// dueProbes returns the probes that are due.
func (h *host) dueProbes(now time.Duration) []outgoingDatagram {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sess.lastUsed = time.Duration(h.lastUsed.Load())
	out := h.sess.dueProbes(now)
	h.updateRoute(now)
	return out
}

func (h *host) updateRoute(now time.Duration) {
	if r := h.sess.currentRoute(now); r != *h.route.Load() {
		h.route.Store(&r)
	}
}

// beginOpening reports whether the caller should open a stream. If so, the caller must call
// finishOpening with the result.
func (h *host) beginOpening(now time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	busy := now-time.Duration(h.lastUsed.Load()) < busyPeriod
	if !busy || h.opening || len(h.tunnels) > 0 || now < h.nextOpenAt {
		return false
	}
	h.opening = true
	return true
}

func (h *host) finishOpening(now time.Duration, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.opening = false
	if err == nil {
		h.openFailures = 0
		return
	}
	h.nextOpenAt = now + min(minOpenBackoff<<min(h.openFailures, 10), maxOpenBackoff)
	h.openFailures++
}

// lacksDirectPath reports whether the host is in use and has no direct path.
func (h *host) lacksDirectPath(now time.Duration) bool {
	return now-time.Duration(h.lastUsed.Load()) < busyPeriod && !h.route.Load().direct.IsValid()
}

func (h *host) isIdle(now time.Duration) bool {
	return now-time.Duration(h.lastUsed.Load()) >= idleTimeout
}

func (h *host) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, t := range h.tunnels {
		t.close()
	}
}
