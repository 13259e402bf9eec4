package guestnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// forwardLimits bound the sockets, goroutines and buffers that a guest's outgoing connections use
// on the host. Above a limit, new TCP connections are refused and new UDP flows are dropped.
type forwardLimits struct {
	tcp, udp int           // concurrent connections
	udpIdle  time.Duration // a UDP flow ends after this long without datagrams
}

// limitsFor returns the limits of a guest with so many bytes of memory.
func limitsFor(memory uint64) forwardLimits {
	return forwardLimits{tcp: int(min(max(memory/(64<<10), 2048), 16384)), udp: 1024, udpIdle: time.Minute}
}

// forwarder proxies the guest's outgoing connections through the host, if their destination is
// allowed. It is safe for concurrent use.
type forwarder struct {
	limits   forwardLimits
	allowed  []netip.Prefix // in addition to the public internet
	hidesLAN bool
	public   func() []netip.Addr // see Config.Public
	fence    *Fence
	log      *slog.Logger
	shaper   shaper
	buffers  bufferLimiter
	onFlow   func(Flow)         // may be nil
	onLimit  func(limit string) // may be nil
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	host     func() ([]netip.Prefix, error)
	ctx      context.Context // ends all connections
	end      context.CancelFunc

	tcpSlots, udpSlots chan struct{} // semaphores: one slot per open connection

	lastLogged atomic.Int64 // when a refusal was last logged, unix nanoseconds
}

func newForwarder(limits forwardLimits, cfg Config) *forwarder {
	ctx, cancel := context.WithCancel(context.Background())
	f := &forwarder{limits: limits, allowed: cfg.Egress, hidesLAN: cfg.HidesLAN, public: cfg.Public, fence: cmp.Or(cfg.Fence, new(Fence)),
		log: cfg.Logger, onFlow: cfg.OnFlow, onLimit: cfg.OnLimit, dial: dialFromHost, host: hostNetworks, ctx: ctx, end: cancel,
		tcpSlots: make(chan struct{}, limits.tcp), udpSlots: make(chan struct{}, limits.udp)}
	f.shaper.set(cfg.Limits)
	return f
}

// attachToStack makes f the handler of every packet in s that has no endpoint yet.
func (f *forwarder) attachToStack(s *stack.Stack) {
	f.buffers = bufferLimiter{stack: s, limit: mostBuffered, onReset: func() { f.reportLimit(mostBuffered>>20, "MiB that wait for slow readers") }}
	// The stack drops SYNs beyond this number. Every slot may wait for a silent address, and the
	// further handshakes are refused at once.
	handshakes := f.limits.tcp + 16
	s.SetTransportProtocolHandler(tcp.ProtocolNumber, tcp.NewForwarder(s, 0, handshakes, f.openTCP).HandlePacket)
	s.SetTransportProtocolHandler(udp.ProtocolNumber, udp.NewForwarder(s, func(r *udp.ForwarderRequest) (handled bool) {
		f.openUDP(r)
		return true // a refused datagram gets no ICMP answer
	}).HandlePacket)
}

// close ends all connections and waits for them. No connection opens afterwards.
func (f *forwarder) close() {
	f.end()
	for _, slots := range []chan struct{}{f.tcpSlots, f.udpSlots} {
		for range cap(slots) {
			slots <- struct{}{}
		}
	}
}

var errNotAllowed = errors.New("not allowed")

// admit waits until the guest may open another connection.
func (f *forwarder) admit(ctx context.Context) error { return f.shaper.opens.wait(ctx, 1) }

// outgoing is the host's end of a guest's flow.
type outgoing struct {
	net.Conn
	ctx    context.Context // ends with the network, or when the fence no longer allows the flow
	fenced *fencedFlow
	finish func()
}

// dialForGuest connects from the host to the guest's destination, if its owner and the operator allow that. After a
// success, the caller calls finish.
func (f *forwarder) dialForGuest(network string, id stack.TransportEndpointID) (*outgoing, error) {
	addr, _ := netip.AddrFromSlice(id.LocalAddress.AsSlice()) // nothing reaches an invalid one
	to := netip.AddrPortFrom(addr, id.LocalPort)
	ctx, end := context.WithCancel(f.ctx)
	var opened atomic.Pointer[net.Conn]
	fenced := f.fence.open(network, to, func() {
		end()
		if c := opened.Load(); c != nil { // so that nothing leaves after Fence.Set
			(*c).Close()
		}
	})
	release := func() { f.fence.close(fenced); end() }
	if fenced == nil {
		release()
		return nil, errNotAllowed
	}
	c, tracker, err := f.dialWithinLimits(ctx, network, to)
	if err != nil {
		release()
		return nil, err
	}
	opened.Store(&c)
	return &outgoing{c, ctx, fenced, func() { tracker.end(); release() }}, nil
}

func (f *forwarder) dialWithinLimits(ctx context.Context, network string, to netip.AddrPort) (net.Conn, *flowTracker, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if err := f.admit(ctx); err != nil {
		return nil, nil, err
	}
	isClosed, err := f.shaper.isClosed(to.Port()), errNotAllowed
	if !isClosed {
		err = f.checkDestination(ctx, to)
	}
	if err != nil {
		now := time.Now()
		if f.onFlow != nil && errors.Is(err, errNotAllowed) {
			f.onFlow(Flow{Protocol: network, To: to, Start: now, Seen: now, Blocked: isClosed})
		}
		f.logRefusal(network, to, err)
		return nil, nil, err
	}
	tracker := f.trackFlow(network, to)
	c, err := f.dial(context.WithValue(ctx, trackerKey{}, tracker), network, to.String())
	if err != nil {
		tracker.end()
	}
	return c, tracker, err
}

