package carrier

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/forward"
)

// Socket is a node's single UDP port, shared by WireGuard, probes and QUIC. While the [Bind] of a
// device in this process is open, the Bind reads the socket into the device's own buffers. At other
// times the Socket reads it.
type Socket struct {
	udp       conn.Bind
	port      uint16
	ipSockets []*ipSocket
	quic      [2]atomic.Pointer[quicConn] // IPv4, IPv6; nil: no listener
	ended     chan struct{}
	reads     sync.WaitGroup

	handler atomic.Pointer[handler]

	mu          sync.Mutex
	bindOpen    bool          // a Bind is reading
	bindChanged chan struct{} // closed when bindOpen changes
}

// handler receives everything except QUIC. Neither function may retain b. datagram returns the
// source, and whether the datagram is for the device of the open Bind.
type handler struct {
	probe    func(b []byte, from netip.AddrPort)
	datagram func(b []byte, from netip.AddrPort) (netip.AddrPort, bool)
}

// ipSocket is one of the underlying sockets, IPv4 or IPv6.
type ipSocket struct {
	receive conn.ReceiveFunc
	reader  chan struct{} // a lock of capacity 1, held by the goroutine that reads
}

// Listen opens a UDP port (0 picks a free one) on at, or on all addresses if at is invalid.
func Listen(port uint16, at netip.Addr) (*Socket, error) {
	if at.IsValid() && !at.IsUnspecified() {
		return ListenWith(&plainBind{at: at}, port)
	}
	return ListenWith(&dualBind{Bind: conn.NewStdNetBind()}, port)
}

// ListenWith opens a port of udp, which may be simulated.
func ListenWith(udp conn.Bind, port uint16) (*Socket, error) {
	s := &Socket{udp: udp, ended: make(chan struct{}), bindChanged: make(chan struct{})}
	receivers, bound, err := s.udp.Open(port)
	if err != nil {
		return nil, fmt.Errorf("carrier: listen on UDP port %d: %w", port, err)
	}
	s.port = bound
	for _, r := range receivers {
		l := &ipSocket{receive: r, reader: make(chan struct{}, 1)}
		s.ipSockets = append(s.ipSockets, l)
		s.reads.Go(func() { s.readLoop(l) })
	}
	return s, nil
}

// Port returns the local port.
func (s *Socket) Port() uint16 { return s.port }

// ListenUDP returns a connection that receives the socket's QUIC datagrams, for "udp4" or "udp6".
// Closing it leaves the socket open. If at is not the socket's address, or such a connection is
// already open, ListenUDP opens an ordinary UDP socket instead.
func (s *Socket) ListenUDP(network string, at *net.UDPAddr) (net.PacketConn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	share := &s.quic[boolToInt(network == "udp6")]
	v := newQUICConn(s, network == "udp6")
	ours := v.local.IP.Equal(at.IP) && (at.Port == 0 || at.Port == int(s.port))
	if old := share.Load(); !ours || wakeup.IsClosed(s.ended) || old != nil && !wakeup.IsClosed(old.closed) {
		c, err := net.ListenUDP(network, at)
		if err != nil {
			return nil, err
		}
		return c, nil
	}
	share.Store(v)
	return v, nil
}

// Close closes the socket and stops its readers.
func (s *Socket) Close() error {
	s.mu.Lock()
	if wakeup.IsClosed(s.ended) {
		s.mu.Unlock()
		return nil
	}
	close(s.ended)
	s.mu.Unlock()
	err := s.udp.Close()
	s.reads.Wait()
	return err
}

// setBindOpen records whether a Bind reads the socket, and wakes the current readers.
func (s *Socket) setBindOpen(open bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case wakeup.IsClosed(s.ended):
		return net.ErrClosed
	case open && s.bindOpen:
		return conn.ErrBindAlreadyOpen
	}
	s.bindOpen = open
	close(s.bindChanged)
	s.bindChanged = make(chan struct{})
	for _, to := range s.loopbackAddresses() {
		// If this wake-up is lost, the next datagram from any source wakes the reader.
		_ = s.udp.Send([][]byte{{0}}, &conn.StdNetEndpoint{AddrPort: to})
	}
	return nil
}

