// Package dns answers DNS queries for the names of a mesh, from a snapshot.
//
// Guarantees:
//   - The order of the records in an answer changes with every query.
//   - The denial of a name includes the SOA of its zone, so clients cache the denial as long as an
//     answer and no longer.
//   - Queries outside the zone and its reverse zones are refused, unless [Server.ForwardTo] is used.
//   - The cost of an update is proportional to what changed.
//
// A client may omit its scope. With the scope "owner", "hello" means "hello.owner", unless a global
// "hello" exists. The answer uses the name as it was queried.
//
// Not guaranteed: that an answer is current; it may be [TTL] seconds old. There is no DNSSEC, so an
// attacker who can impersonate this machine can forge answers.
package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/internal/panics"
)

// Config configures a [Server].
type Config struct {
	Zone    string         // "dev.formation.cloud"
	Reverse []netip.Prefix // prefixes for which reverse lookups are answered
	// Servers lists the addresses of this server. "ns" in the zone resolves to them, unless the
	// client sees another name "ns".
	Servers []netip.Addr
	// Scope returns the suffix, relative to the zone, that the client at this address may omit, or
	// "". If Scope is nil, no client has a scope. It is called concurrently.
	Scope func(asker netip.Addr) string
	// Aliases replaces the short names of [Server.ForwardTo]. It maps a lower-case host name
	// outside the zone to names in the asker's scope. If none of these exists, the question is
	// passed on, unless the alias is certain. An alias has IPv6 addresses only if it has no IPv4
	// address, because many programs listen on 0.0.0.0 alone. Several goroutines call it.
	Aliases func(host string) (names []string, certain bool)
}

// Server answers DNS queries. It is safe for concurrent use.
type Server struct {
	cfg      Config
	upstream *upstream
	// warmUpEnd is set by Learn.
	warmUpEnd time.Time
	zone      atomic.Pointer[zone] // never nil
	turn      atomic.Uint32
	started   atomic.Bool

	setMu    sync.Mutex
	have     map[string]*nameEntry // names in the zone, keyed as given to Set
	byName   map[string]*nameEntry // the same plus those of a running Set, by canonical name
	setCount int
}

// New returns a server with an empty zone.
func New(cfg Config) (*Server, error) {
	apex := dns.CanonicalName(cfg.Zone)
	if _, ok := dns.IsDomainName(apex); !ok || apex == "." {
		return nil, fmt.Errorf("dns: %.80q is not a valid zone", cfg.Zone)
	}
	s := &Server{cfg: cfg, have: map[string]*nameEntry{}, byName: map[string]*nameEntry{}}
	s.zone.Store(newZone(apex, cfg.Reverse, cfg.Servers))
	return s, nil
}

// Set replaces all names. It skips invalid names and reports them in the error.
func (s *Server) Set(names []Name) error {
	s.setMu.Lock()
	defer s.setMu.Unlock()
	c := s.zone.Load().newBuilder()
	var problems []string
	if len(names) > maxNames {
		problems = append(problems, fmt.Sprintf("%d names, the limit is %d", len(names), maxNames))
		names = names[:maxNames]
	}
	s.setCount++
	var changed []*nameEntry
	for _, n := range names {
		h, err := s.entryFor(&c.zone, n)
		if err != nil {
			if len(problems) < maxProblems {
				problems = append(problems, err.Error())
			}
			continue
		}
		if s.have[n.Name] != h {
			changed = append(changed, h)
		}
	}
	s.applyChanges(c, changed)
	if len(problems) > 0 {
		return fmt.Errorf("dns: %s", strings.Join(problems, "; "))
	}
	return nil
}

// nameEntry is a name that is in the zone, or is being added.
type nameEntry struct {
	Name
	name    string // canonical
	lastSet int    // number of the last Set that contained the name
}

