package dns

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// next is who is asked about names that are not the mesh's.
type next struct {
	at     string
	places chan struct{}
}

// Bounds of questions that are passed on.
const (
	passedAtOnce = 256
	passedTime   = 10 * time.Second
)

// PassOn has questions about names that are not the mesh's answered by another server,
// and the mesh's names known by their first label alone, as "db.", before that one is
// asked. So a machine needs no server beside this one: some C libraries ask all they
// know at once, and believe the first who denies a name. Others on the mesh are refused
// as before. It must be called before Run.
func (s *Server) PassOn(to netip.AddrPort) {
	s.next = &next{to.String(), make(chan struct{}, passedAtOnce)}
}

// How a server that has just begun learns its names: for learning, a question about one
// that leads nowhere yet waits, at most patience. Resolvers ask again after five seconds.
const (
	learning = 15 * time.Second
	patience = 3 * time.Second
	lookPace = 50 * time.Millisecond
)

// Learn says that the names are not known yet: a program that starts with its machine
// and asks for another one's name at once is not told that there is none. It must be
// called before Run.
func (s *Server) Learn() { s.learnt = time.Now().Add(learning) }

// await waits for a question's name while the names are being learnt.
func (s *Server) await(q *dns.Msg, scope string) {
	if len(q.Question) != 1 || !time.Now().Before(s.learnt) {
		return
	}
	switch q.Question[0].Qtype {
	case dns.TypeA, dns.TypeAAAA:
	default:
		return
	}
	name := dns.CanonicalName(q.Question[0].Name)
	for end := time.Now().Add(patience); time.Now().Before(end) && time.Now().Before(s.learnt); time.Sleep(lookPace) {
		if z := s.zone.Load(); !z.contains(name) || name == z.apex || z.leads(name, scope) {
			return
		}
	}
}

// leads says whether a name has an address.
func (z *zone) leads(name, scope string) bool {
	n := z.names.get(name)
	if n == nil && scope != "" {
		n = z.names.get(strings.TrimSuffix(name, z.apex) + dns.CanonicalName(scope) + z.apex)
	}
	return n != nil && len(n.a)+len(n.aaaa) > 0
}

// Zone is the zone, without a dot at its end.
func (s *Server) Zone() string { return strings.TrimSuffix(s.zone.Load().apex, ".") }

// mayAsk says whether questions of somebody are passed on: of the machine itself, and
// of what it houses.
func (s *Server) mayAsk(asker netip.Addr) bool {
	if s.next == nil || !asker.IsValid() {
		return false
	}
	return slices.Contains(s.cfg.Servers, asker) ||
		!slices.ContainsFunc(s.cfg.Reverse, func(p netip.Prefix) bool { return p.Contains(asker) })
}

// elsewhere answers a question that is not about the zone.
func (s *Server) elsewhere(q *dns.Msg, scope, network string) *dns.Msg {
	local := s.short
	if s.HasAliases() {
		local = s.answerAlias
	}
	if m := local(q, scope); m != nil {
		return m
	}
	m := new(dns.Msg)
	select {
	case s.next.places <- struct{}{}:
		defer func() { <-s.next.places }()
	default:
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	asked := q.Copy()
	asked.Id = dns.Id()
	c := dns.Client{Net: network, Timeout: passedTime}
	r, _, err := c.Exchange(asked, s.next.at)
	if err != nil {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	r.Id, r.Compress = q.Id, true
	return r
}

// short answers about a name of one label that the zone has; nil: it has none.
func (s *Server) short(q *dns.Msg, scope string) *dns.Msg {
	if len(q.Question) != 1 || dns.CountLabel(q.Question[0].Name) != 1 {
		return nil
	}
	ask := q.Question[0]
	ask.Name += s.zone.Load().apex
	long := q.Copy()
	long.Question = []dns.Question{ask}
	m := s.answer(long, scope)
	if m.Rcode != dns.RcodeSuccess {
		return nil
	}
	m.Question = q.Question
	m.Answer, m.Ns = named(m.Answer, q.Question[0].Name), nil
	return m
}
