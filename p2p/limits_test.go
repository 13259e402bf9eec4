package p2p

import (
	"context"
	"fmt"
	"io"
	"net"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	trimmer "github.com/libp2p/go-libp2p/p2p/net/connmgr"
	ma "github.com/multiformats/go-multiaddr"
)

// On a host of any size, the connection limit exceeds the trimming threshold. Otherwise the node
// would refuse new peers for ever and never trim.
func TestSmallHostsAcceptManyConnections(t *testing.T) {
	scaling := rcmgr.DefaultLimits
	libp2p.SetDefaultServiceLimits(&scaling)
	for _, gib := range []int64{1, 2, 4, 8} {
		t.Run(fmt.Sprintf("%d GiB", gib), func(t *testing.T) {
			rm, err := rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(limitsFor(scaling.Scale(gib<<30/8, 512), testNet)), rcmgr.WithMetricsDisabled())
			check(t, err)
			defer rm.Close()
			for i := range connHigh + connHigh/2 {
				at := ma.StringCast(fmt.Sprintf("/ip4/11.0.%d.1/tcp/4001", i))
				c, err := rm.OpenConnection(network.DirInbound, true, at)
				if err == nil {
					err = c.SetPeer(peer.ID(fmt.Sprintf("peer %d", i)))
				}
				if err != nil {
					t.Fatalf("connection %d: %v", i+1, err)
				}
				defer c.Done()
				for range 4 { // what the multiplexer reserves for each stream of an idle member
					if err := c.PeerScope().ReserveMemory(256<<10, network.ReservationPriorityAlways); err != nil {
						t.Fatalf("reserving stream memory for connection %d failed: %v", i+1, err)
					}
				}
			}
		})
	}
}

// The library warns if its limit is below the connection manager's, so it must see the limit.
func TestLibrarySeesTheLimit(t *testing.T) {
	cfg := &Config{Network: testNet}
	conns, err := trimmer.NewConnManager(connLow, connHigh)
	check(t, err)
	defer conns.Close()
	rm, err := newResources(cfg, newGate(), nil, newActivePeers(conns, 1))
	check(t, err)
	defer rm.Close()
	l, ok := rm.(connmgr.GetConnLimiter)
	if !ok {
		t.Fatal("the resource manager does not implement GetConnLimiter")
	}
	if err := conns.CheckLimit(l); err != nil {
		t.Errorf("CheckLimit failed with this host's limits: %v", err)
	}
	small, err := trimmer.NewConnManager(1, l.GetConnLimit()+1)
	check(t, err)
	defer small.Close()
	if small.CheckLimit(l) == nil {
		t.Error("no warning for a connection manager that is above the limit")
	}
}

// Trimming keeps a client with an active stream, and drops peers that have only background streams.
func TestPeersInUseAreNotTrimmed(t *testing.T) {
	hub, _ := start(t, func(c *Config) {
		c.Background = []string{"probe/1"}
		c.tune.connLow, c.tune.connHigh, c.tune.connGrace = 2, 4, time.Nanosecond
	})
	echo := func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		io.Copy(c, c) // the other side checks the echo
	}
	hub.Handle("shell/1", echo)
	hub.Handle("probe/1", echo)
	works := func(c net.Conn) error {
		if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
			return err
		}
		if _, err := c.Write([]byte("hello")); err != nil {
			return err
		}
		_, err := io.ReadFull(c, make([]byte, 5))
		return err
	}
	client := func(protocols ...string) (*Node, net.Conn) {
		n, _ := start(t, func(c *Config) { c.ClientOnly, c.Listen = true, nil })
		if _, err := n.Connect(ctxT(t), hub.Addrs()[0]); err != nil {
			t.Fatal(err)
		}
		var last net.Conn
		for _, proto := range protocols {
			c, err := n.Open(ctxT(t), hub.ID(), proto)
			if err == nil {
				err = works(c)
			}
			check(t, err)
			last = c
		}
		return n, last
	}
	user, session := client("shell/1")
	for range 5 {
		client("probe/1", "probe/1", "probe/1")
	}
	hub.inner.ConnManager().TrimOpenConns(t.Context())
	eventually(t, "the idle peers are trimmed", func() bool { return len(hub.inner.Network().Conns()) <= 3 }) // two, and the one in use
	if err := works(session); err != nil {
		t.Errorf("trimming broke the active session: %v", err)
	}
	protected := func() bool { return hub.inner.ConnManager().IsProtected(user.ID(), "") }
	if !protected() {
		t.Error("the client with an active stream is not protected from trimming")
	}
	if err := session.Close(); err != nil {
		t.Error(err)
	}
	eventually(t, "the protection ends", func() bool { return !protected() })
}

// Strangers that keep streams open cannot fill a node with protected peers.
func TestFewPeersAreProtected(t *testing.T) {
	conns, err := trimmer.NewConnManager(connLow, connHigh)
	check(t, err)
	defer conns.Close()
	u := newActivePeers(conns, 3)
	var held []peer.ID
	for i := range 5 {
		p := peer.ID(fmt.Sprintf("peer %d", i))
		first, second := u.addStream(p), u.addStream(p) // of two streams of one peer
		if first && second {
			held = append(held, p)
		}
	}
	if len(held) != 3 {
		t.Fatalf("%d are protected, want 3", len(held))
	}
	for _, p := range slices.Concat(held, held) {
		if !conns.IsProtected(p, inUseTag) {
			t.Errorf("%s is not protected while it has a stream", p)
		}
		u.removeStream(p)
	}
	for _, p := range held {
		if conns.IsProtected(p, "") {
			t.Errorf("%s is protected without a stream", p)
		}
	}
	if !u.addStream("late") {
		t.Error("a new peer was not protected after the others closed their streams")
	}
}

// limitServices matches the limits of package libp2p.
func TestLimitsOfServicesAreTheLibrarys(t *testing.T) {
	want, got := rcmgr.DefaultLimits, rcmgr.DefaultLimits
	libp2p.SetDefaultServiceLimits(&want)
	limitServices(&got)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestNumerousProtocolExceedsTheLimitOfOthers(t *testing.T) {
	scaling := rcmgr.DefaultLimits
	limits := liftProtocolLimits(limitsFor(scaling.Scale(1<<30/8, 512), testNet), []string{"many/1"}, testNet)
	for name, fits := range map[string]bool{"many/1": true, "other/1": false} {
		rm, err := rcmgr.NewResourceManager(rcmgr.NewFixedLimiter(limits), rcmgr.WithMetricsDisabled())
		check(t, err)
		defer rm.Close()
		for i := 0; i < 200 && err == nil; i++ {
			var s network.StreamManagementScope
			if s, err = rm.OpenStream("peer", network.DirInbound); err == nil {
				defer s.Done()
				err = s.SetProtocol(protocolID(name, testNet))
			}
		}
		if (err == nil) != fits {
			t.Errorf("200 streams of %s from one peer: %v", name, err)
		}
	}
}
