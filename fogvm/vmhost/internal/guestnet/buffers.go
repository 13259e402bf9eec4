package guestnet

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// The stack gives each connection buffers of 1 to 4 MiB, and has no limit for their sum. A few hundred slow
// downloads would fill the shim's memory, and the VM would end with it.
const (
	mostBuffered   = 160 << 20
	smallTCPBuffer = 128 << 10
)

// bufferLimiter makes all buffers small once they hold a quarter of its limit. Beyond the limit, it resets the
// connections that hold most.
type bufferLimiter struct {
	stack   *stack.Stack
	limit   int64
	onReset func()

	unchecked atomic.Int64 // bytes since the last check
	isTight   atomic.Bool
	checking  sync.Mutex
}

// count takes the bytes that enter the stack, so that an idle network costs nothing. It does not block.
func (g *bufferLimiter) count(bytes int) {
	if g.stack != nil && g.unchecked.Add(int64(bytes)) >= g.limit/8 && g.checking.TryLock() {
		g.unchecked.Store(0)
		go func() {
			defer g.checking.Unlock()
			g.check()
		}()
	}
}

type buffered struct {
	*tcp.Endpoint
	bytes int64
}

func (g *bufferLimiter) check() {
	var all []buffered
	var sum int64
	for _, e := range g.stack.RegisteredEndpoints() {
		if ep, ok := e.(*tcp.Endpoint); ok && ep.EndpointState() != tcp.StateListen {
			b := buffered{ep, countBuffered(ep)}
			all, sum = append(all, b), sum+b.bytes
		}
	}
	g.isTight.Store(sum > g.limit/4)
	if !g.isTight.Load() {
		return
	}
	slices.SortFunc(all, func(a, b buffered) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, b := range all {
		g.fit(b)
		if sum > g.limit {
			sum -= b.bytes
			b.Abort()
			g.onReset()
		}
	}
}

// fit is also for each new connection.
func (g *bufferLimiter) fit(ep tcpip.Endpoint) {
	if o := ep.SocketOptions(); g.isTight.Load() && o.GetReceiveBufferSize() != smallTCPBuffer {
		o.SetSendBufferSize(smallTCPBuffer, true)
		o.SetReceiveBufferSize(smallTCPBuffer, true)
	}
}

// countBuffered is an estimate, with the buffer of a Relay that waits.
func countBuffered(ep *tcp.Endpoint) (bytes int64) {
	if n, err := ep.GetSockOptInt(tcpip.ReceiveQueueSizeOption); err == nil && n > 0 {
		bytes = int64(n) + segmentBytes
	}
	if s := ep.EndpointState(); (s == tcp.StateEstablished || s == tcp.StateCloseWait) && ep.Readiness(waiter.WritableEvents) == 0 {
		bytes += ep.SocketOptions().GetSendBufferSize() + segmentBytes
	}
	return bytes
}
