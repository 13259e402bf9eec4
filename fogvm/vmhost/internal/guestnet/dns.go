package guestnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/internal/panics"
)

// resolver answers the guest's DNS queries through the host, with limits on their number and
// duration. The guest cannot choose the name server, so the operator's rules do not apply to queries.
// They apply when the guest connects to an address from an answer.
type resolver struct {
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	hosts    func() map[string][]netip.Addr // the host's /etc/hosts
	servers  func() []string                // the host's name servers, with ports
	ctx      context.Context                // ends all queries
	slots    chan struct{}
	admit    func(context.Context) error // waits until the guest may send another query; nil: at once
	reaches6 func(context.Context, netip.Addr) bool
	hides    func(netip.Addr) bool // nil: no address
	fence    *Fence
	// Queries for meshZone are refused, because the guest answers them itself. musl asks all its
	// servers at once and accepts the first NXDOMAIN, but ignores REFUSED. nil: no mesh.
	meshZone atomic.Pointer[string]
}

const (
	maxQueries   = 64 // concurrent
	queryTimeout = 10 * time.Second
	// maxAnswer is the longest answer over UDP. Longer ones need TCP.
	maxAnswer = 1232
)

func newResolver(ctx context.Context) *resolver {
	r := &resolver{dial: (&net.Dialer{}).DialContext, ctx: ctx, fence: new(Fence), slots: make(chan struct{}, maxQueries)}
	r.useHostFiles(OpenHostFile)
	return r
}

func (r *resolver) serveUDP(w dns.ResponseWriter, q *dns.Msg) {
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = min(max(size, int(opt.UDPSize())), maxAnswer)
	}
	r.serveQuery(w, q, size)
}

func (r *resolver) serveTCP(w dns.ResponseWriter, q *dns.Msg) { r.serveQuery(w, q, dns.MaxMsgSize) }

func (r *resolver) serveQuery(w dns.ResponseWriter, q *dns.Msg, size int) {
	defer panics.Contain(panics.DNS, func(error) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)) // see the WriteMsg below
	})
	r.slots <- struct{}{}
	defer func() { <-r.slots }()
	ctx, cancel := context.WithTimeout(r.ctx, queryTimeout)
	defer cancel()
	m := r.hideLAN(q, r.answerQuery(ctx, q))
	r.fence.rememberAnswer(m)
	m.RecursionAvailable = true
	if opt := q.IsEdns0(); opt != nil {
		m.SetEdns0(maxAnswer, opt.Do())
	}
	m.Truncate(size)
	_ = w.WriteMsg(m) // the guest is gone, or will retry
}

// answerQuery distinguishes a missing name, a name without such records, and a failure. A mail
// server, for example, bounces mail in the first case and retries in the last.
func (r *resolver) answerQuery(ctx context.Context, q *dns.Msg) *dns.Msg {
	m := new(dns.Msg)
	if q.Opcode != dns.OpcodeQuery || len(q.Question) != 1 {
		return m.SetRcode(q, dns.RcodeNotImplemented)
	}
	asked := q.Question[0]
	if zone := r.meshZone.Load(); zone != nil && dns.IsSubDomain(dns.Fqdn(*zone), asked.Name) {
		return m.SetRcode(q, dns.RcodeRefused)
	}
	if !r.fence.allowsQuery(asked.Name) { // a query carries data too
		return m.SetRcode(q, dns.RcodeNameError)
	}
	if r.admit != nil && r.admit(ctx) != nil {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	// A resolver that checks signatures needs everything that the name servers sent.
	opt := q.IsEdns0()
	checks := opt != nil && opt.Do()
	switch {
	case asked.Qclass != dns.ClassINET || asked.Qtype == dns.TypeAXFR || asked.Qtype == dns.TypeIXFR:
		return m.SetRcode(q, dns.RcodeRefused) // no zone transfers
	case asked.Qtype == dns.TypeA && !checks:
		found := r.hosts()[dns.CanonicalName(asked.Name)]
		if found == nil {
			break
		}
		m.SetReply(q)
		for _, a := range found {
			if a.Is4() {
				m.Answer = append(m.Answer, &dns.A{Hdr: dns.RR_Header{Name: asked.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: a.AsSlice()})
			}
		}
		return m
	}
	found, err := r.forwardQuery(ctx, q)
	if err != nil {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	m.SetRcode(q, found.Rcode)
	if asked.Qtype != dns.TypeAAAA || checks || r.isUsable6(ctx, found.Answer) {
		m.Answer = found.Answer
	}
	m.Ns = found.Ns
	return m
}

// isUsable6 judges an answer by its last address. Some programs try only one address, or each in turn, so they
// should get none that must fail.
func (r *resolver) isUsable6(ctx context.Context, answer []dns.RR) bool {
	for _, record := range slices.Backward(answer) {
		if a, ok := record.(*dns.AAAA); ok {
			to, _ := netip.AddrFromSlice(a.AAAA) // nothing reaches an invalid one
			return r.reaches6(ctx, to)
		}
	}
	return false
}

const nameServerTimeout = 3 * time.Second

// forwardQuery tries each of the host's name servers up to twice, until NOERROR or NXDOMAIN.
func (r *resolver) forwardQuery(ctx context.Context, q *dns.Msg) (*dns.Msg, error) {
	ask := new(dns.Msg)
	ask.SetQuestion(q.Question[0].Name, q.Question[0].Qtype)
	ask.CheckingDisabled = q.CheckingDisabled
	opt := q.IsEdns0()
	ask.SetEdns0(maxAnswer, opt != nil && opt.Do())
	servers := r.servers()
	err := errors.New("no name server")
	for _, s := range slices.Repeat(servers, 2) {
		var got *dns.Msg
		got, err = r.queryServer(ctx, "udp", s, ask)
		if err == nil && got.Truncated {
			got, err = r.queryServer(ctx, "tcp", s, ask)
		}
		if err == nil && (got.Rcode == dns.RcodeSuccess || got.Rcode == dns.RcodeNameError) {
			return got, nil
		}
		if err == nil {
			err = errors.New("the name server answers " + dns.RcodeToString[got.Rcode])
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil, err
}

func (r *resolver) queryServer(ctx context.Context, network, server string, m *dns.Msg) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, nameServerTimeout)
	defer cancel()
	c, err := r.dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	client := dns.Client{Net: network, UDPSize: maxAnswer, Timeout: nameServerTimeout}
	got, _, err := client.ExchangeWithConnContext(ctx, m, &dns.Conn{Conn: c, UDPSize: maxAnswer})
	return got, err
}

// throttledPacketConn stops reading while all query slots are in use, because each query read
// starts a goroutine. The socket buffers some queries, and the guest retries the others.
type throttledPacketConn struct {
	net.PacketConn
	r *resolver
}

func (q throttledPacketConn) ReadFrom(p []byte) (int, net.Addr, error) {
	q.r.slots <- struct{}{}
	<-q.r.slots
	return q.PacketConn.ReadFrom(p)
}
