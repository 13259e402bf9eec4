package guestnet

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// fencedGuest has the names of hostResolver, and every address echoes.
type fencedGuest struct {
	*Fence
	t        *testing.T
	network  *Network
	stack    *stack.Stack
	refusals chan string
}

func newFencedGuest(t *testing.T, e fence.Egress) *fencedGuest {
	n, s := guestStack(t, limitsFor(0), echoes(t))
	t.Cleanup(n.Close)
	hostResolver(t, n)
	g := &fencedGuest{n.forward.fence, t, n, s, make(chan string, 100)}
	g.OnRefusal = func(what string) { g.refusals <- what }
	g.Set(e)
	return g
}

func (g *fencedGuest) dial(network, address string) (c net.Conn, err error) {
	to, family := netip.MustParseAddrPort(address), header.IPv4ProtocolNumber
	if to.Addr().Is6() {
		family = header.IPv6ProtocolNumber
	}
	at := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFromSlice(to.Addr().AsSlice()), Port: to.Port()}
	if network == "udp" {
		udp, err := gonet.DialUDP(g.stack, nil, &at, family)
		if err != nil {
			return nil, err
		}
		c = udp
	} else {
		tcp, err := gonet.DialTCP(g.stack, at, family)
		if err != nil {
			return nil, err
		}
		c = tcp
	}
	g.t.Cleanup(func() { c.Close() })
	return c, c.SetDeadline(time.Now().Add(time.Minute))
}

func (g *fencedGuest) lookUp(name string, kind uint16) (code int) {
	c, err := g.dial("tcp", gatewayAddress.String()+":53")
	if err != nil {
		g.t.Fatal(err)
	}
	answer, _, err := (&dns.Client{Timeout: time.Minute}).ExchangeWithConn(new(dns.Msg).SetQuestion(name, kind), &dns.Conn{Conn: c})
	if err != nil {
		g.t.Fatal(err)
	}
	return answer.Rcode
}

func isEchoed(c net.Conn, text string) bool {
	_, err := io.WriteString(c, text)
	got, _ := io.ReadAll(io.LimitReader(c, int64(len(text)))) // an error leaves it short
	return err == nil && string(got) == text
}

func (g *fencedGuest) expect(arrives bool, address, text string) net.Conn {
	g.t.Helper()
	c, err := g.dial("tcp", address)
	if got := err == nil && isEchoed(c, text); got != arrives {
		g.t.Fatalf("%.60q arrives at %s: %t", text, address, got)
	}
	return c
}

// recordedConn keeps what is written, and has nothing to read.
type recordedConn struct {
	net.Conn
	written bytes.Buffer
}

func (*recordedConn) Read([]byte) (int, error)      { return 0, io.EOF }
func (c *recordedConn) Write(p []byte) (int, error) { return c.written.Write(p) }

func helloFor(name string) string {
	c := &recordedConn{}
	_ = tls.Client(c, &tls.Config{ServerName: name, InsecureSkipVerify: true}).Handshake() // no server answers
	return c.written.String()
}

func TestOnlyListedNetworksAndLookedUpNamesAreReached(t *testing.T) {
	g := newFencedGuest(t, "10.0.0.0/8,198.51.100.0/24,shop.test")
	g.expect(true, "198.51.100.1:443", "any protocol")
	g.expect(false, "10.0.0.1:22", "the operator's rules still apply")
	for kind, address := range map[uint16]string{dns.TypeA: "192.0.2.1:22", dns.TypeAAAA: "[2001:db8::1]:22"} {
		g.expect(false, address, "before the lookup")
		g.lookUp("shop.test.", kind)
		g.expect(true, address, "after the lookup")
	}
	g.expect(false, "192.0.2.2:53", "another name server")

	moved := newFencedGuest(t, "shop.test")
	moved.Remember(g.Lookups()...)
	moved.expect(true, "192.0.2.1:22", "with a cached address")
}

func TestNoUnlistedQueryLeavesTheHost(t *testing.T) {
	g := newFencedGuest(t, "shop.test")
	var asked atomic.Bool
	g.network.names.servers = func() []string { asked.Store(true); return nil }
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeTXT} {
		if code := g.lookUp("secret.shop.test.", kind); code != dns.RcodeNameError || asked.Load() || <-g.refusals != "secret.shop.test" {
			t.Errorf("type %d: code %d, forwarded: %t", kind, code, asked.Load())
		}
	}
}

