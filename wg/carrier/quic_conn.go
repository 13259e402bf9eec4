package carrier

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/internal/wakeup"
)

// maxQueued limits the datagrams that wait for QUIC; further ones are dropped, as by a full socket
// buffer. maxQUICSize is the size of the longest datagram passed to QUIC.
const (
	maxQueued   = 512
	maxQUICSize = 1500
)

// quicConn is QUIC's share of a Socket, for one IP version.
type quicConn struct {
	socket *Socket
	local  *net.UDPAddr
	queue  chan quicDatagram
	free   sync.Pool // of *[maxQUICSize]byte

	mu       sync.Mutex
	closed   chan struct{}
	deadline time.Time     // read deadline; zero: none
	changed  chan struct{} // closed when the deadline changes
}

type quicDatagram struct {
	b    *[maxQUICSize]byte
	n    int
	from netip.AddrPort
}

func newQUICConn(s *Socket, ipv6 bool) *quicConn {
	local := &net.UDPAddr{IP: net.IPv4zero, Port: int(s.port)}
	if ipv6 {
		local.IP = net.IPv6unspecified
	}
	if p, ok := s.udp.(*plainBind); ok {
		local.IP = p.at.AsSlice()
	}
	return &quicConn{socket: s, local: local, queue: make(chan quicDatagram, maxQueued), closed: make(chan struct{}),
		changed: make(chan struct{}), free: sync.Pool{New: func() any { return new([maxQUICSize]byte) }}}
}

// queueDatagram drops the datagram if it is too long or the queue is full.
func (v *quicConn) queueDatagram(b []byte, from netip.AddrPort) {
	if len(b) > maxQUICSize {
		return
	}
	buf := v.free.Get().(*[maxQUICSize]byte)
	if !wakeup.TryPut(v.queue, quicDatagram{buf, copy(buf[:], b), from}) {
		v.free.Put(buf)
	}
}

func (v *quicConn) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		r, err := v.nextDatagram()
		if err != nil {
			return 0, nil, v.opError("read", err)
		}
		if r.b != nil {
			n := copy(p, r.b[:r.n])
			v.free.Put(r.b)
			return n, net.UDPAddrFromAddrPort(r.from), nil
		}
	}
}

// nextDatagram waits for a datagram. It returns the zero value if the deadline changes.
func (v *quicConn) nextDatagram() (quicDatagram, error) {
	v.mu.Lock()
	deadline, changed := v.deadline, v.changed
	v.mu.Unlock()
	if wakeup.IsClosed(v.closed) {
		return quicDatagram{}, net.ErrClosed
	}
	var expired <-chan time.Time
	if !deadline.IsZero() {
		left := time.Until(deadline)
		if left <= 0 {
			return quicDatagram{}, os.ErrDeadlineExceeded
		}
		timer := time.NewTimer(left)
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case <-v.closed:
		return quicDatagram{}, net.ErrClosed
	case <-v.socket.ended:
		return quicDatagram{}, net.ErrClosed
	case <-expired:
		return quicDatagram{}, os.ErrDeadlineExceeded
	case <-changed:
		return quicDatagram{}, nil
	case r := <-v.queue:
		return r, nil
	}
}

func (v *quicConn) WriteTo(p []byte, to net.Addr) (int, error) {
	if wakeup.IsClosed(v.closed) {
		return 0, v.opError("write", net.ErrClosed)
	}
	u, ok := to.(*net.UDPAddr)
	if !ok {
		return 0, v.opError("write", net.InvalidAddrError("not a UDP address"))
	}
	at := unmapped(u.AddrPort())
	if err := v.socket.sendDirect([][]byte{p}, &conn.StdNetEndpoint{AddrPort: at}); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (v *quicConn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "udp", Source: v.local, Err: err}
}

func (v *quicConn) LocalAddr() net.Addr { return v.local }

// SetReadBuffer and SetWriteBuffer do nothing, because wireguard-go's buffers are at least as large
// as QUIC needs. Without these methods QUIC prints a warning.
func (v *quicConn) SetReadBuffer(int) error  { return nil }
func (v *quicConn) SetWriteBuffer(int) error { return nil }

// Close closes this connection and leaves the Socket open.
func (v *quicConn) Close() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if wakeup.IsClosed(v.closed) {
		return v.opError("close", net.ErrClosed)
	}
	close(v.closed)
	return nil
}

func (v *quicConn) SetDeadline(t time.Time) error { return v.SetReadDeadline(t) }

// SetWriteDeadline does nothing, because writes do not block.
func (v *quicConn) SetWriteDeadline(time.Time) error { return nil }

func (v *quicConn) SetReadDeadline(t time.Time) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.deadline = t
	close(v.changed)
	v.changed = make(chan struct{})
	return nil
}
