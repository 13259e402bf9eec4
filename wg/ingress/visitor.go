package ingress

import (
	"context"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/sitelink"
)

// Visitor is the client that made a request. Behind one of [Config.TrustedProxies], it is the client
// that the proxy names.
type Visitor struct {
	Addr  netip.Addr // invalid if the connection has no IP address
	HTTPS bool       // the client itself used HTTPS
	// Proxied means that the connection is a trusted proxy's. The client then used that proxy's ports
	// and certificate.
	Proxied bool
}

// Scheme returns "http" or "https".
func (v Visitor) Scheme() string {
	if v.HTTPS {
		return "https"
	}
	return "http"
}

// VisitorOf returns the client of a request that an Ingress serves.
func VisitorOf(r *http.Request) Visitor {
	if v, ok := r.Context().Value(visitKey{}).(*visit); ok {
		return v.Visitor
	}
	return proxyRanges(nil).findVisitor(r)
}

// Served describes a request for a site after its response has ended.
type Served struct {
	Request *http.Request // valid only during the call of [Config.OnServed]
	Visitor Visitor
	// Owner and Instance are those of the site's [Service].
	Owner, Instance string
	Status          int   // 0: the client left before the response began
	Bytes           int64 // of the response's body; 0 after an upgrade
	Broken          bool  // the response ended half-way
	Took            time.Duration
}

// visit is what the ingress knows about a request in progress.
type visit struct {
	Visitor
	site *service
}

type visitKey struct{}

// creditRequest names the service to whose owner a request is reported. Call it before any answer for a
// site, including a redirect or an error. A request without a service is not reported.
func creditRequest(r *http.Request, s *service) {
	if v, ok := r.Context().Value(visitKey{}).(*visit); ok {
		v.site = s
	}
}

// withVisitor finds the client of each request, and reports the request when next has answered it.
func (g *Ingress) withVisitor(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := &visit{Visitor: g.limiter.proxies.findVisitor(r)}
		r = r.WithContext(context.WithValue(r.Context(), visitKey{}, v))
		if v.Proxied {
			at := netip.AddrPortFrom(v.Addr, 0)
			r.RemoteAddr = at.String()
			// A proxy's connections carry the requests of many clients, so the limit counts requests.
			who := clientOf(net.TCPAddrFromAddrPort(at))
			if refusal := g.proxied.tryAcquire(who); refusal != "" {
				g.stats.countRefusal(refusal)
				w.Header().Set("Retry-After", "1")
				http.Error(w, "too many requests at once from your address", http.StatusTooManyRequests)
				return
			}
			defer g.proxied.release(who)
		}
		if g.cfg.OnServed == nil {
			next.ServeHTTP(w, r)
			return
		}
		sent, began := &statusWriter{ResponseWriter: w}, time.Now()
		whole := false // stays false if the proxy aborts, which it does by panicking
		defer func() {
			if v.site != nil {
				g.cfg.OnServed(Served{Request: r, Visitor: v.Visitor, Owner: v.site.owner, Instance: v.site.instance,
					Status: sent.status, Bytes: sent.bytes, Broken: !whole, Took: time.Since(began)})
			}
		}()
		next.ServeHTTP(sent, r)
		whole = true
	})
}

// rewriteRequest builds the request for an app, with the scheme that the visitor used.
func rewriteRequest(p *httputil.ProxyRequest) {
	sitelink.RewriteRequest(p)
	p.Out.Header.Set("X-Forwarded-Proto", VisitorOf(p.In).Scheme())
}

// proxyRanges are the addresses of trusted proxies.
type proxyRanges []netip.Prefix

func (p proxyRanges) contains(a netip.Addr) bool {
	return slices.ContainsFunc(p, func(r netip.Prefix) bool { return r.Contains(a) })
}

// findVisitor reads X-Forwarded-For from the right, for as long as a trusted proxy has written the
// entry. A client can only add entries to the left of its own address.
func (p proxyRanges) findVisitor(r *http.Request) Visitor {
	v := Visitor{Addr: parseHop(r.RemoteAddr), HTTPS: r.TLS != nil}
	if v.Proxied = p.contains(v.Addr); !v.Proxied {
		return v
	}
	hops := 0
	for _, word := range slices.Backward(listValues(r.Header, "X-Forwarded-For")) {
		a := parseHop(word)
		if !a.IsValid() {
			break
		}
		v.Addr, hops = a, hops+1
		if !p.contains(a) {
			break
		}
	}
	// Most proxies replace this header, and some append to it.
	if schemes := listValues(r.Header, "X-Forwarded-Proto"); len(schemes) > 0 {
		switch strings.ToLower(strings.TrimSpace(schemes[max(len(schemes)-max(hops, 1), 0)])) {
		case "https", "wss":
			v.HTTPS = true
		case "http", "ws":
			v.HTTPS = false
		}
	}
	return v
}

func listValues(h http.Header, name string) []string {
	if len(h[name]) == 0 {
		return nil
	}
	return strings.Split(strings.Join(h[name], ","), ",")
}

// parseHop reads an IP address with or without a port. It returns the zero value for other text.
func parseHop(word string) netip.Addr {
	word = strings.TrimSpace(word)
	if at, err := netip.ParseAddrPort(word); err == nil {
		return at.Addr().Unmap().WithZone("")
	}
	a, _ := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(word, "["), "]"))
	return a.Unmap().WithZone("")
}

// anyProxy is the client under which the HTTP connections of trusted proxies count. Only the total
// limit applies to it.
var anyProxy = netip.PrefixFrom(netip.IPv6Unspecified(), 0)

func (l *limitedListener) clientOf(a net.Addr) netip.Prefix {
	if l.kind == kindHTTP && l.limiter.proxies.contains(parseHop(a.String())) {
		return anyProxy
	}
	return clientOf(a)
}
