package ingress

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guest/site"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/testing/testwait"
	storerun "github.com/formthefog/formation/store/run"
)

const guestName = "db.example"

// guestReplica runs the real site of a confidential guest in front of an app.
func guestReplica(t *testing.T, w *custodytest.World, id string, slot int, app http.Handler) *replica {
	guest := w.Launch(w.ReplicaHost("n1", slot))
	w.AskOwner(guest)
	behind, r := serveReplica(t, "app", app), listenReplica(t, id)
	s, err := site.New(site.Config{Guest: guest.Guest, DialApp: func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", behind.l.Addr().String())
	}})
	w.Must(err)
	ended := make(chan error)
	go func() { ended <- s.Run(t.Context(), r.l) }()
	t.Cleanup(func() { w.Must(<-ended) })
	return r
}

// guestFront is an ingress with HTTPS, and the authority that it uses.
type guestFront struct {
	*front
	https string
	acme  *acmeServer // nil: the internal authority
	roots *x509.CertPool
	dir   string
}

// runGuestFront makes an authority if it is to use ACME and gets none.
func runGuestFront(t *testing.T, rs replicas, withACME bool, acme *acmeServer) *guestFront {
	https := listenLocal(t)
	f := &guestFront{https: https.Addr().String(), acme: acme, roots: x509.NewCertPool(), dir: t.TempDir()}
	cc := CertConfig{Dir: f.dir, Directory: Internal, HTTPS: https, Logger: slog.New(slog.DiscardHandler), Allowed: func(name string) bool { return name == "plain.example" }}
	if withACME {
		if acme == nil {
			f.acme = newACME(t, "", f.https)
		}
		f.roots.AddCert(f.acme.ca.cert)
		f.roots.AddCert(f.acme.http.Certificate())
		cc.Directory, cc.Roots = f.acme.url("/directory"), f.roots
	}
	certificates, err := NewCertificates(cc)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(certificates.Close)
	if !withACME {
		f.roots.AddCert(certificates.own.cert)
	}
	f.front = run(t, rs, func(c *Config) { c.HTTPS, c.TLS, c.Certificates = https, certificates.TLS(), certificates })
	return f
}

func guestSites(ids ...string) Desired {
	s := serviceOf(1, ids...)
	s.PassThrough = true
	return Desired{Sites: map[string]Service{guestName: s, "plain.example": serviceOf(80, "plain")}}
}

// visit makes a request on a new connection, for the server name of url.
func (f *guestFront) visit(url, host string) (*http.Response, string, error) {
	via := &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{RootCAs: f.roots}, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", f.https)
	}}
	defer via.CloseIdleConnections()
	r, err := http.NewRequestWithContext(f.t.Context(), "GET", url, nil)
	if err != nil {
		return nil, "", err
	}
	r.Host, r.Header = host, http.Header{"X-Forwarded-For": {"forged"}}
	res, err := via.RoundTrip(r)
	if err != nil {
		return nil, "", err
	}
	body, err := io.ReadAll(res.Body)
	return res, string(body), errors.Join(err, res.Body.Close())
}

func (f *guestFront) awaitTrusted(t *testing.T, id string) {
	t.Helper()
	testwait.Until(t, time.Minute, "a trusted certificate of "+id, func() bool {
		_, body, err := f.visit("https://"+guestName, "")
		return err == nil && strings.HasPrefix(body, id+":")
	})
}

func (s *acmeServer) guestOrders() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.orders[guestName]
}

func TestTLSOfAGuestIsPassedThrough(t *testing.T) {
	var requests atomic.Int64
	app := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if r.Header.Get("Upgrade") == "" {
			fmt.Fprintln(w, r.Host, r.Header["X-Forwarded-For"], r.Header.Get("X-Forwarded-Proto"))
		} else if c, both, err := http.NewResponseController(w).Hijack(); err == nil {
			defer c.Close()
			fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			_, _ = io.Copy(c, both) // until the client leaves
		}
	})
	w := custodytest.New(t, storerun.ConfidentialLocked)
	guest := guestReplica(t, w, "a", 0, app)
	f := runGuestFront(t, replicas{"a": guest, "plain": serveReplica(t, "plain", echoHandler("plain"))}, false, nil)
	f.Set(guestSites("a"))

	f.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	_, port, _ := net.SplitHostPort(f.https)
	if res, _, err := f.request(f.client, "POST", guestName, "//evil.example/a?b", "private"); err != nil || res.StatusCode != 308 ||
		res.Header.Get("Location") != "https://"+guestName+":"+port+"//evil.example/a?b" {
		t.Errorf("plain HTTP: %+v, %v", res, err)
	}
	for server, host := range map[string]string{"plain.example": guestName, guestName: "db.evil.example"} {
		if res, _, err := f.visit("https://"+server, host); err != nil || res.StatusCode != http.StatusMisdirectedRequest {
			t.Errorf("%s on a connection for %s: %+v, %v", host, server, res, err)
		}
	}
	if res, err := client(t).Get("http://" + guest.l.Addr().String()); err == nil {
		t.Errorf("the guest answers plain HTTP with %s", res.Status)
	}
	if res, _, err := f.visit("https://"+guestName+"/.well-known/formation-chain", ""); err != nil || res.StatusCode != http.StatusNotFound {
		t.Errorf("a chain that is not published: %+v, %v", res, err)
	}
	if requests.Load() != 0 || f.Serves(guestName) {
		t.Errorf("the app has got %d of those requests, or the ingress may get a certificate", requests.Load())
	}

	if res, body, err := f.visit("https://"+guestName, ""); err != nil || res.ProtoMajor != 2 || body != guestName+" [127.0.0.1] https\n" {
		t.Errorf("got %+v, %q, %v", res, body, err)
	}
	if _, body, err := f.visit("https://plain.example", ""); err != nil || !strings.HasPrefix(body, "plain:") {
		t.Errorf("an ordinary site beside it: %q, %v", body, err)
	}
	c := tls.Client(dialWithDeadline(t, f.https), &tls.Config{ServerName: guestName, RootCAs: f.roots})
	defer c.Close()
	fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", guestName)
	answers := bufio.NewReader(c)
	if res, err := http.ReadResponse(answers, nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("the upgrade: %+v, %v", res, err)
	}
	fmt.Fprintln(c, "echo")
	if line, err := answers.ReadString('\n'); line != "echo\n" {
		t.Errorf("after the upgrade: %q, %v", line, err)
	}
}

