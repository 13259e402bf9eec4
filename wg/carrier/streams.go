package carrier

import (
	"context"
	"io"
	"net/netip"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p/panics"
)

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
