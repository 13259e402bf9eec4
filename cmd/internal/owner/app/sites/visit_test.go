package sites

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestCheckSeesWhatOnlyAVisitorSees(t *testing.T) {
	t.Setenv("NO_PROXY", "*")
	const ingress, proxy = "34.1.2.3", "104.16.0.1" // every dial leads to loopback
	for why, tt := range map[string]struct {
		address string
		dialErr error
		status  int
		want    string
	}{
		"an open port":                   {ingress, nil, 503, ""},
		"a closed firewall":              {ingress, os.ErrDeadlineExceeded, 0, "cannot connect to 34.1.2.3:443"},
		"a laptop without a route":       {ingress, syscall.ENETUNREACH, 0, ""},
		"an address in the laptop's LAN": {"192.168.1.1", syscall.ECONNREFUSED, 0, ""},
		"a proxy before a password":      {proxy, nil, 401, ""},
		"a proxy with a wrong origin":    {proxy, nil, 522, "answers 522"},
		"a proxy before the ingress":     {proxy, nil, 200, ""},
		"a proxy before another server":  {proxy, nil, 404, "to no ingress"},
		"a proxy that comes by HTTP":     {proxy, nil, 308, "in a circle"},
	} {
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tt.status == http.StatusPermanentRedirect {
				w.Header().Set("Location", "https://"+r.Host+r.URL.Path)
			}
			if tt.status == http.StatusOK && r.URL.Path == api.GreetingPath {
				w.Header().Set(api.GreetingHeader, "yes")
			}
			w.WriteHeader(tt.status)
		}))
		defer server.Close()
		s := Survey{Ingresses: []Ingress{{Addresses: []string{ingress}, HTTPSPort: 443}}}
		found := []Finding{{Host: "shop.test", OwnAddresses: []netip.Addr{netip.MustParseAddr(tt.address)}, URL: "https://shop.test"}}
		s.visit(t.Context(), func(context.Context, string, string) (net.Conn, error) {
			if tt.dialErr != nil {
				return nil, tt.dialErr
			}
			return net.Dial("tcp", server.Listener.Addr().String())
		}, found)
		if got := found[0].Problem; !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", why, got, tt.want)
		}
	}
}
