package p2p

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"
)

// droppingProxy forwards TCP connections until it is switched to dropping everything, even their
// close.
type droppingProxy struct {
	net.Listener
	swallows atomic.Bool
}

func newDroppingProxy(t *testing.T, to string) *droppingProxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	s := &droppingProxy{Listener: l}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", to)
			if err != nil {
				_ = in.Close()
				return
			}
			go s.carry(in, out)
			go s.carry(out, in)
		}
	}()
	return s
}

func (s *droppingProxy) carry(from, to net.Conn) {
	defer func() { _, _ = from.Close(), to.Close() }()
	buf := make([]byte, 4096)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		if s.swallows.Load() {
			_, _ = io.Copy(io.Discard, from) // until its own side closes
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// After a sleep, a node replaces dead connections long before they time out, and keeps live ones.
func TestRecheckReplacesDeadConnections(t *testing.T) {
	a, _ := start(t, nil)
	c, _ := start(t, nil)
	real, err := ma.NewMultiaddr(tcpAddr(t, a))
	check(t, err)
	port, err := real.ValueForProtocol(ma.P_TCP)
	check(t, err)
	road := newDroppingProxy(t, "127.0.0.1:"+port)
	_, roadPort, err := net.SplitHostPort(road.Addr().String())
	check(t, err)
	b, _ := start(t, func(cfg *Config) {
		cfg.tune.pingTimeout = 3 * time.Second
		cfg.Bootstrap = []string{"/ip4/127.0.0.1/tcp/" + roadPort + "/p2p/" + a.ID().String(), tcpAddr(t, c)}
	})
	eventually(t, "both peers", func() bool { return len(b.Peers()) == 2 })
	over := func(p peer.ID) (conns []network.Conn) { return b.inner.Network().ConnsToPeer(p) }
	dead := func(p peer.ID) bool { // all connections go through the proxy
		for _, c := range over(p) {
			if port, err := c.RemoteMultiaddr().ValueForProtocol(ma.P_TCP); err != nil || port != roadPort {
				return false
			}
		}
		return len(over(p)) > 0
	}
	if !dead(a.ID()) {
		t.Fatal("a and b are not connected only through the proxy")
	}
	kept := over(c.ID())[0]

	road.swallows.Store(true)
	b.Recheck()
	eventually(t, "a working connection to a", func() bool {
		for _, c := range over(a.ID()) {
			if _, err := pingConn(ctxT(t), c, 1); err == nil {
				return len(b.Peers()) == 2
			}
		}
		return false
	})
	if dead(a.ID()) {
		t.Error("Recheck left only dead connections to the peer")
	}
	if kept.IsClosed() {
		t.Error("Recheck closed a working connection")
	}
}

// After a sleep, a peer is dialled at once, however often it was unreachable.
func TestRecheckResetsBackoff(t *testing.T) {
	b := testBook(testPeerInfo(1))
	for range 6 {
		b.markDialFailed(testPeerInfo(1).ID, t0, false)
	}
	if dial, _ := b.planDials(t0); len(dial) != 0 {
		t.Fatalf("the plan dials %v during the backoff", dial)
	}
	b.resetBackoff(t0)
	if dial, _ := b.planDials(t0); len(dial) != 1 || dial[0].ID != testPeerInfo(1).ID {
		t.Fatalf("after the backoff was reset the plan dials %v, want peer 1", dial)
	}
}