// entryFor returns the existing entry if n is unchanged, and otherwise a new, validated one.
func (s *Server) entryFor(z *zone, n Name) (*nameEntry, error) {
	h := s.have[n.Name]
	if h == nil || !h.equal(n) {
		name, err := z.validateName(n)
		if err != nil {
			return nil, err
		}
		n.Targets, n.Services = slices.Clone(n.Targets), slices.Clone(n.Services)
		h = &nameEntry{Name: n, name: name}
	}
	if other := s.byName[h.name]; other != nil && other.lastSet == s.setCount {
		return nil, fmt.Errorf("%q is given twice", n.Name)
	}
	h.lastSet = s.setCount
	s.byName[h.name] = h
	return h, nil
}

// maxProblems limits the invalid names that Set reports.
const maxProblems = 10

// applyChanges publishes the names of the last Set; changed lists the new and modified ones.
// Removals come first, because an address may move to another name.
func (s *Server) applyChanges(c *zoneBuilder, changed []*nameEntry) {
	for given, old := range s.have {
		if old.lastSet != s.setCount {
			c.removeName(old.Name, old.name)
			delete(s.have, given)
			if s.byName[old.name] == old {
				delete(s.byName, old.name)
			}
		}
	}
	for _, h := range changed {
		c.addName(h.Name, h.name)
		s.have[h.Name.Name] = h
	}
	s.zone.Store(&c.zone)
}

// Limits on TCP connections.
const (
	tcpTimeout = 5 * time.Second
	tcpQueries = 128 // per connection
)

// Started reports whether Run has been called.
func (s *Server) Started() bool { return s.started.Load() }

// Run serves queries on udp and tcp, either of which may be nil. It returns when ctx ends or one of
// them fails, and closes both.
func (s *Server) Run(ctx context.Context, udp net.PacketConn, tcp net.Listener) error {
	s.started.Store(true)
	var servers []*dns.Server
	if udp != nil {
		servers = append(servers, &dns.Server{PacketConn: udp, Handler: s})
	}
	if tcp != nil {
		servers = append(servers, &dns.Server{Listener: tcp, Handler: s, ReadTimeout: tcpTimeout, WriteTimeout: tcpTimeout,
			IdleTimeout: func() time.Duration { return tcpTimeout }, MaxTCPQueries: tcpQueries})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var all sync.WaitGroup
	errs := make(chan error, len(servers))
	for _, d := range servers {
		started := make(chan struct{})
		d.NotifyStartedFunc = func() { close(started) }
		done := make(chan struct{})
		all.Go(func() {
			defer cancel()
			defer close(done)
			errs <- d.ActivateAndServe()
		})
		all.Go(func() {
			select {
			case <-started:
			case <-done:
				return
			}
			<-ctx.Done()
			// Shutdown fails only if the server has stopped already; errs has the cause.
			_ = d.Shutdown()
		})
	}
	<-ctx.Done()
	all.Wait()
	close(errs)
	var failed []error
	for err := range errs {
		if !errors.Is(err, net.ErrClosed) {
			failed = append(failed, err)
		}
	}
	if err := errors.Join(failed...); err != nil {
		return fmt.Errorf("dns: %w", err)
	}
	return nil
}

// ServeDNS implements dns.Handler.
func (s *Server) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	defer panics.Contain(panics.DNS, func(error) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)) // the client retries
	})
	from := addressOf(w.RemoteAddr())
	scope := ""
	if s.cfg.Scope != nil && from.IsValid() {
		scope = s.cfg.Scope(from)
	}
	s.awaitName(q, scope)
	m := s.answerQuery(q, scope)
	if m.Rcode == dns.RcodeRefused && s.mayForward(from) {
		m = s.answerOutsideZone(q, scope, w.RemoteAddr().Network())
	}
	size := dns.MaxMsgSize
	if _, udp := w.RemoteAddr().(*net.UDPAddr); udp {
		size = dns.MinMsgSize
		if opt := q.IsEdns0(); opt != nil {
			size = min(max(size, int(opt.UDPSize())), maxUDP)
		}
	}
	m.Truncate(size)
	// If the write fails, the client has left or will retry.
	_ = w.WriteMsg(m)
}

