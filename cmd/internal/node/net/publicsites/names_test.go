package publicsites

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/ingress"
)

// A certificate is ordered only for a name that resolves to an address of this node.
func TestSiteNames(t *testing.T) {
	zone := map[string]string{
		"here.apps.example": "203.0.113.7", "both.apps.example": "198.51.100.1 203.0.113.7", "mapped.apps.example": "::ffff:203.0.113.7",
		"there.apps.example": "198.51.100.1", "lan.apps.example": "10.1.1.1", "six.apps.example": "2001:db8::7",
		"web.owner.dev.formation.cloud": "198.51.100.1",
	}
	for _, tt := range []struct {
		why, name, own string
		want           bool
	}{
		{"this node's address", "here.apps.example", "203.0.113.7", true},
		{"one of several nodes", "both.apps.example", "203.0.113.7", true},
		{"an IPv4-mapped address", "mapped.apps.example", "203.0.113.7", true},
		{"this node's IPv6 address", "six.apps.example", "203.0.113.7 2001:db8::7", true},
		{"another's", "there.apps.example", "203.0.113.7", false},
		{"nobody's", "none.apps.example", "203.0.113.7", false},
		{"behind a router, the operator's name", "there.apps.example", "192.168.1.2", true},
		{"behind a router, the network's name", "web.owner.dev.formation.cloud", "192.168.1.2", false},
		{"behind a router, a name of another LAN", "lan.apps.example", "192.168.1.2", false},
	} {
		asked := 0
		n := &siteResolver{domains: []string{"apps.example"}, own: func() (own []netip.Addr) {
			for a := range strings.FieldsSeq(tt.own) {
				own = append(own, netip.MustParseAddr(a))
			}
			return own
		}, lookup: func(_ context.Context, name string) (at []netip.Addr, err error) {
			asked++
			for a := range strings.FieldsSeq(zone[name]) {
				at = append(at, netip.MustParseAddr(a))
			}
			if at == nil {
				err = &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
			}
			return at, err
		}}
		for range 3 {
			if err := n.checkResolvesHere(t.Context(), tt.name); (err == nil) != tt.want || err != nil && !errors.Is(err, ingress.ErrResolvesElsewhere) {
				t.Errorf("%s: %v", tt.why, err)
			}
		}
		if asked != 1 {
			t.Errorf("%s: the name was looked up %d times, want once", tt.why, asked)
		}
	}
}

func TestOwnAddresses(t *testing.T) {
	const relay = "/p2p/12D3KooWLjXFZYbC4DKWsYfb8Hp9hjPoxfkKyPUNNBR9NgH3MHfV"
	got := ownAddresses([]string{"198.51.100.9"}, func() []string {
		return []string{"/ip4/192.168.1.2/tcp/1", "/ip4/203.0.113.7/udp/1/quic-v1", "/ip4/198.51.100.1/tcp/1" + relay + "/p2p-circuit", "nonsense"}
	})
	if len(got) < 3 || got[0].String() != "198.51.100.9" || got[1].String() != "203.0.113.7" {
		t.Errorf("%v", got)
	}
	for _, a := range got {
		if a.String() == "198.51.100.1" {
			t.Error("a relay's address was counted as the node's own")
		}
	}
}

func TestOnlyTheConnectedAddressOfANodeCounts(t *testing.T) {
	at := []netip.Addr{netip.MustParseAddr("203.0.113.7")}
	for address, want := range map[string]bool{
		"/ip4/203.0.113.7/tcp/1": true, "/ip4/203.0.113.7/udp/1/quic-v1": true, "/ip4/203.0.113.8/tcp/1": false,
		"/ip4/203.0.113.7/tcp/1/p2p/12D3KooWLjXFZYbC4DKWsYfb8Hp9hjPoxfkKyPUNNBR9NgH3MHfV/p2p-circuit": false, "/dns4/x.example/tcp/1": false,
	} {
		m, err := ma.NewMultiaddr(address)
		if err != nil {
			t.Fatal(err)
		}
		if got := isMultiaddrAmong(at, m); got != want {
			t.Errorf("%s: %v", address, got)
		}
	}
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()
	if isConnAmong(at, near) {
		t.Error("a connection without an IP address matched the name's addresses")
	}
}

// ingressAt is a streamOpener to one other ingress at a given address.
type ingressAt struct {
	to    *challengeExchange
	from  peer.ID
	at    string
	asked int
}

func (i *ingressAt) Open(ctx context.Context, _ peer.ID, _ string) (net.Conn, error) {
	i.asked++
	near, far := net.Pipe()
	go i.to.handleStream(ctx, i.from, far)
	at, err := ma.NewMultiaddr(i.at)
	return streamAt{near, at}, err
}

// pipe renames net.Conn, so that a struct can embed it and also have a method Conn.
type pipe net.Conn

// streamAt is a stream with a given remote address.
type streamAt struct {
	pipe
	at ma.Multiaddr
}

func (s streamAt) Conn() network.Conn { return connAt{at: s.at} }

type connAt struct {
	network.Conn
	at ma.Multiaddr
}

func (c connAt) RemoteMultiaddr() ma.Multiaddr { return c.at }

