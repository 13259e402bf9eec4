package console

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// noSwarm serves routes that need no client.
type noSwarm struct{}

func (noSwarm) Use(_ context.Context, f func(*client.Client) error) error { return f(nil) }

func (noSwarm) UseUntilLost(ctx context.Context, f func(context.Context, *client.Client) error) error {
	return f(ctx, nil)
}

// running is a console on a loopback port.
type running struct {
	*Console
	t    *testing.T
	stop func()
}

func start(t *testing.T, cfg Config) running {
	t.Helper()
	cfg.Listen, cfg.Logger = "127.0.0.1:0", slog.New(slog.DiscardHandler)
	if cfg.Swarm == nil {
		cfg.Swarm = noSwarm{}
	}
	c, err := New(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	stop := sync.OnceFunc(func() { cancel(); must(t, <-ended) })
	t.Cleanup(stop)
	return running{c, t, stop}
}

// caller is what a request presents.
type caller struct {
	host, origin, site, secret string
	query, cookie              string
}

// page returns the console's own page as a caller.
func (c running) page(secret string) caller {
	return caller{host: c.host, origin: "http://" + c.host, site: "same-origin", secret: secret}
}

// request calls an endpoint as a browser would. A WebSocket that is accepted gives the status 101.
func (c running) request(path string, who caller) (*http.Response, string) {
	c.t.Helper()
	e := c.table[path]
	r, err := http.NewRequestWithContext(c.t.Context(), e.method, "http://"+c.host+path+who.query, nil)
	must(c.t, err)
	r.Host, r.Close = who.host, true
	headers := map[string]string{"Origin": who.origin, "Sec-Fetch-Site": who.site, "Cookie": who.cookie, "Authorization": "Bearer " + who.secret}
	if e.method == http.MethodGet && e.access != anybody {
		headers["Authorization"], headers["Sec-WebSocket-Protocol"] = "", subprotocol+", "+who.secret
		headers["Connection"], headers["Upgrade"], headers["Sec-WebSocket-Version"], headers["Sec-WebSocket-Key"] = "Upgrade", "websocket", "13", "AAAAAAAAAAAAAAAAAAAAAA=="
	}
	for name, value := range headers {
		if value != "" {
			r.Header.Set(name, value)
		}
	}
	answer, err := (&http.Transport{}).RoundTrip(r)
	must(c.t, err)
	defer answer.Body.Close()
	if answer.StatusCode == http.StatusSwitchingProtocols {
		return answer, ""
	}
	body, err := io.ReadAll(answer.Body)
	must(c.t, err)
	return answer, string(body)
}

func (c running) newCode() string {
	c.t.Helper()
	link, err := url.Parse(c.NewLink(""))
	must(c.t, err)
	if link.Path != "/" || link.RawQuery != "" {
		c.t.Fatalf("the link %s has its code outside the fragment", link)
	}
	return strings.TrimPrefix(link.Fragment, "code=")
}

func (c running) trade(code string) (token string) {
	c.t.Helper()
	answer, body := c.request("/session/open", c.page(code))
	if answer.StatusCode != http.StatusOK {
		c.t.Fatalf("a new link gives %s: %s", answer.Status, body)
	}
	return answer.Header.Get(tokenHeader)
}

func (c running) openSocket(name, token, input string) *websocket.Conn {
	c.t.Helper()
	dialer := websocket.Dialer{Subprotocols: []string{subprotocol, token}}
	conn, _, err := dialer.DialContext(c.t.Context(), "ws://"+c.host+path.Join("/api", name), http.Header{"Origin": {"http://" + c.host}})
	must(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() }) // the test may have closed it
	must(c.t, conn.SetReadDeadline(time.Now().Add(time.Minute)))
	must(c.t, conn.WriteMessage(websocket.TextMessage, []byte(input)))
	return conn
}

func readFrame(t *testing.T, conn *websocket.Conn) (f Frame) {
	t.Helper()
	must(t, conn.ReadJSON(&f))
	return f
}

