package p2p

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
)

func TestTunnelsAreManyAndLeaveRoomForOtherStreams(t *testing.T) {
	for listen, want := range map[string]int{"/ip4/127.0.0.1/tcp/0": 5000, "/ip4/127.0.0.1/udp/0/quic-v1": 180} {
		configure := func(c *Config) { c.Listen, c.Tunnels, c.TunnelsPerPeer = []string{listen}, []string{"visit/1"}, 5000 }
		ingress, _ := start(t, configure)
		host, _ := start(t, configure)
		for _, proto := range []string{"visit/1", "probe/1"} {
			host.Handle(proto, func(_ context.Context, _ peer.ID, c net.Conn) {
				defer c.Close()
				io.Copy(c, c) // the other side checks the echo
			})
		}
		_, err := ingress.Connect(ctxT(t), host.Addrs()[0])
		check(t, err)
		open := func(proto string) error {
			c, err := ingress.Open(ctxT(t), host.ID(), proto)
			if err != nil {
				return err
			}
			t.Cleanup(func() { c.Close() })
			if _, err = c.Write([]byte{1}); err == nil {
				_, err = io.ReadFull(c, []byte{0})
			}
			return err
		}
		opened := -1
		for ; err == nil; opened++ {
			err = open("visit/1")
		}
		if _, named := errors.AsType[*LimitError](err); opened < want || !named || !errors.Is(err, network.ErrResourceLimitExceeded) {
			t.Errorf("%s: %d tunnels, want %d and then a refusal: %v", listen, opened, want, err)
		}
		for range 32 {
			check(t, open("probe/1"))
		}
	}
}