// loopbackAddresses returns an address for each ipSocket at which it can reach itself.
func (s *Socket) loopbackAddresses() []netip.AddrPort {
	if p, ok := s.udp.(*plainBind); ok {
		return []netip.AddrPort{netip.AddrPortFrom(p.at, s.port)}
	}
	return []netip.AddrPort{
		netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), s.port),
		netip.AddrPortFrom(netip.IPv6Loopback(), s.port),
	}
}

// bindState reports whether a Bind reads, and returns a channel that is closed on a change.
func (s *Socket) bindState() (bindReads bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bindOpen, s.bindChanged
}

// readLoop reads l whenever no Bind is open.
func (s *Socket) readLoop(l *ipSocket) {
	for {
		bindReads, changed := s.bindState()
		if bindReads {
			select {
			case <-s.ended:
				return
			case <-changed:
			}
			continue
		}
		if s.readUntilBindOpens(l) {
			return
		}
	}
}

// readUntilBindOpens returns true if the socket was closed instead.
func (s *Socket) readUntilBindOpens(l *ipSocket) bool {
	select {
	case <-s.ended:
		return true
	case l.reader <- struct{}{}:
	}
	defer func() { <-l.reader }()
	n := s.udp.BatchSize()
	packets, sizes, eps := make([][]byte, n), make([]int, n), make([]conn.Endpoint, n)
	for i := range packets {
		packets[i] = make([]byte, maxDatagram)
	}
	for {
		if bindReads, _ := s.bindState(); bindReads {
			return false
		}
		if _, err := s.readBatch(l, packets, sizes, eps); errors.Is(err, net.ErrClosed) {
			return true
		}
	}
}

// maxDatagram is the size of a read buffer. The kernel may coalesce several datagrams into one.
const maxDatagram = 1<<16 - 1

// readBatch reads and dispatches a batch. It zeroes the size of each datagram not for the device.
func (s *Socket) readBatch(l *ipSocket, packets [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	n, err := l.receive(packets, sizes, eps)
	if err != nil {
		return 0, err
	}
	for i := range n {
		if sizes[i] == 0 {
			continue
		}
		at, ok := eps[i].(*conn.StdNetEndpoint)
		if !ok {
			sizes[i] = 0
			continue
		}
		from := unmapped(at.AddrPort)
		if remote, own := s.dispatchDatagram(packets[i][:sizes[i]], from); own {
			eps[i] = &endpoint{to: remote, std: at}
		} else {
			sizes[i] = 0
		}
	}
	return n, nil
}

// dispatchDatagram routes one datagram by protocol. If own is true, the datagram is for the device,
// and remote is its source.
func (s *Socket) dispatchDatagram(b []byte, from netip.AddrPort) (remote netip.AddrPort, own bool) {
	defer panics.Contain(panics.Packet, func(error) { own = false })
	h := s.handler.Load()
	switch {
	case forward.Is(b):
		if h != nil {
			return h.datagram(b, from)
		}
	case isProbe(b):
		if h != nil {
			h.probe(b, from)
		}
	case b[0]&0x40 != 0:
		if v := s.quic[boolToInt(from.Addr().Is6())].Load(); v != nil {
			v.queueDatagram(b, from)
		}
	}
	return netip.AddrPort{}, false
}

// sendDirect sends datagrams directly to a real address.
func (s *Socket) sendDirect(bufs [][]byte, to *conn.StdNetEndpoint) error {
	err := s.udp.Send(bufs, to)
	if offload, ok := errors.AsType[conn.ErrUDPGSODisabled](err); ok {
		return offload.RetryErr
	}
	return err
}
