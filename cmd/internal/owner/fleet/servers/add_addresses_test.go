package servers

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

func TestServerAtGoogleGetsItsPublicAddressAndAnotherMeshPrefix(t *testing.T) {
	for file, want := range map[string]string{"": "[34.1.2.3]", "public-address = []\n": "[]"} {
		p := &AddPlan{server: &server{facts: facts{"addresses": "10.128.0.2", "settings": file}}, bySSH: []netip.Addr{netip.MustParseAddr("34.1.2.3")}}
		p.planPublicAddress(t.Context())
		if fmt.Sprint(p.settings.PublicAddress) != want {
			t.Errorf("with the settings %q: %s, want %s", file, p.settings.PublicAddress, want)
		}
	}
	for addresses, want := range map[string]string{"10.128.0.2": "10.64.0.0/10", "10.128.0.2 10.88.0.1": "100.64.0.0/10", "172.31.0.2 10.200.0.7": "10.128.0.0/9"} {
		s := avoidAddresses(stmt.Settings{}, facts{"addresses": addresses, "mesh-addresses": "form0 UP 10.200.0.7/9"}.addresses())
		if err := s.Check(); err != nil || s.Full().Prefix4.String() != want {
			t.Errorf("%s: %s, %v; want %s", addresses, s.Full().Prefix4, err, want)
		}
	}
}

func TestAChangedPublicAddressReplacesTheLostOne(t *testing.T) {
	for port, want := range map[string]string{"": "[34.1.2.4] [34.9.9.9]", "2222": "[34.1.2.3] [34.1.2.3 34.9.9.9]"} {
		p := &AddPlan{server: &server{facts: facts{"addresses": "10.128.0.2", "settings": "public-address = ['34.1.2.3']\n"}}, bySSH: []netip.Addr{netip.MustParseAddr("34.1.2.4")}}
		p.server.cfg.PublicAddress, p.server.cfg.IngressAddress = []string{"34.1.2.3"}, []string{"34.1.2.3", "34.9.9.9"}
		p.settings.Config, p.request.Target.Port = p.server.cfg, port
		p.planPublicAddress(t.Context())
		if got := fmt.Sprint(p.settings.PublicAddress, p.settings.IngressAddress); got != want {
			t.Errorf("by way of port %q: %s, want %s", port, got, want)
		}
	}
}

func TestAdviceForIptablesOutlivesAReboot(t *testing.T) {
	hint := fmt.Sprint(firewallHints(facts{"firewall": "iptables", "saves-rules": "yes", "blocks-ipv6": "yes"}, "80/tcp")[0])
	if !strings.HasSuffix(hint, "sudo ip6tables -I INPUT -p tcp --dport 80 -j ACCEPT && sudo netfilter-persistent save") {
		t.Error(hint)
	}
}
