package dns

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/internal/wakeup"
)

// upstream is the server that answers queries for names outside the mesh.
type upstream struct {
	at    string
	slots chan struct{}
}

// Limits on forwarded queries.
const (
	maxForwarded   = 256
	forwardTimeout = 10 * time.Second
)

// ForwardTo forwards queries for names outside the mesh to another server. Before forwarding, the
// server tries a single label such as "db." as a mesh name. A machine then needs no second name
// server, which matters because some C libraries query all servers at once and accept the first
// denial. Other peers on the mesh are still refused. Call ForwardTo before Run.
func (s *Server) ForwardTo(to netip.AddrPort) {
	s.upstream = &upstream{to.String(), make(chan struct{}, maxForwarded)}
}

// During the warm-up, a query waits up to maxNameWait for an address. Resolvers retry after 5 s.
const (
	warmUpPeriod     = 15 * time.Second
	maxNameWait      = 3 * time.Second
	namePollInterval = 50 * time.Millisecond
)

// StartWarmUp starts a warm-up of 15 seconds, in which queries for unknown names wait briefly. A program
// that looks up another replica right after boot then gets no false denial. Call Learn before Run.
func (s *Server) StartWarmUp() { s.warmUpEnd = time.Now().Add(warmUpPeriod) }

// awaitName waits during the warm-up until the queried name has an address.
func (s *Server) awaitName(q *dns.Msg, scope string) {
	if len(q.Question) != 1 || !time.Now().Before(s.warmUpEnd) {
		return
	}
	switch q.Question[0].Qtype {
	case dns.TypeA, dns.TypeAAAA:
	default:
		return
	}
	name := dns.CanonicalName(q.Question[0].Name)
	for end := time.Now().Add(maxNameWait); time.Now().Before(end) && time.Now().Before(s.warmUpEnd); time.Sleep(namePollInterval) {
		if z := s.zone.Load(); !z.contains(name) || name == z.apex || z.hasAddress(name, scope) {
			return
		}
	}
}

func (z *zone) hasAddress(name, scope string) bool {
	n := z.names.get(name)
	if n == nil && scope != "" {
		n = z.names.get(strings.TrimSuffix(name, z.apex) + dns.CanonicalName(scope) + z.apex)
	}
	return n != nil && len(n.a)+len(n.aaaa) > 0
}

// Zone returns the name of the zone, without a trailing dot.
func (s *Server) Zone() string { return strings.TrimSuffix(s.zone.Load().apex, ".") }

// mayForward reports whether the client's queries may be forwarded. That is true for this machine
// and for clients outside the mesh's prefixes, such as its containers.
func (s *Server) mayForward(asker netip.Addr) bool {
	if s.upstream == nil || !asker.IsValid() {
		return false
	}
	return slices.Contains(s.cfg.Servers, asker) ||
		!slices.ContainsFunc(s.cfg.Reverse, func(p netip.Prefix) bool { return p.Contains(asker) })
}

// answerOutsideZone answers from the aliases or short names, or else forwards the query.
func (s *Server) answerOutsideZone(q *dns.Msg, scope, network string) *dns.Msg {
	local := s.answerShortName
	if s.HasAliases() {
		local = s.answerAlias
	}
	if m := local(q, scope); m != nil {
		return m
	}
	m := new(dns.Msg)
	if !wakeup.TryPut(s.upstream.slots, struct{}{}) {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	defer func() { <-s.upstream.slots }()
	asked := q.Copy()
	asked.Id = dns.Id()
	c := dns.Client{Net: network, Timeout: forwardTimeout}
	r, _, err := c.Exchange(asked, s.upstream.at)
	if err != nil {
		return m.SetRcode(q, dns.RcodeServerFailure)
	}
	r.Id, r.Compress = q.Id, true
	return r
}

// answerShortName answers a single-label query from the zone. It returns nil for other names.
func (s *Server) answerShortName(q *dns.Msg, scope string) *dns.Msg {
	if len(q.Question) != 1 || dns.CountLabel(q.Question[0].Name) != 1 {
		return nil
	}
	ask := q.Question[0]
	ask.Name += s.zone.Load().apex
	long := q.Copy()
	long.Question = []dns.Question{ask}
	m := s.answerQuery(long, scope)
	if m.Rcode != dns.RcodeSuccess {
		return nil
	}
	m.Question = q.Question
	m.Answer, m.Ns = copyWithName(m.Answer, q.Question[0].Name), nil
	return m
}

// HasAliases reports whether Config.Aliases is set.
func (s *Server) HasAliases() bool { return s.cfg.Aliases != nil }

// answerAlias answers a query for an alias. It returns nil if the name is not an alias.
func (s *Server) answerAlias(q *dns.Msg, scope string) *dns.Msg {
	if len(q.Question) != 1 || q.Question[0].Qclass != dns.ClassINET {
		return nil
	}
	asked := q.Question[0]
	targets, certain := s.cfg.Aliases(strings.TrimSuffix(dns.CanonicalName(asked.Name), "."))
	records, exists := s.zone.Load().mergeAddresses(targets, scope)
	if !exists && !certain {
		return nil
	}
	for end := time.Now().Add(maxNameWait); len(records.a)+len(records.aaaa) == 0 && time.Now().Before(end) && time.Now().Before(s.warmUpEnd); {
		time.Sleep(namePollInterval)
		records, _ = s.zone.Load().mergeAddresses(targets, scope)
	}
	m := new(dns.Msg).SetReply(q)
	m.Authoritative, m.RecursionAvailable = true, true
	if q.IsEdns0() != nil {
		m.SetEdns0(maxUDP, false)
	}
	switch {
	case asked.Qtype == dns.TypeA:
		m.Answer = copyWithName(rotateRecords(records.a, s.turn.Add(1)), asked.Name)
	case asked.Qtype == dns.TypeAAAA && len(records.a) == 0:
		m.Answer = copyWithName(rotateRecords(records.aaaa, s.turn.Add(1)), asked.Name)
	}
	return m
}

// mergeAddresses collects the addresses of names in a scope, and reports whether any name exists.
func (z *zone) mergeAddresses(names []string, scope string) (all node, exists bool) {
	for _, name := range names {
		if scope != "" {
			name += "." + scope
		}
		if n := z.names.get(dns.CanonicalName(name) + z.apex); n != nil {
			all.a, all.aaaa, exists = append(all.a, n.a...), append(all.aaaa, n.aaaa...), true
		}
	}
	return all, exists
}
