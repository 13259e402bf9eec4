package p2p

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/wakeup"
)

func TestBulkDataArrivesWithAndWithoutEchoes(t *testing.T) {
	data := make([]byte, 4<<20)
	rand.Read(data)
	for _, lacksEchoes := range []bool{false, true} {
		holder, _ := start(t, func(c *Config) { c.Bulk = []string{"copy/1"} })
		standby, _ := start(t, func(*Config) {})
		echoesEnded, got := make(chan struct{}), make(chan []byte, 1)
		standby.Handle(protoEcho, func(ctx context.Context, from peer.ID, c net.Conn) {
			defer close(echoesEnded)
			serveEcho(ctx, from, c)
		})
		if lacksEchoes {
			standby.host.RemoveStreamHandler(protocolID(protoEcho, standby.cfg.Network))
		}
		standby.Handle("copy/1", func(_ context.Context, _ peer.ID, c net.Conn) {
			defer c.Close()
			all, _ := io.ReadAll(c) // compared below
			got <- all
		})
		_, err := holder.Connect(ctxT(t), standby.Addrs()[0])
		check(t, err)
		c, err := holder.Open(ctxT(t), standby.ID(), "copy/1")
		check(t, err)
		_, err = c.Write(data)
		check(t, err)
		c.Close()
		if !bytes.Equal(<-got, data) {
			t.Errorf("peer without echoes: %v; other data has arrived", lacksEchoes)
		}
		testwait.Until(t, 20*time.Second, "the echoes to end with the last stream", func() bool { return lacksEchoes || wakeup.IsClosed(echoesEnded) })
	}
}
