package dns

import (
	"strings"
	"time"

	"github.com/miekg/dns"
)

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