func TestEachGuestOrdersItsCertificateOnce(t *testing.T) {
	w := custodytest.New(t, storerun.ConfidentialOn)
	rs := replicas{}
	for id, slot := range map[string]int{"a": 0, "b": 1, "restarted": 0} { // no guest has another's disk
		rs[id] = guestReplica(t, w, id, slot, echoHandler(id))
	}
	f := runGuestFront(t, rs, true, nil)
	f.Set(guestSites("a", "b"))
	f.awaitTrusted(t, "a")
	f.awaitTrusted(t, "b")
	f.Set(guestSites("restarted"))
	other := runGuestFront(t, rs, true, f.acme)
	other.Set(guestSites("b"))
	for _, front := range []*guestFront{f, other} {
		if _, _, err := front.visit("https://"+guestName, ""); err != nil {
			t.Errorf("the first visitor after a restart, or at another ingress: %v", err)
		}
	}
	if n := f.acme.guestOrders(); n != 2 {
		t.Errorf("%d orders for two keys", n)
	}
}

func TestAChallengeReachesItsGuestThroughAnotherIngress(t *testing.T) {
	w := custodytest.New(t, storerun.ConfidentialLocked)
	rs := replicas{"a": guestReplica(t, w, "a", 0, echoHandler("a")), "b": guestReplica(t, w, "b", 0, echoHandler("b"))}
	other := runGuestFront(t, rs, false, nil)
	other.Set(guestSites("b", "a"))
	f := runGuestFront(t, rs, true, newACME(t, "", other.https))
	f.Set(guestSites("a"))
	f.awaitTrusted(t, "a")
}

func TestALockedGuestThatKeepsRestartingGetsFewCertificates(t *testing.T) {
	w := custodytest.New(t, storerun.ConfidentialLocked)
	rs := replicas{}
	for _, id := range []string{"a", "b", "c"} {
		rs[id] = guestReplica(t, w, id, 0, echoHandler(id))
	}
	f := runGuestFront(t, rs, true, nil)
	for _, id := range []string{"a", "b"} {
		f.Set(guestSites(id))
		f.awaitTrusted(t, id)
	}
	f.Set(guestSites("c"))
	testwait.Until(t, time.Minute, "the pause", func() (isPaused bool) {
		f.changeGuestOrders(guestName, func(o *guestOrders) { isPaused = !o.next.IsZero() })
		return isPaused
	})
	_, _, err := f.visit("https://"+guestName, "")
	if unknown, ok := errors.AsType[x509.UnknownAuthorityError](err); !ok || unknown.Cert.Issuer.CommonName != "db" || f.acme.guestOrders() != 2 {
		t.Errorf("after %d orders: %v; want a self-signed certificate after two", f.acme.guestOrders(), err)
	}
	// Visitors get the replica that has a certificate.
	f.Set(guestSites("c", "a"))
	f.awaitTrusted(t, "a")
	for range 8 {
		if _, _, err := f.visit("https://"+guestName, ""); err != nil {
			t.Error(err)
		}
	}
}

func TestOrdersOfANameAreSpacedAndLimited(t *testing.T) {
	const day = 24 * time.Hour
	for _, tc := range []struct {
		ages     []time.Duration
		replicas int
		want     bool
	}{
		{nil, 1, true}, {[]time.Duration{0}, 1, true}, {[]time.Duration{day, time.Minute}, 1, false}, {[]time.Duration{day, time.Hour}, 1, true},
		{[]time.Duration{0, 0, 0, 0}, 9, true}, {[]time.Duration{day, day, day, time.Hour}, 1, false}, {[]time.Duration{day, day, day, day, day}, 9, false},
	} {
		if got := mayOrderAgain(tc.ages, tc.replicas); got != tc.want {
			t.Errorf("%+v", tc)
		}
	}
}

func TestAGuestReachesOnlyTheAuthorityThroughTheIngress(t *testing.T) {
	private := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the request was carried out") }))
	defer private.Close()
	for _, directory := range []string{"http://127.0.0.1:1/directory", "https://" + private.Listener.Addr().String()} {
		c := &Certificates{certState: &certState{cfg: CertConfig{Directory: directory}}}
		if _, err := c.relayRequest(t.Context(), private.Client().Transport, sitelink.Request{Method: "GET", URL: private.URL}); err == nil {
			t.Errorf("no error with the directory %s", directory)
		}
	}
}
