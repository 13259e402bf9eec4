package guestnet

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// The host's name servers know the operator's LAN. Another owner's guest cannot connect there, and must not map it.

// hidesAddress is false for loopback, because lists of spammers answer with such addresses.
func (f *forwarder) hidesAddress(a netip.Addr) bool {
	a = a.Unmap()
	return f.hidesLAN && containsAddr(nonPublic, a) && !containsAddr(neverRouted, a) && !mayReach(a, f.allowed, nil)
}

// hideLAN removes the hidden addresses from an answer. A name that has only those does not exist.
func (r *resolver) hideLAN(q, answer *dns.Msg) *dns.Msg {
	if r.hides == nil || len(q.Question) != 1 {
		return answer
	}
	had := slices.ContainsFunc(answer.Answer, func(record dns.RR) bool { return addressOf(record).IsValid() })
	answer.Answer = slices.DeleteFunc(answer.Answer, func(record dns.RR) bool { return r.hides(addressOf(record)) })
	has := slices.ContainsFunc(answer.Answer, func(record dns.RR) bool { return addressOf(record).IsValid() })
	if had && !has && q.Question[0].Qtype == dns.TypeA || r.hides(parseReverseName(q.Question[0].Name)) {
		return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
	}
	return answer
}

// addressOf returns the zero address for a record that has none.
func addressOf(record dns.RR) (a netip.Addr) {
	switch record := record.(type) {
	case *dns.A:
		a, _ = netip.AddrFromSlice(record.A)
	case *dns.AAAA:
		a, _ = netip.AddrFromSlice(record.AAAA)
	}
	return a
}

// parseReverseName returns the zero address unless name is that of a whole address below in-addr.arpa or ip6.arpa.
func parseReverseName(name string) (a netip.Addr) {
	labels := dns.SplitDomainName(strings.ToLower(name))
	slices.Reverse(labels)
	switch {
	case len(labels) == 2+4 && labels[0] == "arpa" && labels[1] == "in-addr":
		a, _ = netip.ParseAddr(strings.Join(labels[2:], "."))
	case len(labels) == 2+32 && labels[0] == "arpa" && labels[1] == "ip6":
		var groups []string
		for digits := range slices.Chunk(labels[2:], 4) {
			groups = append(groups, strings.Join(digits, ""))
		}
		a, _ = netip.ParseAddr(strings.Join(groups, ":"))
	}
	return a
}
