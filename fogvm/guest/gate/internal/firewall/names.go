// Package firewall decides what passes the network card of a confidential guest, whose host reads and forges
// every packet there.
//
// Only WireGuard, public ports and answers come in. No packet with an address of the mesh passes in either
// direction. The host's name server is never asked for a name that could mean a peer on the mesh.
//
// The package does not protect what a program sends to the outside. That needs TLS.
package firewall

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Names describes the names that belong to the mesh.
type Names struct {
	Suffixes []string // the mesh's zone, and the owner's label
	Aliases  []string // of a compose project
	Mesh     netip.Prefix
}

// isPrivate reports whether a name could mean a peer. A resolver tries such a name as it is if the mesh does
// not know it, and for a name with a dot even before it asks the mesh.
func (n Names) isPrivate(name string) bool {
	name = dns.CanonicalName(name)
	labels := dns.SplitDomainName(name)
	if len(labels) == 0 { // the root
		return false
	}
	for len(labels) > 1 && strings.HasPrefix(labels[0], "_") { // _http._tcp.db
		labels = labels[1:]
	}
	if slot, err := strconv.Atoi(labels[0]); len(labels) == 1 || len(labels) == 2 && err == nil && slot < appspec.MaxReplicas {
		return true
	}
	if strings.HasSuffix(name, ".in-addr.arpa.") {
		slices.Reverse(labels)
		address, err := netip.ParseAddr(strings.Join(labels[2:], "."))
		return err == nil && n.Mesh.Contains(address)
	}
	const uniqueLocal = "d.f.ip6.arpa." // fd00::/8
	return dns.IsSubDomain(uniqueLocal, name) ||
		slices.ContainsFunc(n.Suffixes, func(s string) bool { return dns.IsSubDomain(dns.CanonicalName(s), name) }) ||
		slices.ContainsFunc(n.Aliases, func(a string) bool { return dns.CanonicalName(a) == name })
}

// forwarder stands between a guest and its host's name server.
type forwarder struct {
	private Names
	askHost func(q *dns.Msg, network string) (*dns.Msg, error)
	slots   chan struct{} // one for each query that waits for the host
}

// ServeDNS implements dns.Handler. The server has checked that q has one question.
func (f forwarder) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	defer panics.Contain(panics.DNS, nil)
	_ = w.WriteMsg(f.answer(q, w.LocalAddr().Network())) // the client retries
}

func (f forwarder) answer(q *dns.Msg, network string) *dns.Msg {
	if len(q.Question) != 1 || f.private.isPrivate(q.Question[0].Name) {
		denial := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		denial.RecursionAvailable = true
		return denial
	}
	if wakeup.TryPut(f.slots, struct{}{}) {
		defer func() { <-f.slots }()
		if r, err := f.askHost(q, network); err == nil {
			r.Compress = true
			return r
		}
	}
	return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
}