// awaitClose reads until the console has closed a socket.
func awaitClose(t *testing.T, conn *websocket.Conn) {
	t.Helper()
	var err error
	for err == nil {
		_, _, err = conn.ReadMessage()
	}
	if timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err); ok && timeout.Timeout() {
		t.Fatal("the socket stays open")
	}
}

func TestTheConsoleListensOnlyOnLoopback(t *testing.T) {
	for _, address := range []string{"0.0.0.0:0", "[::]:0", "192.0.2.1:0", "example.org:0", "8700"} {
		if _, err := New(Config{Listen: address}); client.ExitCode(err) != api.ExitUsage {
			t.Errorf("--listen %s: %v", address, err)
		}
	}
	for _, address := range []string{":0", "localhost:0"} {
		l, host, err := listen(address)
		must(t, err)
		must(t, l.Close())
		if !strings.HasPrefix(host, "127.0.0.1:") {
			t.Errorf("--listen %s listens on %s", address, host)
		}
	}
}

// pausedAction reports a step, and then waits for proceed or for the end of its context.
func pausedAction(proceed <-chan struct{}, ended chan<- error) route.Route {
	return route.Action("pause", func(ctx context.Context, _ *client.Client, _ route.None) (route.None, error) {
		progress.Note(ctx, "test", "begun")
		select {
		case <-proceed:
		case <-ctx.Done():
		}
		ended <- ctx.Err()
		return route.None{}, ctx.Err()
	})
}

func TestAnActionGoesOnWhenItsSocketEnds(t *testing.T) {
	proceed, ended := make(chan struct{}), make(chan error, 1)
	c := start(t, Config{Routes: []route.Route{pausedAction(proceed, ended)}})
	token := c.trade(c.newCode())
	conn := c.openSocket("pause", token, "{}")
	if f := readFrame(t, conn); f.Progress == nil || f.Progress.Text != "begun" {
		t.Fatalf("the first frame is %+v", f)
	}
	c.request("/session/lock", c.page(token))
	awaitClose(t, conn)
	close(proceed)
	must(t, <-ended)
}

func TestTheNextPageTakesOverAnActionThatHasLostItsPage(t *testing.T) {
	proceed := make(chan struct{})
	c := start(t, Config{Routes: []route.Route{route.Action("invite", func(ctx context.Context, _ *client.Client, _ route.None) (string, error) {
		progress.Note(ctx, "test", "begun")
		<-proceed
		return "a ticket", nil
	})}})
	token := c.trade(c.newCode())
	conn := c.openSocket("invite?title=Invite", token, "{}")
	readFrame(t, conn)
	otherTab := c.openSocket("../session/abandoned", token, "{}")
	for range 2 { // a page is closed, and then the page that has taken over
		if f := readFrame(t, otherTab); f.Result != 0.0 {
			t.Fatalf("while a page has the action, another gets %+v", f)
		}
		must(t, conn.Close())
		if f := readFrame(t, otherTab); f.Result != 1.0 {
			t.Fatalf("after that page has closed, the other gets %+v", f)
		}
		conn = c.openSocket("../session/resume", token, "{}")
		if title, step := readFrame(t, conn), readFrame(t, conn); title.Result != "Invite" || step.Progress.Text != "begun" {
			t.Fatalf("the next page gets %+v and %+v", title, step)
		}
	}
	close(proceed)
	if f := readFrame(t, conn); f != (Frame{Done: true}) {
		t.Errorf("the end should come without its result: %+v", f)
	}
}

