package meshjoin

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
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
	all, idle, _ := shareNames(j.fullNames(zone, true), nil)
	is("the first name", hostsLines(all[:1], nil), "10.0.0.1 web.zone; fd00::1 web.zone; fd00::2 web.zone")
	is("a name without a ready replica stays on this machine", hostsLines(nil, idle[:1]), "255.255.255.255 "+idle[0].Name)
	is("without IPv6", hostsLines(j.fullNames(zone, false), nil), "10.0.0.1 web.zone; 10.0.0.1 0.web.zone; 10.0.0.1 web.OWNER.zone; 10.0.0.1 0.web.OWNER.zone")

	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	peer := func(address netip.Addr, hostKey string) meshagent.Peer {
		return meshagent.Peer{Routed: []netip.Addr{address}, SSHHostKey: hostKey}
	}
	is("a host can give a key only to the names of its replica", knownHostsLines(all, []meshagent.Peer{peer(zero.Addr6, ""), peer(one.Addr6, key+" comment\n* "+key)}),
		"web.OWNER.zone,web.zone "+key)

	both := slices.Concat(all, idle)
	elsewhere := []netip.Addr{at("10.9.9.9")}
	for what, k := range map[string]struct {
		other Status
		want  string
	}{
		"a name of both":            {Status{Names: []Name{{"web.zone", elsewhere}}}, "web.zone"},
		"the other withholds it":    {Status{Withheld: []Name{{"web.zone", elsewhere}}}, "web.zone"},
		"the other's is not ready":  {Status{Withheld: []Name{{"web.zone", nil}}}, "web.zone"},
		"only the other's is ready": {Status{Names: []Name{{"down.zone", elsewhere}}}, "down.zone"},
		"both mean the same":        {Status{Names: all}, ""},
	} {
		kept, withheld, contested := shareNames(both, []Status{k.other})
		isNamed := func(n Name) bool { return n.Name == k.want }
		is(what, contested, k.want)
		if slices.ContainsFunc(kept, isNamed) || slices.ContainsFunc(withheld, isNamed) != (k.want != "") || len(kept)+len(withheld) != len(both) {
			t.Errorf("%s: the interface keeps %v, and withholds %v", what, kept, withheld)
		}
	}
}
