package ingress

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
)

var testProxies = proxyRanges{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}

func TestOnlyTrustedProxiesNameTheVisitor(t *testing.T) {
	for _, tt := range []struct {
		name, from, hops, schemes string
		overTLS                   bool
		want                      string
	}{
		{"a stranger's headers", "198.51.100.1:1", "203.0.113.7", "https", false, "198.51.100.1 http"},
		{"a stranger that names a proxy", "198.51.100.1:1", "203.0.113.7, 10.0.0.1", "http", true, "198.51.100.1 https"},
		{"one proxy", "10.0.0.1:1", "203.0.113.7", "https", false, "203.0.113.7 https"},
		{"a client's own entries", "10.0.0.1:1", "10.9.9.9, 192.0.2.1, 203.0.113.7", "https, http", false, "203.0.113.7 http"},
		{"two proxies that append", "10.0.0.1:1", "192.0.2.1, 203.0.113.7,10.0.0.2", "https,http", false, "203.0.113.7 https"},
		{"several header lines", "10.0.0.1:1", "192.0.2.1|203.0.113.7|10.0.0.2", "HTTPS", false, "203.0.113.7 https"},
		{"ports and brackets", "[fd00::1]:1", "[2001:db8::7]:443, [fd00::2], 10.0.0.2:80", "", true, "2001:db8::7 https"},
		{"a mapped address", "[::ffff:10.0.0.1]:1", "::ffff:203.0.113.7", "", false, "203.0.113.7 http"},
		{"HTTP before a proxy that uses TLS", "10.0.0.1:1", "203.0.113.7", "http", true, "203.0.113.7 http"},
		{"nothing beyond an unreadable entry", "10.0.0.1:1", "192.0.2.1, unknown", "gopher", false, "10.0.0.1 http"},
		{"the proxy's own request", "10.0.0.1:1", "", "", false, "10.0.0.1 http"},
	} {
		r := &http.Request{RemoteAddr: tt.from, Header: http.Header{"X-Forwarded-For": strings.Split(tt.hops, "|"), "X-Forwarded-Proto": {tt.schemes}}}
		if tt.overTLS {
			r.TLS = &tls.ConnectionState{}
		}
		if v := testProxies.findVisitor(r); v.Addr.String()+" "+v.Scheme() != tt.want {
			t.Errorf("%s: %+v, want %s", tt.name, v, tt.want)
		}
	}
}

// Whatever a client writes, the entry that its proxy appends decides.
func FuzzForwardedFor(f *testing.F) {
	f.Add("10.0.0.1, [::1", "https,")
	f.Fuzz(func(t *testing.T, hops, schemes string) {
		r := &http.Request{RemoteAddr: "10.0.0.1:1", Header: http.Header{"X-Forwarded-For": {hops}, "X-Forwarded-Proto": {schemes}}}
		if v := testProxies.findVisitor(r); !v.Addr.IsValid() {
			t.Errorf("no address: %+v", v)
		}
		r.Header = http.Header{"X-Forwarded-For": {hops + ", 203.0.113.7"}, "X-Forwarded-Proto": {schemes + ",http"}}
		if v := testProxies.findVisitor(r); v.Addr.String() != "203.0.113.7" || v.HTTPS {
			t.Errorf("the client passes for %+v", v)
		}
	})
}

// getVia sends a request as a proxy does, and returns when the response has begun.
func (f *front) getVia(visitor, path string) *http.Response {
	f.t.Helper()
	r, err := http.NewRequestWithContext(f.t.Context(), "GET", "http://"+f.address+path, nil)
	if err != nil {
		f.t.Fatal(err)
	}
	r.Host, r.Header = "web.example", http.Header{"X-Forwarded-For": {"192.0.2.1, " + visitor}, "X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"other.example"}}
	res, err := f.client.Do(r)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { res.Body.Close() })
	return res
}

func TestBehindAProxyTheLimitsApplyToEachVisitor(t *testing.T) {
	app := serveReplica(t, "a", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Seen", fmt.Sprint(r.Header["X-Forwarded-For"], r.Header["X-Real-Ip"], r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Host"]))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	f := run(t, replicas{"a": app}, func(c *Config) {
		c.TrustedProxies, c.Limits.ConnsOfOne = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, 2
	})
	f.serves("web.example", 80, "a")
	for n, want := range []int{200, 200, 429} {
		if res := f.getVia("203.0.113.7", "/"); res.StatusCode != want {
			t.Errorf("request %d of one visitor: %s, want %d", n, res.Status, want)
		}
	}
	for n := range 3 { // the proxy has more connections than one client may
		at := fmt.Sprint("198.51.100.", n)
		if got, want := f.getVia(at, "/").Header.Get("Seen"), fmt.Sprintf("[%s] [%[1]s] [https] [web.example]", at); got != want {
			t.Errorf("the app sees %q, want %q", got, want)
		}
	}
}

func TestRequestsForSitesAreReported(t *testing.T) {
	app := serveReplica(t, "a", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "hello")
		if r.URL.Path == "/breaks" {
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		}
	}))
	reports := make(chan string, 8)
	f := run(t, replicas{"a": app}, func(c *Config) {
		c.OnServed = func(s Served) {
			reports <- fmt.Sprintln(s.Owner, s.Instance, s.Visitor.Addr, s.Request.URL.Path, s.Status, s.Bytes, s.Broken)
		}
	})
	web := serviceOf(80, "a")
	web.Owner, web.Instance = "me", "web"
	f.Set(Desired{Sites: map[string]Service{"web.example": web, "down.example": {Port: 80, Owner: "you", Instance: "down"}}})
	f.get("unknown.example", "/")
	for _, tt := range [][3]string{
		{"web.example", "/", "me web 127.0.0.1 / 200 5 false\n"},
		{"down.example", "/", "you down 127.0.0.1 / 503 19 false\n"},
		{"web.example", "/breaks", "me web 127.0.0.1 /breaks 200 5 true\n"},
	} {
		_, _, err := f.request(client(t), "GET", tt[0], tt[1], "")
		if got := <-reports; got != tt[2] {
			t.Errorf("reported %q, want %q; the client got %v", got, tt[2], err)
		}
	}
}
