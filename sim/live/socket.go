package live

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

var errInUse = errors.New("address already in use")

// packet is in transit until due.
type packet struct {
	from    *net.UDPAddr
	due     time.Time
	payload []byte
}

// socket is a net.PacketConn on a network. It waits only on channels and timers, so that virtual
// time can pass.
type socket struct {
	net  *network
	node int
	at   netip.AddrPort
	udp  *net.UDPAddr
	gone chan struct{} // closed by Close
	wake chan struct{} // wakes the reader

	mu       sync.Mutex
	closed   bool
	deadline time.Time
	queue    []packet // sorted by due time, and then by arrival
}

func newSocket(n *network, node int, at netip.AddrPort) *socket {
	return &socket{net: n, node: node, at: at, udp: net.UDPAddrFromAddrPort(at), gone: make(chan struct{}), wake: make(chan struct{}, 1)}
}

func (s *socket) enqueuePacket(p packet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || len(s.queue) >= maxQueued {
		return
	}
	at := sort.Search(len(s.queue), func(i int) bool { return s.queue[i].due.After(p.due) })
	s.queue = slices.Insert(s.queue, at, p)
	if at == 0 {
		wakeup.Send(s.wake)
	}
}

// ReadFrom supports one reader at a time.
func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		s.mu.Lock()
		now := time.Now()
		switch {
		case s.closed:
			s.mu.Unlock()
			return 0, nil, net.ErrClosed
		case !s.deadline.IsZero() && !now.Before(s.deadline):
			s.mu.Unlock()
			return 0, nil, os.ErrDeadlineExceeded
		case len(s.queue) > 0 && !now.Before(s.queue[0].due):
			p := s.queue[0]
			s.queue[0] = packet{} // free the payload
			s.queue = s.queue[1:]
			s.mu.Unlock()
			return copy(b, p.payload), p.from, nil
		}
		until := s.deadline
		if len(s.queue) > 0 && (until.IsZero() || s.queue[0].due.Before(until)) {
			until = s.queue[0].due
		}
		s.mu.Unlock()
		s.awaitChange(now, until)
	}
}

// awaitChange returns when the socket changes, or at until unless that is zero.
func (s *socket) awaitChange(now, until time.Time) {
	var due <-chan time.Time
	if !until.IsZero() {
		due = time.After(until.Sub(now))
	}
	select {
	case <-s.wake:
	case <-s.gone:
	case <-due:
	}
}

func (s *socket) WriteTo(b []byte, to net.Addr) (int, error) {
	udp, ok := to.(*net.UDPAddr)
	if !ok {
		return 0, &net.OpError{Op: "write", Net: "udp", Addr: to, Err: errors.New("no UDP address")}
	}
	if wakeup.IsClosed(s.gone) {
		return 0, net.ErrClosed
	}
	at := udp.AddrPort()
	s.net.sendPacket(s, netip.AddrPortFrom(at.Addr().Unmap(), at.Port()), append([]byte(nil), b...))
	return len(b), nil
}

func (s *socket) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	s.closed = true
	s.queue = nil
	close(s.gone)
	s.net.removeSocket(s)
	return nil
}

func (s *socket) LocalAddr() net.Addr { return s.udp }

func (s *socket) SetDeadline(t time.Time) error { return s.SetReadDeadline(t) }

func (s *socket) SetReadDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deadline = t
	wakeup.Send(s.wake)
	return nil
}

// SetWriteDeadline does nothing, because writes never block.
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

// Buffer sizes are ignored.
func (s *socket) SetReadBuffer(int) error  { return nil }
func (s *socket) SetWriteBuffer(int) error { return nil }
