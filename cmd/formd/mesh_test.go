package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/net/nodemesh"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/carrier"
)

// meshed is a client with a carrier, like the background process of form.
type meshed struct {
	*client
	socket  *carrier.Socket
	carrier *carrier.Carrier
}

func newMeshed(t *testing.T, c *client) *meshed {
	t.Helper()
	socket, err := carrier.Listen(0, netip.MustParseAddr("127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	out := &meshed{client: c, socket: socket}
	out.carrier, err = carrier.New(carrier.Config{Socket: socket, Streams: out, Now: boottime.Now})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- out.carrier.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, socket.Close()); err != nil {
			t.Error(err)
		}
	})
	return out
}

// An admitted owner's client finds a direct path to the port that the node shares with QUIC.
func TestClientReachesTheMeshPort(t *testing.T) {
	t.Parallel()
	p := newProc(t, "--accept", "any").start()
	c := newClient(t, p.describe().Network.NetworkID())
	c.to(p)
	m := newMeshed(t, c)
	host := peer.ID(p.key.PeerID())
	m.carrier.SetHosts([]peer.ID{host})
	m.carrier.SetStations([32]byte{}, map[string]carrier.Station{"it": {Public: [32]byte{1}, Deliver: func([]byte, netip.AddrPort) {}}})
	isQUICPort := func(at netip.AddrPort) bool {
		return strings.Contains(strings.Join(p.addrs, " "), fmt.Sprintf("/ip4/%s/udp/%d/quic-v1", at.Addr(), at.Port()))
	}
	testwait.UntilNil(t, 20*time.Second, "a straight path", func() error {
		initiation := make([]byte, 148)
		initiation[0] = 1
		m.carrier.Send("it", initiation, carrier.Address(host))
		paths := m.carrier.Paths()
		if len(paths) != 1 || !isQUICPort(paths[0].Straight) || paths[0].Punched || !paths[0].Stream || paths[0].Relayed {
			return errors.New(strings.TrimSpace(strings.Join(p.addrs, " ")))
		}
		return nil
	})
}

func (m *meshed) OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error) {
	return m.node.OpenWithoutUDP(ctx, host, nodemesh.Proto)
}
