package carrier

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/wg/wgtest"
)

// internet is a public node and two nodes behind separate NATs, in network namespaces.
type internet struct {
	*world
	public, a, b *node
	natA, natB   *wgtest.Namespace
}

// newInternet passes masquerade to [wgtest.Namespace.NAT].
func newInternet(t *testing.T, masquerade string) *internet {
	wan := wgtest.NewNamespace(t, "wan")
	routes(wan)
	in := &internet{world: newWorld(t)}
	r := wgtest.NewNamespace(t, "r")
	wgtest.Link(wan, "r", "203.0.113.9/30", r, "eth0", "203.0.113.10/30")
	r.Run("ip", "route", "add", "default", "via", "203.0.113.9")
	in.public = in.at(0, r, "203.0.113.10")
	for i, side := range []struct {
		nat  **wgtest.Namespace
		node **node
	}{{&in.natA, &in.a}, {&in.natB, &in.b}} {
		nat := wgtest.NewNamespace(t, fmt.Sprint("nat", i))
		routes(nat)
		wgtest.Link(wan, fmt.Sprint("nat", i), fmt.Sprintf("203.0.113.%d/30", 1+4*i), nat, "wan0", fmt.Sprintf("203.0.113.%d/30", 2+4*i))
		nat.Run("ip", "route", "add", "default", "via", fmt.Sprintf("203.0.113.%d", 1+4*i))
		nat.NAT("wan0", masquerade)
		host := wgtest.NewNamespace(t, fmt.Sprint("host", i))
		wgtest.Link(nat, "lan0", fmt.Sprintf("10.%d.0.1/24", 1+i), host, "eth0", fmt.Sprintf("10.%d.0.2/24", 1+i))
		host.Run("ip", "route", "add", "default", "via", fmt.Sprintf("10.%d.0.1", 1+i))
		*side.nat, *side.node = nat, in.at(byte(1+i), host, fmt.Sprintf("10.%d.0.2", 1+i))
	}
	in.knowEachOther()
	return in
}

func routes(n *wgtest.Namespace) { n.Run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward") }

// at creates node n in a namespace.
func (in *internet) at(n byte, ns *wgtest.Namespace, home string) *node {
	in.t.Helper()
	var socket *Socket
	if err := ns.Do(func() (err error) {
		socket, err = Listen(0, netip.Addr{})
		return err
	}); err != nil {
		in.t.Fatal(err)
	}
	return in.join(n, socket, netip.MustParseAddr(home))
}

// Two nodes behind port-preserving NATs learn their addresses from the public node and punch a
// path. When UDP is cut they use the stream, and they return to the path afterwards.
func TestPunchedPath(t *testing.T) {
	in := newInternet(t, "")
	in.mu.Lock()
	in.witness = []peer.ID{in.public.id}
	in.mu.Unlock()
	in.a.echo(in.b, 16)
	in.until("both nodes have a direct path", func() bool { return in.a.hasDirectPath(in.b) && in.b.hasDirectPath(in.a) })
	for _, p := range in.a.carrier.Paths() {
		if want := p.Host == in.b.id; p.Punched != want || !p.Straight.IsValid() {
			t.Errorf("a reaches %s by %+v", p.Host, p)
		}
	}
	in.a.echo(in.b, 1<<18)
	if !in.a.hasDirectPath(in.b) {
		t.Error("the punched path was lost during a bulk transfer")
	}
	stop := in.keepBusy(in.a, in.b)
	in.natA.Run("nft", "insert rule ip filter forward meta l4proto udp drop")
	cut := time.Now()
	in.until("both nodes give up the direct path", func() bool { return !in.a.hasDirectPath(in.b) && !in.b.hasDirectPath(in.a) })
	t.Logf("the direct path was given up after %s", time.Since(cut))
	in.a.echo(in.b, 1<<16)
	in.natA.Run("nft", "flush chain ip filter forward")
	in.natA.Run("nft", "add rule ip filter forward iifname wan0 ct state new drop")
	in.until("both nodes have a direct path again", func() bool { return in.a.hasDirectPath(in.b) && in.b.hasDirectPath(in.a) })
	in.a.echo(in.b, 1<<16)
	stop()
}

func TestNoPathBetweenSymmetricNATs(t *testing.T) {
	in := newInternet(t, "fully-random")
	in.a.echo(in.public, 16)
	in.b.echo(in.public, 16)
	in.a.echo(in.b, 1<<16)
	in.until("both nodes have a direct path to the public node", func() bool { return in.a.hasDirectPath(in.public) && in.b.hasDirectPath(in.public) })
	if in.a.hasDirectPath(in.b) || in.b.hasDirectPath(in.a) {
		t.Error("a direct path was reported between two symmetric NATs")
	}
}

// keepBusy has a send datagrams to b, which b refuses, until stop is called.
func (in *internet) keepBusy(a, b *node) (stop func()) {
	in.t.Helper()
	c, err := a.net.DialUDPAddrPort(netip.AddrPort{}, netip.AddrPortFrom(b.address, 9))
	if err != nil {
		in.t.Fatal(err)
	}
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			_, _ = c.Write([]byte("busy")) // fails because nothing listens
			select {
			case <-ended:
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	}()
	return func() {
		close(ended)
		<-done
		c.Close()
	}
}
