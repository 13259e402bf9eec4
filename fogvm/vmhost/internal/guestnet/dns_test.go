package guestnet

import (
	"context"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// question is a DNS query for the A record of a name of one label.
func question(id uint16, label string) []byte {
	q := []byte{byte(id >> 8), byte(id), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, byte(len(label))}
	return append(append(q, label...), 4, 't', 'e', 's', 't', 0, 0, 1, 0, 1)
}

// A flood of queries has a bounded cost, and closing does not wait for them.
func TestDNSQueriesAreBounded(t *testing.T) {
	n, s := guestStack(t, forwardLimits{tcp: 1, udp: 1, udpIdle: time.Second}, nil)
	var asked atomic.Int32
	n.names.dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		asked.Add(1)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	gateway := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4([4]byte{192, 168, 127, 1}), Port: 53}
	c, err := gonet.DialUDP(s, nil, &gateway, ipv4.ProtocolNumber)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	before := runtime.NumGoroutine()
	for i := range uint16(3000) {
		if _, err := c.Write(question(i, "q"+string(rune('a'+i%26))+string(rune('a'+i/26%26))+string(rune('a'+i/676)))); err != nil {
			t.Fatal(err)
		}
		runtime.Gosched()
	}
	testwait.Until(t, 10*time.Second, "the number of queries in flight reaches the limit", func() bool { return len(n.names.slots) == maxQueries && asked.Load() > 0 })
	// The goroutines of refused queries end soon.
	testwait.Until(t, 10*time.Second, "the goroutines of refused queries exit", func() bool { return runtime.NumGoroutine()-before <= 8*maxQueries })
	start := time.Now()
	n.Close()
	if took := time.Since(start); took > 3*time.Second {
		t.Errorf("closing took %s", took)
	}
}

// hostResolver installs a test name server. shop.test has an address, mail.test has only a mail
// server, and broken.test fails.
func hostResolver(t *testing.T, n *Network) {
	t.Helper()
	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	answers := map[string]map[uint16]string{
		"shop.test.": {dns.TypeA: "192.0.2.1", dns.TypeAAAA: "2001:db8::1", dns.TypeTXT: `"hello"`},
		"mail.test.": {dns.TypeMX: "10 shop.test."},
	}
	srv := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m, asked := new(dns.Msg), q.Question[0]
		m.SetReply(q)
		records, known := answers[asked.Name]
		switch {
		case asked.Name == "broken.test.":
			m.Rcode = dns.RcodeServerFailure
		case !known:
			m.Rcode = dns.RcodeNameError
		case records[asked.Qtype] != "":
			r, err := dns.NewRR(asked.Name + " 60 IN " + dns.TypeToString[asked.Qtype] + " " + records[asked.Qtype])
			if err != nil {
				t.Error(err)
			}
			m.Answer = []dns.RR{r}
		}
		_ = w.WriteMsg(m) // the client is gone
	})}
	served := make(chan error, 1)
	go func() { served <- srv.ActivateAndServe() }()
	t.Cleanup(func() { _ = pc.Close(); <-served })
	n.names.servers = func() []string { return []string{pc.LocalAddr().String()} }
}

// Only a name that does not exist gives NXDOMAIN, because mail servers bounce mail for those.
func TestGuestsGetTheNameServersAnswer(t *testing.T) {
	n, s := guestStack(t, forwardLimits{tcp: 1, udp: 1, udpIdle: time.Second}, nil)
	defer n.Close()
	hostResolver(t, n)
	zone := "mesh.test"
	n.names.meshZone.Store(&zone)
	gateway := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4([4]byte{192, 168, 127, 1}), Port: 53}
	for _, q := range []struct {
		name   string
		kind   uint16
		code   int
		answer string // of the first record
		checks bool   // the client validates signatures
	}{
		{"shop.test.", dns.TypeA, dns.RcodeSuccess, "192.0.2.1", false},
		{"shop.test.", dns.TypeTXT, dns.RcodeSuccess, `"hello"`, false},
		{"shop.test.", dns.TypeMX, dns.RcodeSuccess, "", false},
		{"shop.test.", dns.TypeSRV, dns.RcodeSuccess, "", false},
		{"shop.test.", dns.TypeAAAA, dns.RcodeSuccess, "", false}, // the host has no route there
		{"mail.test.", dns.TypeMX, dns.RcodeSuccess, "10 shop.test.", false},
		{"mail.test.", dns.TypeA, dns.RcodeSuccess, "", false},
		{"none.test.", dns.TypeA, dns.RcodeNameError, "", false},
		{"none.test.", dns.TypeAAAA, dns.RcodeNameError, "", false},
		{"none.test.", dns.TypeMX, dns.RcodeNameError, "", false},
		{"db.Mesh.test.", dns.TypeA, dns.RcodeRefused, "", false}, // musl would accept NXDOMAIN
		{"broken.test.", dns.TypeA, dns.RcodeServerFailure, "", false},
		{"broken.test.", dns.TypeMX, dns.RcodeServerFailure, "", false},
		{"shop.test.", dns.TypeAXFR, dns.RcodeRefused, "", false},
		{"shop.test.", dns.TypeA, dns.RcodeSuccess, "192.0.2.1", true},
		{"shop.test.", dns.TypeAAAA, dns.RcodeSuccess, "2001:db8::1", true},
		{"none.test.", dns.TypeA, dns.RcodeNameError, "", true},
	} {
		c, err := gonet.DialUDP(s, nil, &gateway, ipv4.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		m := new(dns.Msg)
		m.SetQuestion(q.name, q.kind)
		if q.checks {
			m.SetEdns0(maxAnswer, true)
		}
		client := dns.Client{Timeout: 15 * time.Second}
		got, _, err := client.ExchangeWithConn(m, &dns.Conn{Conn: c})
		if err != nil {
			t.Fatalf("%s %s: %v", q.name, dns.TypeToString[q.kind], err)
		}
		answer := ""
		if len(got.Answer) > 0 {
			answer = strings.TrimPrefix(got.Answer[0].String(), got.Answer[0].Header().String())
		}
		if got.Rcode != q.code || answer != q.answer {
			t.Errorf("%s %s: %s %q, want %s %q", q.name, dns.TypeToString[q.kind], dns.RcodeToString[got.Rcode], answer, dns.RcodeToString[q.code], q.answer)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}
