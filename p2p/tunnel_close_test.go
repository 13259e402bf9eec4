package p2p

import (
	"context"
	"crypto/rand"
	"io"
	"net"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestClosedTunnelEndsThePeersWritesAndStillDelivers(t *testing.T) {
	for _, at := range []string{"/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1"} {
		tunnels := func(c *Config) { c.Tunnels, c.Listen = []string{"site/1"}, []string{at} }
		ingress, _ := start(t, tunnels)
		host, _ := start(t, tunnels)
		got := make(chan string, 1)
		host.Handle("site/1", func(ctx context.Context, _ peer.ID, c net.Conn) {
			defer context.AfterFunc(ctx, func() { c.Close() })()
			defer c.Close()
			_, _ = io.Copy(c, rand.Reader) // it can only fail
			last, _ := io.ReadAll(c)       // compared below
			got <- string(last)
		})
		_, err := ingress.Connect(ctxT(t), host.Addrs()[0])
		check(t, err)
		c, err := ingress.Open(ctxT(t), host.ID(), "site/1")
		check(t, err)
		_, err = io.CopyN(io.Discard, c, 1000)
		check(t, err)
		_, err = io.WriteString(c, "goodbye")
		check(t, err)
		check(t, c.Close())
		testwait.Until(t, 20*time.Second, "the download ends at "+at, func() bool { return len(got) > 0 })
		if last := <-got; last != "goodbye" {
			t.Errorf("at %s, the host has read %q", at, last)
		}
	}
}
