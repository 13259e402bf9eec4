package wgtest

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/internal/wakeup"
)

// Wire is an in-memory network that delivers a datagram to the Bind with its destination address.
// Like a real network, it drops datagrams that are not read in time.
type Wire struct {
	mu    sync.Mutex
	binds map[netip.AddrPort]*Bind
	tap   func(b []byte, from, to netip.AddrPort) (pass bool)
}

// NewWire returns an empty network. tap, if not nil, decides whether each datagram arrives.
func NewWire(tap func(b []byte, from, to netip.AddrPort) (pass bool)) *Wire {
	return &Wire{binds: map[netip.AddrPort]*Bind{}, tap: tap}
}

// Bind returns a new Bind with the given address.
func (w *Wire) Bind(at netip.AddrPort) *Bind {
	b := &Bind{wire: w, at: at}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.binds[at] = b
	return b
}

// Send delivers a datagram if the tap lets it pass.
func (w *Wire) Send(b []byte, from, to netip.AddrPort) {
	if w.tap == nil || w.tap(b, from, to) {
		w.Deliver(b, from, to)
	}
}

// Deliver delivers a datagram without calling the tap.
func (w *Wire) Deliver(b []byte, from, to netip.AddrPort) {
	w.mu.Lock()
	dst := w.binds[to]
	w.mu.Unlock()
	if dst != nil {
		dst.queueDatagram(b, from)
	}
}

type datagram struct {
	b    []byte
	from netip.AddrPort
}

// Bind implements conn.Bind on a [Wire].
type Bind struct {
	wire *Wire

	mu    sync.Mutex
	at    netip.AddrPort
	queue chan datagram // nil: closed
	ended chan struct{}
}

// Move changes the Bind's address, as when a machine roams.
func (b *Bind) Move(to netip.AddrPort) {
	b.wire.mu.Lock()
	defer b.wire.mu.Unlock()
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.wire.binds, b.at)
	b.at = to
	b.wire.binds[to] = b
}

func (b *Bind) queueDatagram(p []byte, from netip.AddrPort) {
	b.mu.Lock()
	defer b.mu.Unlock()
	wakeup.TryPut(b.queue, datagram{slices.Clone(p), from})
}

// Open implements conn.Bind.
func (b *Bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.queue != nil {
		return nil, 0, conn.ErrBindAlreadyOpen
	}
	queue, ended := make(chan datagram, 1024), make(chan struct{})
	b.queue, b.ended = queue, ended
	receive := func(packets [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
		select {
		case <-ended:
			return 0, net.ErrClosed
		case d := <-queue:
			sizes[0] = copy(packets[0], d.b)
			eps[0] = &conn.StdNetEndpoint{AddrPort: d.from}
			return 1, nil
		}
	}
	return []conn.ReceiveFunc{receive}, b.at.Port(), nil
}

// Close implements conn.Bind.
func (b *Bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.queue != nil {
		close(b.ended)
		b.queue = nil
	}
	return nil
}

// SetMark implements conn.Bind.
func (b *Bind) SetMark(uint32) error { return nil }

// Send implements conn.Bind.
func (b *Bind) Send(bufs [][]byte, to conn.Endpoint) error {
	b.mu.Lock()
	from := b.at
	b.mu.Unlock()
	for _, p := range bufs {
		b.wire.Send(p, from, to.(*conn.StdNetEndpoint).AddrPort)
	}
	return nil
}

// ParseEndpoint implements conn.Bind.
func (b *Bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	a, err := netip.ParseAddrPort(s)
	return &conn.StdNetEndpoint{AddrPort: a}, err
}

// BatchSize implements conn.Bind.
func (b *Bind) BatchSize() int { return 1 }
