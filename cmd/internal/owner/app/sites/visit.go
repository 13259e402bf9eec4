package sites

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/lists"
)

// An ingress cannot see a firewall or a proxy that keeps its visitors away, so the check also comes as a visitor.

const (
	maxVisits    = 4 // addresses of one finding
	dialTimeout  = 5 * time.Second
	visitTimeout = 25 * time.Second // Cloudflare gives an origin up after 19 s
)

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// visit sets the Problem of each finding that has none, but fails from this machine. The addresses come from an
// ingress, so only public ones are tried.
func (s Survey) visit(ctx context.Context, dial dialFunc, findings []Finding) {
	var visits sync.WaitGroup
	for at, f := range findings {
		public := lists.Filter(f.OwnAddresses, func(a netip.Addr) bool {
			m, err := manet.FromIP(a.AsSlice())
			return err == nil && manet.IsPublicAddr(m)
		})
		visits.Go(func() {
			for _, a := range public[:min(len(public), maxVisits)] {
				if findings[at].Problem == "" {
					findings[at].Problem = s.visitAt(ctx, dial, f, a)
				}
			}
		})
	}
	visits.Wait()
}

// visitAt returns a problem, or "" if there is none or this machine cannot tell.
func (s Survey) visitAt(ctx context.Context, dial dialFunc, f Finding, a netip.Addr) string {
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	g := s.ingressOf(f)
	address := netip.AddrPortFrom(a, uint16(cmp.Or(g.HTTPSPort, g.HTTPPort))).String()
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, f.URL, nil)
	if err != nil {
		return err.Error()
	}
	if proxy, _ := http.ProxyFromEnvironment(request); proxy != nil { // an invalid setting counts as none
		return "" // this machine may have no direct way out
	}
	isProxied := s.isProxied(f)
	if isProxied && (request.URL.Port() != "" || f.Host[0] == '*') {
		return "" // the proxy's port, or a name that it serves, is unknown
	}
	conn, err := dial(ctx, "tcp", address)
	lacksIPv6 := errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, syscall.EAFNOSUPPORT)
	if errors.Is(err, syscall.ENETUNREACH) || a.Is6() && lacksIPv6 {
		return "" // this machine lacks that family of addresses
	} else if err != nil {
		return fmt.Sprintf("this machine cannot connect to %s; open that port in the firewalls of the server and its provider", address)
	}
	conn.Close()
	if !isProxied {
		return ""
	}
	proxy := &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return dial(ctx, "tcp", address) },
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, // nothing secret is sent, and no content is read
	}
	// A proxy may pass only a domain's path on, or choose an ingress that does not answer.
	greets := f.Path == "" && !s.Instance.Confidential && !slices.ContainsFunc(s.Ingresses, func(g Ingress) bool { return g.Err != nil })
	return askProxy(proxy, address, request, greets)
}

// askProxy returns the problem that a proxy's answers show, or "".
func askProxy(proxy http.RoundTripper, address string, request *http.Request, greets bool) string {
	request.URL.Path = cmp.Or(request.URL.Path, "/")
	answer, err := proxy.RoundTrip(request)
	if err != nil {
		return fmt.Sprintf("the proxy at %s gives no answer; check its certificate, and the address of its origin", address)
	}
	defer answer.Body.Close()
	if to, err := answer.Location(); err == nil && to.String() == request.URL.String() {
		return fmt.Sprintf("the proxy at %s redirects in a circle; let it reach the ingress by HTTPS", address)
	}
	if answer.StatusCode >= http.StatusBadGateway {
		return fmt.Sprintf("the proxy at %s answers %d; check the address of its origin, and the firewalls of the server and its provider",
			address, answer.StatusCode)
	} else if !greets {
		return ""
	}
	request = request.Clone(request.Context())
	request.URL.Path = api.GreetingPath
	if answer, err = proxy.RoundTrip(request); err != nil {
		return fmt.Sprintf("the proxy at %s gives no answer for %s", address, api.GreetingPath)
	}
	defer answer.Body.Close()
	// Other answers may come from the proxy's own login or filter.
	if answer.Header.Get(api.GreetingHeader) == "" && (answer.StatusCode == http.StatusOK || answer.StatusCode == http.StatusNotFound) {
		return fmt.Sprintf("the proxy at %s passes %s to no ingress; check the address of its origin", address, api.GreetingPath)
	}
	return ""
}
