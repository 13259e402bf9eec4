package sites

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestASecondIngressBehindAProxyMustTrustIt(t *testing.T) {
	s := Survey{Ingresses: []Ingress{{Addresses: []string{"203.0.113.7"}}}}
	for address, isProxy := range map[string]bool{"203.0.113.7": false, "198.51.100.1": true} {
		said := ""
		ctx := progress.WithObserver(t.Context(), func(e progress.Event) { said = e.Message().String() })
		s.adviseSecondIngress(ctx, []Finding{{Host: "shop.test", LeadsHere: true, OwnAddresses: []netip.Addr{netip.MustParseAddr(address)}}})
		if strings.Contains(said, "ingress-trusted-proxy") != isProxy {
			t.Errorf("for a name at %s: %s", address, said)
		}
	}
}