// checkDestination runs for each connection, because the host's addresses may change.
func (f *forwarder) checkDestination(ctx context.Context, to netip.AddrPort) error {
	host, err := f.host()
	if err != nil {
		return err
	}
	if f.public != nil {
		host = withAddresses(host, f.public())
	}
	if !mayReach(to.Addr(), f.allowed, host) {
		return errNotAllowed
	}
	if containsAddr(f.allowed, to.Addr()) {
		return nil
	}
	// A local route can give the host an address that no interface has. A UDP dial sends nothing.
	route, err := f.dial(ctx, "udp", to.String())
	if err != nil {
		return err
	}
	defer route.Close()
	if from, err := netip.ParseAddrPort(route.LocalAddr().String()); err != nil || from.Addr().Unmap() == to.Addr() {
		return errNotAllowed
	}
	return nil
}

const refusalLogInterval = int64(10 * time.Second)

// logRefusal helps operators who wonder why a guest gets no answer.
func (f *forwarder) logRefusal(network string, to netip.AddrPort, err error) {
	last, now := f.lastLogged.Load(), time.Now().UnixNano()
	if !errors.Is(err, errNotAllowed) || now-last < refusalLogInterval || !f.lastLogged.CompareAndSwap(last, now) {
		return
	}
	f.log.Info("blocked a connection from the guest", "network", network, "to", to.String())
}

func (f *forwarder) reportLimit(most int, of string) {
	if f.onLimit != nil && f.ctx.Err() == nil { // close takes all slots
		f.onLimit(fmt.Sprintf("its limit of %d %s", most, of))
	}
}

// openTCP runs in its own goroutine.
func (f *forwarder) openTCP(r *tcp.ForwarderRequest) {
	if !wakeup.TryPut(f.tcpSlots, struct{}{}) {
		f.reportLimit(f.limits.tcp, "outgoing connections")
		r.Complete(true)
		return
	}
	defer func() { <-f.tcpSlots }()
	defer panics.Contain(panics.Stream, nil)
	outside, err := f.dialForGuest("tcp", r.ID())
	if err != nil {
		r.Complete(true) // the guest sees a refused connection
		return
	}
	defer outside.finish()
	var queue waiter.Queue
	ep, refused := r.CreateEndpoint(&queue)
	r.Complete(false)
	if refused != nil {
		outside.Close()
		return
	}
	f.buffers.fit(ep)
	inside := f.shapeStream(gonet.NewTCPConn(&queue, ep))
	stop := context.AfterFunc(outside.ctx, func() {
		ep.Abort()
		outside.Close()
	})
	defer stop()
	if outside.fenced.mustName && !f.fence.passGreeting(outside.fenced, inside, outside) {
		ep.Abort()
		outside.Close()
		return
	}
	Relay(inside, outside.Conn, func(c net.Conn) { c.Close() })
}

// openUDP is called by the goroutine that reads the guest's frames.
func (f *forwarder) openUDP(r *udp.ForwarderRequest) {
	if !wakeup.TryPut(f.udpSlots, struct{}{}) {
		f.reportLimit(f.limits.udp, "outgoing UDP flows")
		return
	}
	var queue waiter.Queue
	ep, refused := r.CreateEndpoint(&queue)
	if refused != nil {
		<-f.udpSlots
		return
	}
	id := r.ID()
	go func() {
		defer func() { <-f.udpSlots }()
		defer panics.Contain(panics.Packet, nil)
		defer ep.Close()
		outside, err := f.dialForGuest("udp", id)
		if err != nil {
			return // drop it, as a network would
		}
		defer outside.finish()
		f.relayUDP(outside.ctx, f.shapeDatagrams(gonet.NewUDPConn(&queue, ep)), outside.Conn)
	}()
}

// relayUDP moves datagrams both ways until none has passed for udpIdle.
func (f *forwarder) relayUDP(ctx context.Context, inside, outside net.Conn) {
	closeBoth := func() {
		inside.Close()
		outside.Close()
	}
	stop := context.AfterFunc(ctx, closeBoth)
	defer stop()
	var last atomic.Int64 // unix nanoseconds
	last.Store(time.Now().UnixNano())
	move := func(to, from net.Conn) {
		defer panics.Contain(panics.Packet, nil)
		defer closeBoth()
		buf := make([]byte, 64<<10)
		for {
			ends := time.Unix(0, last.Load()).Add(f.limits.udpIdle)
			if err := from.SetReadDeadline(ends); err != nil {
				return
			}
			n, err := from.Read(buf)
			switch {
			case err == nil:
				last.Store(time.Now().UnixNano())
				// As on any network, a datagram may be lost.
				_, _ = to.Write(buf[:n])
			case errors.Is(err, syscall.ECONNREFUSED): // refers to an earlier datagram
			case isTimeout(err) && time.Now().Before(time.Unix(0, last.Load()).Add(f.limits.udpIdle)):
				// The other direction is not idle.
			default:
				return
			}
		}
	}
	var both sync.WaitGroup
	both.Go(func() { move(inside, outside) })
	both.Go(func() { move(outside, inside) })
	both.Wait()
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}
