package p2p

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"
)

// Once a direct path to a relayed member is known, streams use it. Streams that replace datagrams
// do not, because they would fail with that path.
func TestStraighten(t *testing.T) {
	var met atomic.Bool
	_, ends := relayedUntil(t, 2, nil, &met)
	a, b := ends[0], ends[1]
	b.Handle("echo", func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		_, _ = io.Copy(c, c) // nothing is sent
	})
	openRelayed(t, a, b.ID(), "echo")
	if got := a.RelayedPeers(); !slices.Equal(got, []peer.ID{b.ID()}) {
		t.Fatalf("relayed are %v, want %s", got, b.ID())
	}
	port, err := ma.StringCast(quicAddr(t, b)).ValueForProtocol(ma.P_UDP)
	check(t, err)
	n, err := strconv.ParseUint(port, 10, 16)
	check(t, err)
	at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(n))
	if err := a.ConnectDirect(ctxT(t), b.ID(), at); err == nil {
		t.Error("ConnectDirect succeeded although no direct path exists")
	}
	met.Store(true)
	check(t, a.ConnectDirect(ctxT(t), b.ID(), at))
	eventually(t, "neither node uses the relay", func() bool { return len(a.RelayedPeers()) == 0 && len(b.RelayedPeers()) == 0 })
	s, err := a.Open(ctxT(t), b.ID(), "echo")
	check(t, err)
	if s.(streamConn).Relayed() {
		t.Error("a stream uses the relay although a direct path exists")
	}
	apart, err := a.OpenWithoutUDP(ctxT(t), b.ID(), "echo")
	check(t, err)
	// By now they may have met by TCP too.
	if by := apart.(streamConn).Conn(); !isRelayed(by) && !hasProtocol(by.RemoteMultiaddr(), ma.P_TCP) {
		t.Errorf("a stream from OpenWithoutUDP uses %s, want the relay or TCP", by.RemoteMultiaddr())
	}
	if err := errors.Join(s.Close(), apart.Close()); err != nil {
		t.Error(err)
	}
}