// An ingress accepts proofs only from nodes that the name resolves to or that share its operator.
func TestProofsComeOnlyFromTrustedIngresses(t *testing.T) {
	me, other := stmt.KeyOf(nodetest.NewKey(t)), stmt.KeyOf(nodetest.NewKey(t))
	label := config.IngressLabels(config.Config{Ingress: true})
	node := func(key stmt.Key, operator byte, labels map[string]string) crdt.Node {
		n := crdt.Node{Key: key, Labels: labels, Addrs: []string{"/ip4/203.0.113.8/tcp/1"}}
		if operator != 0 {
			n.Operator = stmt.Key{operator}
		}
		return n
	}
	for _, tt := range []struct {
		why    string
		nodes  []crdt.Node
		at     string // where the other is reached
		want   string
		asked  int
		member bool
	}{
		{"connected at an address of the name", []crdt.Node{node(me, 0, label), node(other, 0, label)}, "/ip4/203.0.113.8/tcp/1", `["x.example"]`, 1, true},
		{"connected at another address", []crdt.Node{node(me, 0, label), node(other, 0, label)}, "/ip4/198.51.100.1/tcp/1", `[]`, 1, true},
		{"same operator, over the LAN", []crdt.Node{node(me, 1, label), node(other, 1, label)}, "/ip4/10.0.0.8/tcp/1", `["x.example"]`, 1, true},
		{"confirmed by this node's operator", []crdt.Node{node(me, 0, label), node(other, 0, label)}, "/ip4/10.0.0.8/tcp/1", `["x.example"]`, 1, true},
		{"another operator", []crdt.Node{node(me, 1, label), node(other, 2, label)}, "/ip4/10.0.0.8/tcp/1", `[]`, 1, true},
		{"no ingress", []crdt.Node{node(me, 1, label), node(other, 1, nil)}, "/ip4/203.0.113.8/tcp/1", `[]`, 0, true},
		{"the requester is not a member", []crdt.Node{node(me, 0, label), node(other, 0, label)}, "/ip4/203.0.113.8/tcp/1", `[]`, 1, false},
	} {
		them := &challengeExchange{self: other, semaphore: make(chan struct{}, 1), nodes: func() []crdt.Node {
			if !tt.member {
				return nil
			}
			return tt.nodes
		}, begun: func(_ context.Context, name string) []byte { return fmt.Appendf(nil, "%q", name) }}
		way := &ingressAt{to: them, from: peer.ID(me.PeerID()), at: tt.at}
		names := &siteResolver{own: func() []netip.Addr { return nil }, lookup: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("203.0.113.8")}, nil
		}}
		us := &challengeExchange{self: me, node: way, nodes: func() []crdt.Node { return tt.nodes }, names: names,
			isOperators: func(stmt.Key) bool { return tt.why == "confirmed by this node's operator" }}
		got := []string{}
		for _, proof := range us.fetchProofs(t.Context(), "x.example") {
			got = append(got, string(proof))
		}
		if text := "[" + strings.Join(got, " ") + "]"; text != tt.want || way.asked != tt.asked {
			t.Errorf("%s: %s, asked %d times; want %s and %d", tt.why, text, way.asked, tt.want, tt.asked)
		}
	}
}

// Doctor names a site without a certificate, the reason and the fix.
func TestCertificatesCheck(t *testing.T) {
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil { // an unreachable authority
		t.Fatal(err)
	}
	for _, tt := range []struct {
		why    string
		leads  error
		detail string
		fix    string
	}{
		{"the certificate authority is unreachable", nil, "0 of 1 sites have a certificate; web.apps.example: ", "--ingress-http"},
		{"the name resolves to another host", ingress.ErrResolvesElsewhere, "0 of 1 sites have a certificate; names that do not resolve to this node: 1; web.apps.example: ", "--ingress-address"},
	} {
		log := slog.New(slog.DiscardHandler)
		s := &Server{challenges: &challengeExchange{names: &siteResolver{domains: []string{"apps.example"}}}}
		if s.proxy, err = ingress.New(ingress.Config{Dialer: loopbackDialer{}, Logger: log}); err != nil {
			t.Fatal(err)
		}
		s.certificates, err = ingress.NewCertificates(ingress.CertConfig{
			Dir: t.TempDir(), Directory: "https://" + closed.Addr().String(), Logger: log, Allowed: s.proxy.Serves,
			CheckDNS: func(context.Context, string) error { return tt.leads },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.certificates.Close)
		desired := ingress.Desired{Sites: map[string]ingress.Service{"web.apps.example": {Port: 80, Owner: "olga"}}}
		s.proxy.Set(desired)
		s.requestCertificates(desired, nil)
		testwait.UntilNil(t, 30*time.Second, tt.why, func() error {
			if c := s.certificatesCheck(); c.State != "warn" || !strings.HasPrefix(c.Detail, tt.detail) || !strings.Contains(c.Fix, tt.fix) {
				return fmt.Errorf("%+v", c)
			}
			return nil
		})
	}
}

func TestNameBehindAProxyLeadsHereOnceThatIsTrusted(t *testing.T) {
	n := &siteResolver{domains: []string{"apps.example"}, own: func() []netip.Addr { return nil }, lookup: func(context.Context, string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddr("104.21.0.1"), netip.MustParseAddr("2606:4700::1")}, nil
	}}
	err := n.checkResolvesHere(t.Context(), "web.apps.example")
	if !strings.Contains(fmt.Sprint(err), "ingress-trusted-proxy=cloudflare") {
		t.Errorf("before: %v, want the setting", err)
	}
	if n.proxies, err = config.ParseProxies([]string{"cloudflare"}); err != nil {
		t.Fatal(err)
	}
	_, here := n.divideAddresses(t.Context(), "web.apps.example")
	if err := n.checkResolvesHere(t.Context(), "web.apps.example"); err != nil || len(here) != 2 {
		t.Errorf("afterwards: %v, and %v lead here", err, here)
	}
	if n.checkResolvesHere(t.Context(), "web.owner.dev.formation.cloud") == nil {
		t.Error("a name that nobody has pointed here would get an order")
	}
}
