package p2p

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// numberedHellos presents a higher number each time, and remembers the last one that it has admitted.
type numberedHellos struct {
	sent, admitted, refused, gone atomic.Int64
	refuses                       atomic.Bool
}

func (h *numberedHellos) Hello(peer.ID) ([]byte, error) {
	return strconv.AppendInt(nil, h.sent.Add(1), 10), nil
}

func (h *numberedHellos) Admit(_ context.Context, _ peer.ID, hello []byte) (bool, error) {
	if h.refuses.Load() {
		h.refused.Add(1)
		return false, errors.New("not now")
	}
	number, err := strconv.ParseInt(string(hello), 10, 64)
	h.admitted.Store(number)
	return false, err
}

func (h *numberedHellos) Gone(peer.ID) { h.gone.Add(1) }

func TestAClientRenewsItsHelloOnTheSameConnection(t *testing.T) {
	for _, via := range []string{"/tcp/", "/quic-v1/"} {
		t.Run(via, func(t *testing.T) {
			seen := new(numberedHellos)
			node, _ := start(t, func(c *Config) { c.Admission = seen })
			client, _ := start(t, func(c *Config) {
				c.Admission, c.ClientOnly, c.Listen, c.tune.renewal = new(numberedHellos), true, nil, 5*time.Millisecond
			})
			_, err := client.Connect(ctxT(t), addrWith(t, node, via))
			check(t, err)
			conn := client.inner.Network().ConnsToPeer(node.ID())[0]
			eventually(t, "further hellos", func() bool { return seen.admitted.Load() > 3 })

			seen.refuses.Store(true)
			eventually(t, "refused hellos", func() bool { return seen.refused.Load() > 1 })
			before := seen.admitted.Load()
			seen.refuses.Store(false)
			eventually(t, "a hello after the refusals", func() bool { return seen.admitted.Load() > before })
			if conn.IsClosed() || seen.gone.Load() != 0 {
				t.Fatalf("the connection is closed: %v; calls of Gone: %d", conn.IsClosed(), seen.gone.Load())
			}

			check(t, client.Drop(node.ID(), "the test ends"))
			eventually(t, "the node forgets the client", func() bool { return seen.gone.Load() > 0 })
		})
	}
}

func TestOnlyAClientMayRenewItsHello(t *testing.T) {
	seen := new(numberedHellos)
	a, _ := start(t, func(c *Config) { c.Admission = seen })
	b, _ := start(t, func(c *Config) { c.Admission = new(numberedHellos) })
	_, err := b.Connect(ctxT(t), tcpAddr(t, a))
	check(t, err)
	if err := b.renewHello(b.inner.Network().ConnsToPeer(a.ID())[0]); err == nil || seen.admitted.Load() != 1 {
		t.Errorf("a node's second hello: %v; the last admitted one is number %d", err, seen.admitted.Load())
	}
}
