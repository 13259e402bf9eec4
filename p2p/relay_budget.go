package p2p

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	pb "github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/pb"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Relay budgets are charged to the sender, because a receiver cannot control its traffic. Each
// member has a burst, which bridges a failed link for a while, and then a rate that sustains SSH
// and the mesh. All members together have a second budget. Traffic over budget is delayed, never
// dropped, so flow control slows the sender.
const (
	relayRate     = 1 << 20 // bytes per second for one member
	relayBurst    = 1 << 30
	relayAllRate  = 16 << 20
	relayAllBurst = 8 << 30
	// maxRelayAccounts limits the members with their own bucket; further members share one. A
	// bucket can be dropped once it has refilled.
	maxRelayAccounts = 4096
)

// budget configures a token bucket: a rate in bytes per second, and a burst in bytes.
type budget struct{ rate, burst float64 }

func (b budget) newBucket() *rate.Limiter { return rate.NewLimiter(rate.Limit(b.rate), int(b.burst)) }

// reserveBytes takes n tokens, on credit if necessary, and returns how long to wait for them.
func reserveBytes(bucket *rate.Limiter, n int, now time.Time) (wait time.Duration) {
	for ; n > 0; n -= bucket.Burst() { // ReserveN refuses more than the burst
		wait = bucket.ReserveN(now, min(n, bucket.Burst())).DelayFrom(now)
	}
	return wait
}

// relayMeter counts and throttles the traffic that members relay through this node. Its methods are
// safe for concurrent use.
type relayMeter struct {
	each budget
	now  func() time.Time

	mu       sync.Mutex
	all      *rate.Limiter
	of       map[peer.ID]*rate.Limiter
	rest     *rate.Limiter // shared by members beyond maxRelayAccounts
	stats    RelayStats
	requests map[string]uint64
}

// RelayStats counts what this node has relayed since it started.
type RelayStats struct {
	Circuits int    // currently open
	Bytes    uint64 // sent by one end of a circuit
	Waited   uint64 // part of Bytes that was delayed by a budget
	// Refused counts refused reservations and circuits by reason: "authority" (not a member),
	// "reservations" and "circuits" (limit reached), and "shape" (malformed request).
	Refused map[string]uint64
}

func newRelayMeter(each, together budget, now func() time.Time) *relayMeter {
	return &relayMeter{each: each, all: together.newBucket(), rest: each.newBucket(), now: now, of: map[peer.ID]*rate.Limiter{},
		requests: map[string]uint64{"authority": 0, "reservations": 0, "circuits": 0, "shape": 0}}
}

// chargeSender counts n bytes from a member, and returns how long to delay them.
func (m *relayMeter) chargeSender(p peer.ID, n int) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	wait := max(reserveBytes(m.bucketOf(p, now), n, now), reserveBytes(m.all, n, now))
	m.stats.Bytes += uint64(n)
	if wait > 0 {
		m.stats.Waited += uint64(n)
	}
	return wait
}

// bucketOf finds or creates a member's bucket. The caller holds m.mu.
func (m *relayMeter) bucketOf(p peer.ID, now time.Time) *rate.Limiter {
	if a := m.of[p]; a != nil {
		return a
	}
	if len(m.of) >= maxRelayAccounts {
		maps.DeleteFunc(m.of, func(_ peer.ID, a *rate.Limiter) bool { return a.TokensAt(now) >= m.each.burst })
	}
	if len(m.of) >= maxRelayAccounts {
		return m.rest
	}
	a := m.each.newBucket()
	m.of[p] = a
	return a
}

func (m *relayMeter) snapshot() RelayStats {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := m.stats
	out.Refused = maps.Clone(m.requests)
	return out
}

// countStatus counts the outcome of a request if it is a refusal, except those that relayACL counts.
func (m *relayMeter) countStatus(s pb.Status) {
	switch s {
	case pb.Status_RESERVATION_REFUSED:
		m.countRefusal("reservations")
	case pb.Status_RESOURCE_LIMIT_EXCEEDED:
		m.countRefusal("circuits")
	case pb.Status_MALFORMED_MESSAGE, pb.Status_UNEXPECTED_MESSAGE:
		m.countRefusal("shape")
	}
}

func (m *relayMeter) countRefusal(reason string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.requests[reason]++
}

func (m *relayMeter) addCircuits(by int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stats.Circuits += by
}

// The following methods implement relay.MetricsTracer. chargeSender counts the bytes.

func (m *relayMeter) RelayStatus(bool)                      {}
func (m *relayMeter) ConnectionOpened()                     { m.addCircuits(1) }
func (m *relayMeter) ConnectionClosed(time.Duration)        { m.addCircuits(-1) }
func (m *relayMeter) ConnectionRequestHandled(s pb.Status)  { m.countStatus(s) }
func (m *relayMeter) ReservationAllowed(bool)               {}
func (m *relayMeter) ReservationClosed(int)                 {}
func (m *relayMeter) ReservationRequestHandled(s pb.Status) { m.countStatus(s) }
func (m *relayMeter) BytesTransferred(int)                  {}

// meteredHost is the relay's host. It counts and throttles all reads from members, including
// requests, so that requests cannot bypass the budget.
type meteredHost struct {
	host.Host
	ctx   context.Context // cancels the delays
	meter *relayMeter
}

func (h *meteredHost) SetStreamHandler(p protocol.ID, serve network.StreamHandler) {
	h.Host.SetStreamHandler(p, func(s network.Stream) {
		defer panics.Contain(panics.Stream, func(error) { s.Reset() })
		serve(&meteredStream{s, h})
	})
}

func (h *meteredHost) NewStream(ctx context.Context, p peer.ID, ids ...protocol.ID) (network.Stream, error) {
	s, err := h.Host.NewStream(ctx, p, ids...)
	if err != nil {
		return nil, err
	}
	return &meteredStream{s, h}, nil
}

type meteredStream struct {
	network.Stream
	host *meteredHost
}

// Read delays its return until the budget allows the bytes to pass.
func (s *meteredStream) Read(p []byte) (int, error) {
	n, err := s.Stream.Read(p)
	if n == 0 {
		return n, err
	}
	if wait := s.host.meter.chargeSender(s.Conn().RemotePeer(), n); wait > 0 && !wakeup.Sleep(s.host.ctx, wait) {
		return n, s.host.ctx.Err()
	}
	return n, err
}
