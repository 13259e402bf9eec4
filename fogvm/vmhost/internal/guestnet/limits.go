package guestnet

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// Limits slow a guest down, and keep it away from some ports. A zero field sets no limit.
//
// The speeds count all TCP and UDP payload: of the guest's own connections, of connections into the
// guest, and of the mesh. Traffic waits where it enters or leaves the stack, so TCP loses nothing and a
// busy connection does not block the guest's others. Datagrams are dropped when their queue is full.
type Limits struct {
	SendSpeed    uint64 `json:"send_speed,omitempty"`    // bytes per second from the guest
	ReceiveSpeed uint64 `json:"receive_speed,omitempty"` // bytes per second to the guest
	// Connections is the new outgoing TCP connections, UDP flows and DNS queries per second.
	Connections uint64 `json:"connections,omitempty"`
	// ClosedPorts are TCP and UDP ports that the guest cannot reach at any address outside the mesh.
	ClosedPorts []uint16 `json:"closed_ports,omitempty"`
}

// SetLimits replaces Config.Limits. The speeds also apply to open connections.
func (n *Network) SetLimits(l Limits) { n.forward.shaper.set(l) }

// Use is the totals of what Limits count, since NewNetwork.
type Use struct{ Sent, Received, Connections uint64 }

// Use counts with and without limits.
func (n *Network) Use() Use {
	s := &n.forward.shaper
	return Use{s.send.asked.Load(), s.receive.asked.Load(), s.opens.asked.Load()}
}

// Shape applies the speeds to a stream to the guest that bypasses its NIC.
func (n *Network) Shape(guest net.Conn) net.Conn { return n.forward.shapeStream(guest) }

// shaper enforces Limits. The zero value has none. It is safe for concurrent use.
type shaper struct {
	send, receive, opens bucket
	closedPorts          atomic.Pointer[[]uint16]
}

func (s *shaper) set(l Limits) {
	const largestDatagram = 64 << 10
	s.send.set(l.SendSpeed, max(l.SendSpeed/10, largestDatagram))
	s.receive.set(l.ReceiveSpeed, max(l.ReceiveSpeed/10, largestDatagram))
	s.opens.set(l.Connections, l.Connections)
	s.closedPorts.Store(new(slices.Clone(l.ClosedPorts)))
}

func (s *shaper) isClosed(port uint16) bool {
	ports := s.closedPorts.Load()
	return ports != nil && slices.Contains(*ports, port)
}

// bucket is a token bucket that takes no lock while it has no limit.
type bucket struct {
	limiter atomic.Pointer[rate.Limiter]
	asked   atomic.Uint64 // all tokens so far
}

// set keeps the tokens, so that a change of the limit grants no new burst.
func (b *bucket) set(perSecond, burst uint64) {
	switch l := b.limiter.Load(); {
	case perSecond == 0:
		b.limiter.Store(nil)
	case l == nil:
		b.limiter.Store(rate.NewLimiter(rate.Limit(perSecond), int(burst)))
	default:
		l.SetLimit(rate.Limit(perSecond))
		l.SetBurst(int(burst))
	}
}

// wait takes n tokens. It fails if ctx ends, or would end, before they are there.
func (b *bucket) wait(ctx context.Context, n int) error {
	for b.asked.Add(uint64(n)); n > 0; {
		l := b.limiter.Load()
		if l == nil {
			return nil
		}
		part := min(n, l.Burst())
		if err := l.WaitN(ctx, part); err == nil {
			n -= part
		} else if part <= l.Burst() { // otherwise set has just lowered the burst
			return err
		}
	}
	return nil
}

// turn cuts n bytes to what one connection may move before the next one has its turn.
func (b *bucket) turn(n int) int {
	const turnsPerSecond, smallest = 200, 2 << 10
	if l := b.limiter.Load(); l != nil {
		return min(n, max(int(l.Limit())/turnsPerSecond, smallest))
	}
	return n
}

// packetCost is added to each datagram and each piece of a stream. It stands for the headers on the
// host's link, and limits the rate of empty datagrams.
const packetCost = 64

// connectTimeout limits a new connection's wait for its turn, together with its handshake.
const connectTimeout = time.Minute

// shapedDatagrams is the stack's end of a UDP flow of the guest. Its waits end with ctx.
type shapedDatagrams struct {
	net.Conn
	ctx    context.Context
	shaper *shaper
}

func (c shapedDatagrams) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		return n, err
	}
	return n, c.shaper.send.wait(c.ctx, n+packetCost)
}

func (c shapedDatagrams) Write(p []byte) (int, error) {
	if err := c.shaper.receive.wait(c.ctx, len(p)+packetCost); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// shapedStream is the stack's end of a TCP connection of the guest.
type shapedStream struct {
	shapedDatagrams
	buffers *bufferLimiter
}

func (c shapedStream) Read(p []byte) (int, error) {
	return c.shapedDatagrams.Read(p[:c.shaper.send.turn(len(p))])
}

func (c shapedStream) Write(p []byte) (written int, err error) {
	c.buffers.count(len(p))
	for written < len(p) && err == nil {
		var n int
		n, err = c.shapedDatagrams.Write(p[written:][:c.shaper.receive.turn(len(p)-written)])
		written += n
	}
	return written, err
}

func (c shapedStream) CloseWrite() error { return CloseWrite(c.Conn) }

func (f *forwarder) shapeDatagrams(c net.Conn) shapedDatagrams {
	return shapedDatagrams{c, f.ctx, &f.shaper}
}

func (f *forwarder) shapeStream(c net.Conn) shapedStream {
	return shapedStream{f.shapeDatagrams(c), &f.buffers}
}
