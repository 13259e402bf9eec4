package carrier

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/internal/wakeup"
)

// maxInjected limits the datagrams from streams that wait for the device.
const maxInjected = 512

// Bind connects the WireGuard device in this process to the carrier. It always uses the socket's
// port, and ignores the port configured on the device.
type Bind struct {
	c *Carrier

	mu    sync.Mutex
	ended chan struct{} // closed by Close; nil while the Bind is closed
}

// Bind returns the carrier's Bind. Only one device can have it open.
func (c *Carrier) Bind() *Bind { return &Bind{c: c} }

// Open implements conn.Bind.
func (b *Bind) Open(uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.c.cfg.Socket
	if err := s.setBindOpen(true); err != nil {
		return nil, 0, err
	}
	ended := make(chan struct{})
	b.ended = ended
	var fns []conn.ReceiveFunc
	for _, l := range s.ipSockets {
		fns = append(fns, func(packets [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
			return s.readForDevice(ended, l, packets, sizes, eps)
		})
	}
	return append(fns, b.c.receiveInjected(ended)), s.port, nil
}

// readForDevice returns the next batch with a datagram for the device, or fails once ended closes.
func (s *Socket) readForDevice(ended <-chan struct{}, l *ipSocket, packets [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	select {
	case <-ended:
		return 0, net.ErrClosed
	case l.reader <- struct{}{}:
	}
	defer func() { <-l.reader }()
	for {
		if wakeup.IsClosed(ended) {
			return 0, net.ErrClosed
		}
		n, err := s.readBatch(l, packets, sizes, eps)
		if err != nil {
			return 0, err
		}
		if wakeup.IsClosed(ended) {
			return 0, net.ErrClosed
		}
		for _, size := range sizes[:n] {
			if size > 0 {
				return n, nil
			}
		}
	}
}

func (c *Carrier) receiveInjected(ended <-chan struct{}) conn.ReceiveFunc {
	return func(packets [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
		select {
		case <-ended:
			return 0, net.ErrClosed
		case d := <-c.injected:
			sizes[0], eps[0] = copy(packets[0], d.b), &endpoint{to: d.from}
			return 1, nil
		}
	}
}

type injectedDatagram struct {
	b    []byte
	from netip.AddrPort
}

// injectDatagram queues a datagram for the device, or drops it if the queue is full.
func (c *Carrier) injectDatagram(b []byte, from netip.AddrPort) {
	wakeup.TryPut(c.injected, injectedDatagram{append([]byte(nil), b...), from})
}

// Close implements conn.Bind.
func (b *Bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended == nil {
		return nil
	}
	close(b.ended)
	b.ended = nil
	if err := b.c.cfg.Socket.setBindOpen(false); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil // the socket is already closed
}

// SetMark implements conn.Bind.
func (b *Bind) SetMark(mark uint32) error { return b.c.cfg.Socket.udp.SetMark(mark) }

// Send implements conn.Bind.
func (b *Bind) Send(bufs [][]byte, to conn.Endpoint) error {
	e := b.c.resolveHost(to.(*endpoint))
	for _, p := range bufs {
		b.c.table.Out(p, ownDevice, e.to)
	}
	return b.c.routeDatagrams(bufs, e)
}

// ParseEndpoint implements conn.Bind.
func (b *Bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil {
		return nil, fmt.Errorf("carrier: endpoint: %w", err)
	}
	if a = unmapped(a); IsHost(a) {
		return &endpoint{to: a}, nil
	}
	return &endpoint{to: a, std: &conn.StdNetEndpoint{AddrPort: a}}, nil
}

// BatchSize implements conn.Bind.
func (b *Bind) BatchSize() int { return b.c.cfg.Socket.udp.BatchSize() }

// endpoint is the address of a device's peer: a host's virtual address, or a real one.
type endpoint struct {
	to  netip.AddrPort
	std *conn.StdNetEndpoint // includes the local source address; nil for hosts
}

func (e *endpoint) ClearSrc() {
	if e.std != nil {
		e.std.ClearSrc()
	}
}

func (e *endpoint) SrcToString() string {
	if e.std == nil {
		return ""
	}
	return e.std.SrcToString()
}

func (e *endpoint) SrcIP() netip.Addr {
	if e.std == nil {
		return netip.Addr{}
	}
	return e.std.SrcIP()
}

func (e *endpoint) DstToString() string { return e.to.String() }
func (e *endpoint) DstIP() netip.Addr   { return e.to.Addr() }

// DstToBytes identifies the endpoint for WireGuard's cookies and rate limits.
func (e *endpoint) DstToBytes() []byte {
	b, err := e.to.MarshalBinary()
	if err != nil {
		return nil // MarshalBinary never fails
	}
	return b
}