// addressOf returns the client's IP address, or the zero Addr if it is unknown.
func addressOf(asker net.Addr) netip.Addr {
	var at netip.AddrPort
	switch a := asker.(type) {
	case *net.UDPAddr:
		at = a.AddrPort()
	case *net.TCPAddr:
		at = a.AddrPort()
	}
	return at.Addr().Unmap().WithZone("")
}

// maxUDP is the largest answer that avoids fragmentation on any path (DNS flag day 2020).
const maxUDP = 1232

// answerQuery answers q from the zone, for a client with the given scope.
func (s *Server) answerQuery(q *dns.Msg, scope string) *dns.Msg {
	m := new(dns.Msg)
	m.SetReply(q)
	if opt := q.IsEdns0(); opt != nil {
		m.SetEdns0(maxUDP, false)
		if opt.Version() != 0 {
			m.Rcode = dns.RcodeBadVers
			return m
		}
	}
	switch {
	case q.Opcode != dns.OpcodeQuery:
		m.Rcode = dns.RcodeNotImplemented
	case len(q.Question) != 1:
		m.Rcode = dns.RcodeFormatError
	case q.Question[0].Qclass != dns.ClassINET:
		m.Rcode = dns.RcodeRefused
	default:
		s.zone.Load().fillAnswer(m, q.Question[0], scope, s.turn.Add(1))
	}
	return m
}

// fillAnswer adds the answer for q to m. turn selects the first record.
func (z *zone) fillAnswer(m *dns.Msg, q dns.Question, scope string, turn uint32) {
	name := dns.CanonicalName(q.Name)
	if !z.contains(name) {
		z.answerReverse(m, name, q.Qtype, scope)
		return
	}
	m.Authoritative = true
	n, scoped := z.names.get(name), false
	if n == nil && scope != "" {
		n = z.names.get(strings.TrimSuffix(name, z.apex) + dns.CanonicalName(scope) + z.apex)
		scoped = n != nil
	}
	if n == nil && name == z.server {
		n = &z.serverAt
	}
	if n == nil {
		m.Rcode, m.Ns = dns.RcodeNameError, z.soa
		return
	}
	switch {
	case q.Qtype == dns.TypeA:
		m.Answer = rotateRecords(n.a, turn)
	case q.Qtype == dns.TypeAAAA:
		m.Answer = rotateRecords(n.aaaa, turn)
	case q.Qtype == dns.TypeSRV:
		m.Answer = rotateRecords(n.srv, turn)
		for _, rr := range m.Answer {
			m.Extra = append(m.Extra, n.extra[rr.(*dns.SRV).Target]...)
		}
	case q.Qtype == dns.TypeSOA && name == z.apex:
		m.Answer = z.soa
	case q.Qtype == dns.TypeNS && name == z.apex:
		m.Answer, m.Extra = z.ns, z.glueRecords()
	}
	if scoped {
		m.Answer = copyWithName(m.Answer, name)
	}
	if len(m.Answer) == 0 {
		m.Ns = z.soa
	}
}

// contains reports whether a canonical name is in the zone. An escaped dot does not end a label.
func (z *zone) contains(name string) bool {
	above, ok := strings.CutSuffix(name, z.apex)
	return ok && (above == "" || strings.HasSuffix(above, ".") && !strings.HasSuffix(above, `\.`))
}

// copyWithName copies records under another name. The copies share their address bytes.
func copyWithName(rrs []dns.RR, name string) []dns.RR {
	out := make([]dns.RR, len(rrs))
	for i, rr := range rrs {
		switch r := rr.(type) {
		case *dns.A:
			c := *r
			out[i] = &c
		case *dns.AAAA:
			c := *r
			out[i] = &c
		default:
			out[i] = dns.Copy(rr)
		}
		out[i].Header().Name = name
	}
	return out
}

// rotateRecords returns rrs rotated by turn.
func rotateRecords(rrs []dns.RR, turn uint32) []dns.RR {
	n := len(rrs)
	if n < 2 {
		return rrs
	}
	out := make([]dns.RR, 0, n)
	at := int(turn % uint32(n))
	return append(append(out, rrs[at:]...), rrs[:at]...)
}
