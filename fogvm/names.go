package fogvm

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/p2p/panics"
)

// resolver answers the guest's DNS questions with the host's means, a bounded
// number at once and each for a bounded time. The guest chooses neither the server
// that is asked nor what leads to it, so the rules of egress have no part in it; they
// judge what the guest does with an answer.
type resolver struct {
	host    *net.Resolver
	servers func() []string // the host's name servers, with ports
	ctx     context.Context // ends every question
	slots   chan struct{}
	// meshZone is refused, as the guest answers it itself. musl asks all its servers at once and
	// believes the first denial, but ignores a refusal. nil: the guest is on no mesh.
	meshZone atomic.Pointer[string]
}

const (
	maxQuestions = 64 // at once
	questionTime = 10 * time.Second
	// maxAnswer is the longest answer in a datagram; longer ones are asked for by TCP.
	maxAnswer = 1232
)

func newResolver(ctx context.Context) *resolver {
	return &resolver{host: &net.Resolver{}, servers: nameServers, ctx: ctx, slots: make(chan struct{}, maxQuestions)}
}

// datagrams and streams answer what came by UDP and by TCP.
func (r *resolver) datagrams(w dns.ResponseWriter, q *dns.Msg) {
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = min(max(size, int(opt.UDPSize())), maxAnswer)
	}
	r.serve(w, q, size)
}

func (r *resolver) streams(w dns.ResponseWriter, q *dns.Msg) { r.serve(w, q, dns.MaxMsgSize) }

func (r *resolver) serve(w dns.ResponseWriter, q *dns.Msg, size int) {
	defer panics.Contain(panics.DNS, func(error) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)) // as below
	})
	r.slots <- struct{}{}
	defer func() { <-r.slots }()
	ctx, cancel := context.WithTimeout(r.ctx, questionTime)
	defer cancel()
	m := r.answer(ctx, q)
	m.RecursionAvailable = true
	if opt := q.IsEdns0(); opt != nil {
		m.SetEdns0(maxAnswer, opt.Do())
	}
	m.Truncate(size)
	_ = w.WriteMsg(m) // the guest has gone, or asks again
}

// answer tells apart a name that does not exist, a name without such records, and
// trouble: a mail server bounces what it takes for the first, and keeps what is the last.
func (r *resolver) answer(ctx context.Context, q *dns.Msg) *dns.Msg {
	m := new(dns.Msg)
	if q.Opcode != dns.OpcodeQuery || len(q.Question) != 1 {
		return m.SetRcode(q, dns.RcodeNotImplemented)
	}
	asked := q.Question[0]
	if zone := r.meshZone.Load(); zone != nil && dns.IsSubDomain(dns.Fqdn(*zone), asked.Name) {
		return m.SetRcode(q, dns.RcodeRefused)
	}
	// A resolver that checks signatures needs everything that the name servers sent.
	opt := q.IsEdns0()
	checks := opt != nil && opt.Do()
	switch {
	case asked.Qclass != dns.ClassINET || asked.Qtype == dns.TypeAXFR || asked.Qtype == dns.TypeIXFR:
		return m.SetRcode(q, dns.RcodeRefused) // whole zones are not the guest's to have
	case asked.Qtype == dns.TypeA && !checks:
		// The host may know the name by other means than DNS, such as /etc/hosts. If it
		// does not, it cannot say whether the name has records of other types.
		found, err := r.host.LookupIPAddr(ctx, asked.Name)
		if err != nil {
			break
		}
		m.SetReply(q)
		for _, a := range found {
			if ip := a.IP.To4(); ip != nil {
				m.Answer = append(m.Answer, &dns.A{Hdr: dns.RR_Header{Name: asked.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: ip})
			}
		}
		return m
	}
	found, err := r.forward(ctx, q)
	if err != nil {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	m.SetRcode(q, found.Rcode)
	if asked.Qtype != dns.TypeAAAA || checks { // the guest has no way to IPv6 addresses outside
		m.Answer = found.Answer
	}
	m.Ns = found.Ns
	return m
}

// questions is the socket they come in on. Each that is read becomes a
// goroutine, so none is read while as many are being answered as may be; the
// socket's buffer holds some, and the guest asks again.
type questions struct {
	net.PacketConn
	r *resolver
}

func (q questions) ReadFrom(p []byte) (int, net.Addr, error) {
	q.r.slots <- struct{}{}
	<-q.r.slots
	return q.PacketConn.ReadFrom(p)
}

// boundedListener accepts no more connections than it has slots.
type boundedListener struct {
	net.Listener
	slots chan struct{}
}

func (l boundedListener) Accept() (net.Conn, error) {
	l.slots <- struct{}{}
	c, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	return &slotConn{Conn: c, release: sync.OnceFunc(func() { <-l.slots })}, nil
}

// slotConn gives its slot back when it is closed.
type slotConn struct {
	net.Conn
	release func()
}

func (c *slotConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}
