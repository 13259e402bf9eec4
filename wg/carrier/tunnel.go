package carrier

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/forward"
)

// A stream carries frames: length (uint16, big endian, not 0) ‖ payload. The payload is a WireGuard
// datagram or a greeting:
//
//	10 ‖ session (8) ‖ key (32) ‖ number of addresses (1) ‖ number of own addresses (1) ‖ address (18) each
//
// A greeting contains the secret for probes to its sender, and the sender's addresses: first its
// own, then those that other hosts have observed. Each side starts with a greeting, and sends
// another when its addresses change.
const (
	greetingByte = 0x10
	greetingSize = 43 // without addresses
	maxFrame     = 1<<16 - 1
	streamBuffer = 64 << 10
)

// maxStreamQueue limits the datagrams that wait for a stream. Further ones are dropped, because TCP
// inside the tunnel slows down on loss but not on delay.
const maxStreamQueue = 256

type greeting struct {
	probeSecret
	addressList
}

// addressList lists the addresses at which a host may be reachable.
type addressList struct {
	addrs []netip.AddrPort
	own   int // number of leading addrs that are the host's own
}

func (g greeting) marshal() []byte {
	addrs := g.addrs[:min(len(g.addrs), maxCandidates)]
	b := append(make([]byte, 0, greetingSize+len(addrs)*addrSize), greetingByte)
	b = binary.BigEndian.AppendUint64(b, g.session)
	b = append(b, g.key[:]...)
	b = append(b, byte(len(addrs)), byte(min(g.own, len(addrs))))
	for _, a := range addrs {
		b = appendAddr(b, a)
	}
	return b
}

func parseGreeting(b []byte) (greeting, error) {
	if len(b) < greetingSize || b[0] != greetingByte || b[41] > maxCandidates || b[42] > b[41] || len(b) != greetingSize+int(b[41])*addrSize {
		return greeting{}, fmt.Errorf("carrier: greeting of %d bytes is malformed", len(b))
	}
	g := greeting{session: binary.BigEndian.Uint64(b[1:]), key: [32]byte(b[9:41])}
	for i := range int(b[41]) {
		a := readAddr(b[greetingSize+i*addrSize:])
		if !a.IsValid() {
			continue
		}
		g.addrs = append(g.addrs, a)
		if i < int(b[42]) {
			g.own++
		}
	}
	if g.probeSecret == (probeSecret{}) {
		return greeting{}, errors.New("carrier: greeting without a key")
	}
	return g, nil
}

// tunnel is a stream to a host, with its send queue.
type tunnel struct {
	stream    io.ReadWriteCloser
	queue     chan []byte // frame payloads
	ended     chan struct{}
	closeOnce sync.Once
}

func newTunnel(stream io.ReadWriteCloser) *tunnel {
	return &tunnel{stream: stream, queue: make(chan []byte, maxStreamQueue), ended: make(chan struct{})}
}

func (t *tunnel) close() {
	t.closeOnce.Do(func() {
		close(t.ended)
		t.stream.Close() // a failure loses only datagrams
	})
}

// tryQueue takes ownership of b, and drops it if the queue is full.
func (t *tunnel) tryQueue(b []byte) {
	wakeup.TryPut(t.queue, b)
}

// writeLoop sends queued frames until the tunnel is closed.
func (t *tunnel) writeLoop() error {
	w := bufio.NewWriterSize(t.stream, streamBuffer)
	for {
		select {
		case <-t.ended:
			return nil
		case b := <-t.queue:
			err := writeFrame(w, b)
			if err == nil && len(t.queue) == 0 {
				err = w.Flush()
			}
			if err != nil {
				return err
			}
		}
	}
}

func writeFrame(w io.Writer, b []byte) error {
	if _, err := w.Write(binary.BigEndian.AppendUint16(nil, uint16(len(b)))); err != nil {
		return err
	}
	_, err := w.Write(b)
	return err
}

// readLoop passes frames to greet or datagram until the stream ends. Neither may retain its input.
func (t *tunnel) readLoop(greet func(greeting), datagram func([]byte)) error {
	r := bufio.NewReaderSize(t.stream, streamBuffer)
	buf := make([]byte, maxFrame)
	for {
		b, err := readFrame(r, buf)
		if err != nil {
			return err
		}
		if forward.Is(b) {
			datagram(b)
			continue
		}
		g, err := parseGreeting(b)
		if err != nil {
			return err
		}
		greet(g)
	}
}

// readFrame reads a frame into buf, which must have room for maxFrame bytes.
func readFrame(r io.Reader, buf []byte) ([]byte, error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint16(size[:]))
	if n == 0 {
		return nil, errors.New("carrier: empty frame")
	}
	_, err := io.ReadFull(r, buf[:n])
	return buf[:n], err
}

// Accept serves a stream that a host has opened, and returns when the stream ends. The caller must
// have checked that the host is a member.
func (c *Carrier) Accept(id peer.ID, stream io.ReadWriteCloser) {
	at := Address(id)
	c.mu.Lock()
	ctx := c.ctx
	var h *host
	if ctx != nil {
		h = c.startSession(id, at)
	}
	if h == nil {
		c.mu.Unlock()
		stream.Close()
		return
	}
	c.tasks.Add(1)
	c.mu.Unlock()
	defer c.tasks.Done()
	c.serveTunnel(ctx, h, at, stream)
}

func (c *Carrier) serveTunnel(ctx context.Context, h *host, at netip.AddrPort, stream io.ReadWriteCloser) {
	t := newTunnel(stream)
	stop := context.AfterFunc(ctx, t.close)
	defer stop()
	h.attachTunnel(t, c.localAddresses())
	defer h.detachTunnel(t)
	var writing sync.WaitGroup
	writing.Go(func() {
		defer panics.Contain(panics.Packet, func(error) { t.close() })
		if err := t.writeLoop(); err != nil {
			t.close()
		}
	})
	err := t.readLoop(func(g greeting) {
		h.handleGreeting(g, c.cfg.Seen(h.id), c.isMeshAddress)
		wakeup.Send(c.wake)
	}, func(b []byte) {
		h.markUsed(c.cfg.Now())
		if c.deliverToStation(b, at) {
			c.injectDatagram(b, at)
		}
	})
	t.close()
	writing.Wait()
	c.cfg.Log.Debug("mesh: stream ended", "host", h.id, "err", err)
}

// openStream opens a stream to h and serves it until it ends.
func (c *Carrier) openStream(ctx context.Context, h *host, at netip.AddrPort) {
	defer panics.Contain(panics.Stream, nil)
	opening, cancel := context.WithTimeout(ctx, openTimeout)
	stream, err := c.cfg.Streams.OpenStream(opening, h.id)
	cancel()
	h.finishOpening(c.cfg.Now(), err)
	if err != nil {
		c.cfg.Log.Debug("mesh: cannot open a stream", "host", h.id, "err", err)
		return
	}
	c.serveTunnel(ctx, h, at, stream)
}
