package meshjoin

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/agent"
	"github.com/formthefog/formation/internal/protocol/mesh"
	"github.com/formthefog/formation/wg/dns"
)

func TestNamesAndHostKeys(t *testing.T) {
	j, at := Join{Zone: "zone", Owner: stmt.Key{1}}, netip.MustParseAddr
	owner := names.Label(j.Owner)
	zero, one := dns.Target{Addr4: at("10.0.0.1"), Addr6: at("fd00::1")}, dns.Target{Addr6: at("fd00::2")}
	zone := []dns.Name{
		{Name: "0.web." + owner, Targets: []dns.Target{zero}}, {Name: "web." + owner, Targets: []dns.Target{one, zero}},
		{Name: "down." + owner}, {Name: "bank.example x." + owner, Targets: []dns.Target{zero}},
	}
	is := func(what string, lines []string, want string) {
		t.Helper()
		if got := strings.ReplaceAll(strings.Join(lines, "; "), owner, "OWNER"); got != want {
			t.Errorf("%s:\n%s\nwant\n%s", what, got, want)
		}
	}
	all := j.fullNames(zone, true)
	is("the first name", hostsLines(all[:1]), "10.0.0.1 web.zone; fd00::1 web.zone; fd00::2 web.zone")
	is("without IPv6", hostsLines(j.fullNames(zone, false)), "10.0.0.1 web.zone; 10.0.0.1 0.web.zone; 10.0.0.1 web.OWNER.zone; 10.0.0.1 0.web.OWNER.zone")

	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	peer := func(address netip.Addr, hostKey string) agent.Peer {
		return agent.Peer{Peer: mesh.Peer{Routed: []netip.Addr{address}}, SSHHostKey: hostKey}
	}
	is("a host can give a key only to the names of its replica", knownHostsLines(all, []agent.Peer{peer(zero.Addr6, ""), peer(one.Addr6, key+" comment\n* "+key)}),
		"web.OWNER.zone,web.zone "+key)

	kept, yielded := yieldNames(all, []Status{{Names: []Name{{"web.zone", []netip.Addr{at("10.9.9.9")}}}}})
	if is("names that another interface keeps", yielded, "web.zone"); len(kept) != len(all)-1 {
		t.Errorf("the interface keeps %v", kept)
	}
}
