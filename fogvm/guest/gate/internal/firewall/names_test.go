package firewall

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"
)

func TestHostIsAskedOnlyForOutsideNames(t *testing.T) {
	names := Names{Suffixes: []string{"mesh.example", "olga"}, Aliases: []string{"db.internal"}, Mesh: netip.MustParsePrefix("10.128.0.0/9")}
	f := forwarder{names, func(q *dns.Msg, _ string) (*dns.Msg, error) { return new(dns.Msg).SetReply(q), nil }, make(chan struct{}, 1)}
	for want, list := range map[int][]string{
		dns.RcodeNameError: {"db.", "0.db.", "_pg._tcp.db.", "DB.Mesh.Example.", "db.olga.", "db.internal.", "1.0.128.10.in-addr.arpa.", "1.d.f.ip6.arpa."},
		dns.RcodeSuccess:   {".", "example.com.", "163.com.", "_sip._udp.example.com.", "notmesh.example.", "7.113.0.203.in-addr.arpa.", "_a.in-addr.arpa."},
	} {
		for _, name := range list {
			if got := f.answer(new(dns.Msg).SetQuestion(name, dns.TypeA), "udp").Rcode; got != want {
				t.Errorf("%s: %s", name, dns.RcodeToString[got])
			}
		}
	}
}
