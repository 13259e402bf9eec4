// Package dnstest runs a DNS server in a test's process and on loopback.
package dnstest

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
)

// Server answers from the records that a test has set.
type Server struct {
	Address netip.AddrPort // for UDP and TCP

	t       *testing.T
	mu      sync.Mutex
	records []dns.RR
}

// Start returns a server without records.
func Start(t *testing.T) *Server {
	t.Helper()
	for range 50 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		packets, err := net.ListenPacket("udp", l.Addr().String())
		if err != nil {
			continue // the port is free only for TCP
		}
		t.Cleanup(func() { _ = packets.Close() })
		s := &Server{Address: netip.MustParseAddrPort(l.Addr().String()), t: t}
		// Both end with an error when their socket is closed.
		go func() { _ = dns.ActivateAndServe(l, nil, s) }()
		go func() { _ = dns.ActivateAndServe(nil, packets, s) }()
		return s
	}
	t.Fatal("no port is free for TCP and UDP")
	return nil
}

// Set adds a record as in a zone file, such as "shop.test. A 127.0.0.1". It replaces those of that name and type.
func (s *Server) Set(line string) {
	s.t.Helper()
	record, err := dns.NewRR(line)
	if err != nil {
		s.t.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = append(slices.DeleteFunc(s.records, func(r dns.RR) bool {
		return r.Header().Name == record.Header().Name && r.Header().Rrtype == record.Header().Rrtype
	}), record)
}

// ServeDNS implements dns.Handler.
func (s *Server) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	answer := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
	answer.Authoritative, answer.RecursionAvailable = true, true
	s.mu.Lock()
	for _, r := range s.records {
		if q := query.Question[0]; strings.EqualFold(r.Header().Name, q.Name) { // the server admits only queries with one question
			answer.Rcode = dns.RcodeSuccess
			if r.Header().Rrtype == q.Qtype {
				answer.Answer = append(answer.Answer, dns.Copy(r))
			}
		}
	}
	s.mu.Unlock()
	_ = w.WriteMsg(answer) // the client may have left
}