func TestAnEndedActionComesAgainUntilAPageConfirmsItsEnd(t *testing.T) {
	proceed := make(chan struct{})
	close(proceed)
	c := start(t, Config{Routes: []route.Route{pausedAction(proceed, make(chan error, 3))}})
	token := c.trade(c.newCode())
	closeAfterEnd := func(conn *websocket.Conn, code int) {
		for !readFrame(t, conn).Done {
		}
		must(t, conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(code, "")))
		awaitClose(t, conn)
	}
	takeOver := func(title string) *websocket.Conn {
		for counts := c.openSocket("../session/abandoned", token, "{}"); readFrame(t, counts).Result == 0.0; {
		}
		conn := c.openSocket("../session/resume", token, "{}")
		if f := readFrame(t, conn); f.Result != title {
			t.Fatalf("the next page gets %+v, want %s", f, title)
		}
		return conn
	}
	closeAfterEnd(c.openSocket("pause?title=Seen", token, "{}"), closeSawEnd)
	closeAfterEnd(c.openSocket("pause?title=Missed", token, "{}"), websocket.CloseGoingAway)
	closeAfterEnd(takeOver("Missed"), websocket.CloseGoingAway)
	closeAfterEnd(takeOver("Missed"), closeSawEnd)
	closeAfterEnd(c.openSocket("pause?title=Last", token, "{}"), websocket.CloseGoingAway)
	closeAfterEnd(takeOver("Last"), closeSawEnd)
	if f := readFrame(t, c.openSocket("../session/resume", token, "{}")); f != (Frame{Done: true}) {
		t.Errorf("an action whose end a page has seen comes again: %+v", f)
	}
}

func TestStoppingTheConsoleInterruptsItsActionsAndWaitsForThem(t *testing.T) {
	ended := make(chan error, 1)
	c := start(t, Config{Routes: []route.Route{pausedAction(nil, ended)}})
	readFrame(t, c.openSocket("pause", c.trade(c.newCode()), "{}"))
	c.stop()
	if len(ended) == 0 || !errors.Is(<-ended, context.Canceled) {
		t.Error("Run has returned before the action was interrupted")
	}
}

func TestATerminalCarriesBytesAndSizesUntilTheConsoleIsLocked(t *testing.T) {
	sizes := make(chan route.Size, 1)
	echo := route.Terminal("echo", func(_ context.Context, _ *client.Client, _ route.None, s route.Screen) (route.None, error) {
		sizes <- <-s.Resized
		_, err := io.Copy(s, s)
		return route.None{}, err
	})
	c := start(t, Config{Routes: []route.Route{echo}})
	token := c.trade(c.newCode())
	conn := c.openSocket("echo", token, "{}")
	must(t, conn.WriteJSON(route.Size{Rows: 30, Cols: 100}))
	must(t, conn.WriteMessage(websocket.BinaryMessage, []byte("ls\r\xff")))
	_, got, err := conn.ReadMessage()
	must(t, err)
	if size := <-sizes; string(got) != "ls\r\xff" || size != (route.Size{Rows: 30, Cols: 100}) {
		t.Errorf("the route got %q and %v", got, size)
	}
	c.request("/session/lock", c.page(token))
	awaitClose(t, conn)
}

func TestAFailedCallEndsWithItsTextAndHints(t *testing.T) {
	type request struct {
		How string `json:"how"`
	}
	c := start(t, Config{Routes: []route.Route{route.Action("fail", func(_ context.Context, _ *client.Client, r request) (route.None, error) {
		if r.How == "panic" {
			panic("oops")
		}
		return route.None{}, usererr.Errorf(api.ExitNotFound, "there is no web").Hint("to list them: {form ls}")
	})}})
	token := c.trade(c.newCode())
	for _, test := range []struct{ input, text, hint string }{
		{`{"how": "panic"}`, "fail has hit a bug in form: oops", "please report this"},
		{`{}`, "there is no web", "to list them"},
		{`{"unknown": 1}`, "the input of fail is invalid", "reload the page"},
		{`[`, "the input of fail is invalid", "reload the page"},
	} {
		f := readFrame(t, c.openSocket("fail", token, test.input))
		if !f.Done || f.Error == nil || !strings.HasPrefix(f.Error.Text, test.text) || !strings.HasPrefix(f.Error.Hints[0].Text, test.hint) {
			t.Errorf("%s gives %+v", test.input, f.Error)
		}
	}
}
