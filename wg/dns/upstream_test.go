package dns

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// serveOn answers on loopback until the test ends, by UDP and TCP.
func serveOn(t *testing.T, run func(ctx context.Context, udp net.PacketConn, tcp net.Listener) error) netip.AddrPort {
	t.Helper()
	tcp, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	udp, err := net.ListenPacket("udp4", tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- run(ctx, udp, tcp) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return tcp.Addr().(*net.TCPAddr).AddrPort()
}

// One server is enough for a machine: it answers short and long mesh names and forwards the rest,
// except for other peers on the mesh.
func TestForwardingToUpstream(t *testing.T) {
	elsewhere := mustNew(t, Config{Zone: "example.org"})
	there := Target{Addr4: netip.MustParseAddr("192.0.2.7")}
	mustSet(t, elsewhere, []Name{{Name: "www", Targets: []Target{there}}})
	reverse := []netip.Prefix{netip.MustParsePrefix("10.128.0.0/9")}
	own := netip.MustParseAddr("10.128.0.53")
	s := mustNew(t, Config{Zone: "dev.formation.cloud", Reverse: reverse, Servers: []netip.Addr{own}, Scope: func(netip.Addr) string { return "owner" }})
	db := Target{Host: "0.db.owner", Addr4: netip.MustParseAddr("10.128.1.1")}
	mustSet(t, s, []Name{{Name: "db.owner", Targets: []Target{db}}, {Name: "idle.owner"}, {Name: "db.other", Targets: []Target{there}}})
	s.ForwardTo(serveOn(t, elsewhere.Run))
	at := serveOn(t, s.Run)
	for _, network := range []string{"udp", "tcp"} {
		for _, tt := range []struct{ name, want string }{
			{"db.", "NOERROR aa 5 IN A 10.128.1.1"},
			{"DB.", "NOERROR aa 5 IN A 10.128.1.1"},
			{"db.dev.formation.cloud.", "NOERROR aa 5 IN A 10.128.1.1"},
			{"idle.", "NOERROR aa"}, // it exists, but has no replica
			{"none.dev.formation.cloud.", "NXDOMAIN aa (SOA)"},
			{"www.example.org.", "NOERROR aa 5 IN A 192.0.2.7"},
			{"none.example.org.", "NXDOMAIN aa (SOA example.org.)"},
			{"none.", "REFUSED"}, // the upstream's answer
		} {
			c := dns.Client{Net: network}
			q := new(dns.Msg).SetQuestion(tt.name, dns.TypeA)
			r, _, err := c.ExchangeContext(t.Context(), q, at.String())
			if err != nil {
				t.Fatalf("%s by %s: %v", tt.name, network, err)
			}
			if got := text(r); got != tt.want || r.Question[0] != q.Question[0] {
				t.Errorf("%s by %s: %s, want %s", tt.name, network, got, tt.want)
			}
			if len(r.Answer) > 0 && !strings.EqualFold(r.Answer[0].Header().Name, tt.name) {
				t.Errorf("%s over %s: the answer is for the name %s", tt.name, network, r.Answer[0].Header().Name)
			}
		}
	}
	for asker, want := range map[string]bool{"10.128.0.53": true, "127.0.0.1": true, "172.17.0.2": true, "10.128.1.1": false} {
		if got := s.mayForward(netip.MustParseAddr(asker)); got != want {
			t.Errorf("mayForward(%s) = %v, want the opposite", asker, got)
		}
	}
}

// During the warm-up only queries for unknown mesh names wait, and a denial comes in time.
func TestQueriesWaitDuringWarmUp(t *testing.T) {
	s := mustNew(t, Config{Zone: "dev.formation.cloud", Scope: func(netip.Addr) string { return "owner" }})
	mustSet(t, s, []Name{{Name: "me.owner", Targets: []Target{{Addr4: netip.MustParseAddr("10.128.1.1")}}}, {Name: "db.owner"}})
	s.StartWarmUp()
	at := serveOn(t, s.Run)
	ask := func(name string) (string, time.Duration) {
		t.Helper()
		began := time.Now()
		r, _, err := (&dns.Client{Timeout: 20 * time.Second}).ExchangeContext(t.Context(), new(dns.Msg).SetQuestion(name, dns.TypeA), at.String())
		if err != nil {
			t.Fatal(err)
		}
		return text(r), time.Since(began)
	}
	if got, took := ask("me.dev.formation.cloud."); got != "NOERROR aa 5 IN A 10.128.1.1" || took >= maxNameWait {
		t.Errorf("a known name: got %s after %v, want its address without a wait", got, took)
	}
	if got, took := ask("example.org."); got != "REFUSED" || took >= maxNameWait {
		t.Errorf("a name in another zone: got %s after %v, want REFUSED without a wait", got, took)
	}
	learnt := make(chan error, 1)
	time.AfterFunc(4*namePollInterval, func() {
		learnt <- s.Set([]Name{{Name: "db.owner", Targets: []Target{{Addr4: netip.MustParseAddr("10.128.1.2")}}}})
	})
	if got, took := ask("db.dev.formation.cloud."); got != "NOERROR aa 5 IN A 10.128.1.2" || took < 4*namePollInterval {
		t.Errorf("a name added during the query: got %s after %v, want its address once it is added", got, took)
	}
	if err := <-learnt; err != nil {
		t.Error(err)
	}
	if got, took := ask("none.dev.formation.cloud."); got != "NXDOMAIN aa (SOA)" || took < maxNameWait {
		t.Errorf("an unknown name: got %s after %v, want NXDOMAIN after maxNameWait", got, took)
	}
}
