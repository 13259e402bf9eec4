package sitegate

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/sitelink"
)

// link is the gate's end of a connection that needs a password. It has its own connections to the guest,
// which end with it: a release waits for those before it stops a VM.
type link struct {
	net.Conn
	lock         *lock
	rule         func() Rule
	http1, http2 *http.Transport
	proxy        httputil.ReverseProxy
}

type linkKey struct{}

func newLink(c net.Conn, l *lock, rule func() Rule, dial Dial, log *slog.Logger) *link {
	k := &link{Conn: c, lock: l, rule: rule, http1: newTransport(dial, false), http2: newTransport(dial, true)}
	k.proxy = httputil.ReverseProxy{
		Rewrite: rewriteRequest, Transport: k, FlushInterval: -1, BufferPool: sitelink.Buffers, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		// The ingress must see the failure, so that it tries another replica.
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	return k
}

func newTransport(dial Dial, http2 bool) *http.Transport {
	var protocols http.Protocols
	protocols.SetHTTP1(!http2)
	protocols.SetUnencryptedHTTP2(http2)
	return &http.Transport{
		Protocols: &protocols, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		DisableCompression: true, IdleConnTimeout: 30 * time.Second, MaxResponseHeaderBytes: 256 << 10, ExpectContinueTimeout: time.Second,
	}
}

// RoundTrip speaks to the guest in the protocol of the request.
func (k *link) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.ProtoMajor == 2 {
		return k.http2.RoundTrip(r)
	}
	return k.http1.RoundTrip(r)
}

func (k *link) Close() error {
	k.http1.CloseIdleConnections()
	k.http2.CloseIdleConnections()
	return k.Conn.Close()
}

// rewriteRequest removes the password, and keeps what the ingress has written.
func rewriteRequest(p *httputil.ProxyRequest) {
	p.Out.URL.Scheme, p.Out.URL.Host, p.Out.URL.RawQuery, p.Out.Host = "http", "guest", p.In.URL.RawQuery, p.In.Host
	p.Out.Header.Del("Authorization")
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, has := p.In.Header[name]; has {
			p.Out.Header[name] = values
		}
	}
}

func serveRequest(w http.ResponseWriter, r *http.Request) {
	k := r.Context().Value(linkKey{}).(*link)
	if r.Header.Get("X-Forwarded-Proto") != "https" && !allowsHTTP(k.rule().Domains, r) {
		refuse(w, http.StatusForbidden, "this site has a password, and so needs HTTPS\n"+
			"its owner can give it a domain with --allow-http; behind a proxy that ends HTTPS, its operator must set ingress-trusted-proxy")
		return
	}
	switch k.lock.judge(r) {
	case admitted:
		k.proxy.ServeHTTP(w, r)
	case unverifiable:
		refuse(w, http.StatusServiceUnavailable, "this site is closed, because its host lacks the password; the owner can open it with form site password set")
	case throttled:
		w.Header().Set("Retry-After", "10")
		refuse(w, http.StatusTooManyRequests, "too many wrong passwords; try again in 10 seconds")
	default:
		w.Header().Set("WWW-Authenticate", `Basic realm="site", charset="UTF-8"`)
		refuse(w, http.StatusUnauthorized, "this site needs a user name and a password")
	}
}

// allowsHTTP reports whether the closest domain that covers a request has the option allow-http.
func allowsHTTP(domains []string, r *http.Request) bool {
	name, rules := sitelink.SiteName(r.Host), domain.Rules(domains)
	for _, host := range []string{name, domain.WildcardOf(name)} {
		covering := lists.Filter(rules, func(d domain.Rule) bool { return d.Host == host && strings.HasPrefix(r.URL.Path+"/", d.Path+"/") })
		if len(covering) > 0 {
			return slices.MaxFunc(covering, func(a, b domain.Rule) int { return cmp.Compare(len(a.Path), len(b.Path)) }).AllowHTTP
		}
	}
	return false
}

func refuse(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Cache-Control", "no-store")
	http.Error(w, text, status)
}