func TestASharedWebServerIsAskedOnlyForListedSites(t *testing.T) {
	g := newFencedGuest(t, "shop.test")
	g.lookUp("shop.test.", dns.TypeA)
	quic, err := g.dial("udp", "192.0.2.1:443")
	if err == nil {
		_, err = quic.Write([]byte("hello"))
	}
	testwait.Until(t, time.Minute, "the refusal of QUIC", func() bool { return len(g.refusals) > 0 })
	if err != nil || <-g.refusals != "192.0.2.1:443/udp" {
		t.Errorf("QUIC: %v", err)
	}
	for name, arrives := range map[string]bool{"shop.test": true, "other.test": false, "": false} {
		g.expect(arrives, "192.0.2.1:443", helloFor(name))
		g.expect(arrives, "192.0.2.1:80", "POST / HTTP/1.1\r\nHost: "+name+"\r\n\r\n"+strings.Repeat("body", 9000))
	}
	g.expect(false, "192.0.2.1:80", "GET http://other.test/ HTTP/1.1\r\nHost: shop.test\r\n\r\n")
	g.expect(false, "192.0.2.1:80", "GET / HTTP/1.1\r\nHost: shop.test\r\nHost: other.test\r\n\r\n")
	g.expect(false, "192.0.2.1:80", "GET / HTTP/1.1\r\nHost: shop.test\r\nLong: "+strings.Repeat("x", maxGreeting))
}

func TestANarrowerListEndsOnlyTheFlowsThatItRefuses(t *testing.T) {
	g := newFencedGuest(t, fence.Any)
	early := g.expect(true, "192.0.2.9:22", "before any list")
	g.Set("mail.test,shop.test")
	g.lookUp("shop.test.", dns.TypeA)
	shop, mail := g.expect(true, "192.0.2.1:443", helloFor("shop.test")), g.expect(true, "192.0.2.1:443", helloFor("mail.test"))
	g.Set("shop.test")
	if isEchoed(early, "more") || isEchoed(mail, "more") || !isEchoed(shop, "more") {
		t.Error("want only the flow to shop.test open")
	}
}

func TestAnIsolatedGuestSendsNothingToTheMesh(t *testing.T) {
	r := newMeshRig(t)
	port, peer := r.formd(), addrPort("203.0.113.9:4242")
	if err := port.Send([]byte("hello"), peer); err != nil {
		t.Fatal(err)
	}
	at := r.hears("hello").(*net.UDPAddr).AddrPort()
	for _, text := range []string{"isolated", "open"} {
		r.mesh.Isolated.Store(text == "isolated")
		r.mesh.interceptFrame(fromGuest(text, at))
		if err := r.mesh.deliverToGuest(t.Context(), [][]byte{[]byte(text)}, peer); err != nil {
			t.Fatal(err)
		}
	}
	receives(t, port, "open", peer)
	r.hears("open")
}

func TestAFloodOfRefusalsGivesFewReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		refused := make(chan string, 64)
		refused <- "a\x1b.test"
		refused <- "a\x1b.test"
		var reports []string
		ReportRefusals(ctx, refused, func(list string) {
			reports = append(reports, list)
			for n := range cap(refused) {
				refused <- fmt.Sprint(len(reports), ".", n)
			}
		})
		if len(reports) > 15 || reports[0] != `a\x1b.test` || reports[1] != "1.0, 1.1, 1.2, 1.3, and more" {
			t.Errorf("%q", reports)
		}
	})
}

func FuzzSiteName(f *testing.F) {
	f.Add(helloFor("shop.test"))
	f.Add("GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
	f.Fuzz(func(t *testing.T, sent string) {
		c := strings.NewReader(sent)
		_, read := readSiteName(c)
		if rest, err := io.ReadAll(c); err != nil || len(read) > maxGreeting || string(read)+string(rest) != sent {
			t.Errorf("%d bytes were read, and %d are left: %v", len(read), len(rest), err)
		}
	})
}
