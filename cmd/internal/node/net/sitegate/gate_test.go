package sitegate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/ingress"
)

const (
	password               = "rose-garden"
	sitePort, databasePort = 8080, 5432
)

var verifier = sync.OnceValue(func() sitepass.Verifier {
	v, err := sitepass.New("guest", password, []int{databasePort, sitePort})
	if err != nil {
		panic(err)
	}
	return v
})

// lockedBy returns a rule with the password, for a user.
func lockedBy(user string) *Rule {
	v := verifier()
	v.User = user
	value, _ := v.Encode()
	return &Rule{Required: true, Value: value, SitePorts: []int{sitePort}}
}

// rig is a real ingress, a gate and an app.
type rig struct {
	*Gate
	t        *testing.T
	app      *httptest.Server
	rule     atomic.Pointer[Rule]
	front    string
	requests atomic.Int64 // that reached the app
	open     atomic.Int64 // connections to the app
	dials    atomic.Int64
}

func protocols(http1, http2 bool) (p *http.Protocols) {
	p = &http.Protocols{}
	p.SetHTTP1(http1)
	p.SetUnencryptedHTTP2(http2)
	return p
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRig(t *testing.T, rule *Rule) *rig {
	r, log := &rig{t: t}, slog.New(slog.DiscardHandler)
	r.rule.Store(rule)
	r.app = httptest.NewUnstartedServer(http.HandlerFunc(r.serveApp))
	r.app.Config.Protocols = protocols(true, true)
	r.app.Config.ConnState = func(_ net.Conn, s http.ConnState) {
		r.open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[s])
	}
	r.app.Start()
	t.Cleanup(r.app.Close)
	r.Gate = New(func(string) Rule { return *r.rule.Load() }, log)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	g, err := ingress.New(ingress.Config{Dialer: r, HTTP: l, Logger: log, TrustedProxies: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}, Limits: ingress.Limits{Grace: time.Millisecond}})
	check(t, err)
	g.Set(ingress.Desired{Sites: map[string]ingress.Service{"127.0.0.1": {Port: sitePort, Replicas: []ingress.Replica{{ID: "web"}}}}})
	r.front = l.Addr().String()
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{g.Run, r.Run} {
		running.Go(func() {
			if err := run(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(running.Wait)
	return r
}

func (r *rig) Dial(ctx context.Context, instance, _ string, port int) (net.Conn, error) {
	return r.Connect(ctx, instance, port, func(ctx context.Context) (net.Conn, error) {
		r.dials.Add(1)
		return (&net.Dialer{}).DialContext(ctx, "tcp", r.app.Listener.Addr().String())
	})
}

func (r *rig) serveApp(w http.ResponseWriter, q *http.Request) {
	r.requests.Add(1)
	switch q.URL.Path {
	case "/socket":
		c, rw, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.Copy(c, rw)
	case "/events":
		fmt.Fprintln(w, "first")
		w.(http.Flusher).Flush()
		<-q.Context().Done()
	case "/grpc": // answers each message before the request ends
		for lines := bufio.NewScanner(q.Body); lines.Scan(); w.(http.Flusher).Flush() {
			fmt.Fprintln(w, q.Proto, lines.Text())
		}
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	case "/dies":
		panic(http.ErrAbortHandler)
	default:
		size, _ := io.Copy(io.Discard, q.Body)
		fmt.Fprint(w, q.URL, " ", size, q.Header["Authorization"], q.Header["X-Forwarded-For"], q.Header["X-Forwarded-Proto"], q.Host == r.front)
	}
}

// send returns when the response has begun. Each call has a new connection to the ingress.
func (r *rig) send(user, password, path string, body io.Reader, headers ...string) *http.Response {
	r.t.Helper()
	q, err := http.NewRequestWithContext(r.t.Context(), map[bool]string{true: "GET", false: "POST"}[body == nil], "http://"+r.front+path, body)
	check(r.t, err)
	if user != "" {
		q.SetBasicAuth(user, password)
	}
	q.Header.Set("X-Forwarded-Proto", "https")
	for n := 0; n < len(headers); n += 2 {
		q.Header.Set(headers[n], headers[n+1])
	}
	res, err := (&http.Transport{Protocols: protocols(path != "/grpc", path == "/grpc")}).RoundTrip(q)
	check(r.t, err)
	r.t.Cleanup(func() { res.Body.Close() })
	return res
}

func (r *rig) expect(status int, user, password string) {
	r.t.Helper()
	if res := r.send(user, password, "/", nil); res.StatusCode != status {
		r.t.Errorf("%q with %q gets %s, want %d", user, password, res.Status, status)
	}
}

// askRaw sends a request without a password over a connection, as a client of a plain port does.
func askRaw(c net.Conn) (int, error) {
	if _, err := fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: web.test\r\n\r\n"); err != nil {
		return 0, err
	}
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0, err
	}
	_, err = io.Copy(io.Discard, res.Body)
	return res.StatusCode, err
}

func (r *rig) dialPort(port int) net.Conn {
	c, err := r.Dial(r.t.Context(), "web", "tcp", port)
	check(r.t, err)
	r.t.Cleanup(func() { c.Close() })
	return c
}

func TestTheAppGetsOnlyRequestsWithThePassword(t *testing.T) {
	r := newRig(t, lockedBy("guest"))
	if res := r.send("", "", "/", nil); res.StatusCode != 401 || !strings.HasPrefix(res.Header.Get("WWW-Authenticate"), "Basic ") {
		t.Errorf("without a password: %s, %v", res.Status, res.Header)
	}
	r.expect(401, "guest", "wrong")
	body, err := io.ReadAll(r.send("guest", password, "/a%2Fb?x=1;y", strings.NewReader(strings.Repeat("x", 1<<20))).Body)
	if want := "/a%2Fb?x=1;y 1048576 [] [127.0.0.1] [https] true"; string(body) != want || err != nil {
		t.Errorf("the app saw %q, want %q; %v", body, want, err)
	}
	// These use the connection that has just carried the right password.
	r.expect(401, "", "")
	r.expect(401, "guest", password+"x")
	r.expect(401, "admin", password)
	if n := r.requests.Load(); n != 1 {
		t.Errorf("%d requests reached the app, want 1", n)
	}
	for port, want := range map[int]int{sitePort: 403, 9000: 403, databasePort: 200} {
		if got, err := askRaw(r.dialPort(port)); got != want {
			t.Errorf("port %d: %d, %v; want %d", port, got, err, want)
		}
	}
}

func TestPlainHTTPNeedsTheOwnersWord(t *testing.T) {
	rule := lockedBy("guest")
	rule.Domains = []string{"lan.test allow-http", "lan.test/admin", "*.wild.test allow-http", "safe.wild.test"}
	r := newRig(t, rule)
	for _, user := range []string{"", "guest"} {
		res := r.send(user, password, "/", nil, "X-Forwarded-Proto", "http")
		if res.StatusCode != 403 || res.Header.Get("WWW-Authenticate") != "" || r.requests.Load() > 0 {
			t.Errorf("as %q over plain HTTP: %s, %v", user, res.Status, res.Header)
		}
	}
	for address, want := range map[string]int{
		"LAN.test:7000/": 200, "lan.test/administer": 200, "a.wild.test/": 200,
		"lan.test/admin": 403, "lan.test/admin/users": 403, "safe.wild.test/": 403, "other.test/": 403,
	} {
		c, q := r.dialPort(sitePort), httptest.NewRequest("GET", "http://"+address, nil)
		q.SetBasicAuth("guest", password)
		check(t, q.Write(c))
		res, err := http.ReadResponse(bufio.NewReader(c), q)
		check(t, err)
		res.Body.Close()
		if res.StatusCode != want {
			t.Errorf("http://%s: %s, want %d", address, res.Status, want)
		}
	}
}

func TestASiteWithoutItsSecretIsClosed(t *testing.T) {
	for _, value := range [][]byte{nil, []byte(password), []byte("{}")} {
		r := newRig(t, &Rule{Required: true, Value: value, SitePorts: []int{sitePort}, Domains: []string{"web.test allow-http"}})
		r.expect(503, "guest", password)
		if got, err := askRaw(r.dialPort(databasePort)); got != 503 || r.requests.Load() > 0 {
			t.Errorf("the value %q: %d, %v", value, got, err)
		}
	}
}

func TestStreamsPassTheGate(t *testing.T) {
	r := newRig(t, lockedBy("guest"))
	expectLine := func(from io.Reader, want string) {
		t.Helper()
		if got, err := bufio.NewReader(from).ReadString('\n'); got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	expectLine(r.send("guest", password, "/events", nil).Body, "first\n")

	upgrade := []string{"Connection", "Upgrade", "Upgrade", "websocket"}
	if res := r.send("", "", "/socket", nil, upgrade...); res.StatusCode != 401 {
		t.Errorf("an upgrade without the password: %s", res.Status)
	}
	socket := r.send("guest", password, "/socket", nil, upgrade...).Body.(io.ReadWriter)
	fmt.Fprintln(socket, "ping")
	expectLine(socket, "ping\n")

	messages, more := io.Pipe()
	res := r.send("guest", password, "/grpc", io.MultiReader(strings.NewReader("one\n"), messages), "Content-Type", "application/grpc")
	expectLine(res.Body, "HTTP/2.0 one\n")
	fmt.Fprintln(more, "two")
	expectLine(res.Body, "HTTP/2.0 two\n")
	check(t, more.Close())
	if _, err := io.ReadAll(res.Body); err != nil || res.Trailer.Get("Grpc-Status") != "0" {
		t.Errorf("trailers %v, %v", res.Trailer, err)
	}

	r.rule.Store(lockedBy("team"))
	r.Review()
	if _, err := socket.Read(make([]byte, 1)); err == nil {
		t.Error("a WebSocket outlives its password")
	}
}

func TestNoEarlierConnectionBypassesANewPassword(t *testing.T) {
	r := newRig(t, &Rule{})
	site, database := r.dialPort(sitePort), r.dialPort(databasePort)
	r.expect(200, "", "") // leaves the ingress an idle connection
	r.rule.Store(lockedBy("guest"))
	r.expect(401, "", "")
	if got, err := askRaw(site); !errors.Is(err, errChanged) {
		t.Errorf("an open connection gives %d, %v", got, err)
	}
	r.Review()
	if got, err := askRaw(database); got != 200 {
		t.Errorf("the connection to an excepted port gives %d, %v", got, err)
	}
	r.expect(200, "guest", password)
	r.rule.Store(lockedBy("team"))
	r.expect(401, "guest", password)
	r.rule.Store(&Rule{})
	r.expect(200, "", "")
	r.rule.Store(&Rule{Deleted: true})
	if _, err := r.Dial(t.Context(), "web", "tcp", sitePort); !errors.Is(err, errDeleted) {
		t.Errorf("a deleted instance: %v", err)
	}
}

func TestTheIngressSeesTheGuestAsWithoutAGate(t *testing.T) {
	r := newRig(t, lockedBy("guest"))
	c := r.dialPort(sitePort)
	q := httptest.NewRequest("GET", "/", nil)
	q.SetBasicAuth("guest", password)
	q.Header.Set("X-Forwarded-Proto", "https")
	check(t, q.Write(c))
	_, err := http.ReadResponse(bufio.NewReader(c), q)
	check(t, errors.Join(err, c.Close()))
	testwait.UntilNil(t, 20*time.Second, "the guest's connections end with the ingress's", func() error {
		if n := r.open.Load(); n != 0 {
			return fmt.Errorf("%d are open", n)
		}
		return nil
	})
	if body, _ := io.ReadAll(r.send("guest", password, "/dies", nil).Body); !strings.Contains(string(body), "the replica did not answer") {
		t.Errorf("the ingress did not notice the failure: %q", body)
	}
}

func TestGuessesAreLimited(t *testing.T) {
	v := verifier()
	synctest.Test(t, func(t *testing.T) {
		l := newLock(nil, make(chan struct{}, 1))
		l.verifier = &v
		try := func(from, password string) verdict {
			q := httptest.NewRequest("GET", "/", nil)
			q.Header.Set("X-Real-Ip", from)
			q.SetBasicAuth("guest", password)
			return l.judge(q)
		}
		guessAtOnce := func(count int, from string) int64 {
			var judged atomic.Int64
			var all sync.WaitGroup
			for n := range count {
				all.Go(func() {
					if try(fmt.Sprintf(from, n), "wrong") != throttled {
						judged.Add(1)
					}
				})
			}
			all.Wait()
			return judged.Load()
		}
		if try("203.0.113.7", password) != admitted {
			t.Fatal("the right password is refused")
		}
		if n := guessAtOnce(100, "2001:db8::%d"); n != clientBurst || try("2001:db8::1", password) != throttled {
			t.Errorf("one client got %d guesses, or can still tell the right one", n)
		}
		if n := guessAtOnce(200, "198.51.100.%d"); n != instanceBurst-clientBurst || try("192.0.2.1", password) != throttled {
			t.Errorf("many clients got %d guesses, or can still tell the right one", n)
		}
		for range 100 {
			if try("203.0.113.7", password) != admitted {
				t.Fatal("guessers have locked out a visitor")
			}
		}
		time.Sleep(clientInterval + time.Second)
		if try("2001:db8::1", password) != admitted {
			t.Error("the limit does not end")
		}
		for n := range maxClients + 10 {
			time.Sleep(2 * instanceInterval)
			try(fmt.Sprintf("10.0.%d.%d", n/256, n%256), "wrong")
		}
		if len(l.clients) != maxClients {
			t.Errorf("the lock remembers %d clients", len(l.clients))
		}
	})
}

func TestOnlyThePasswordWakesASleeper(t *testing.T) {
	rule := lockedBy("guest")
	rule.Sleeps = true
	r := newRig(t, rule)
	r.expect(http.StatusUnauthorized, "guest", "a guess")
	if r.dials.Load() > 0 {
		t.Error("a wrong password has reached the guest")
	}
	r.expect(http.StatusOK, "guest", password)
}
