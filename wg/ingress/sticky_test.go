package ingress

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
)

// stickTo serves x.example from replicas whose tags are "0", "1", ….
func (f *front) stickTo(sticky bool, ids ...string) {
	s := serviceOf(80, ids...)
	s.Sticky = sticky
	for i := range s.Replicas {
		s.Replicas[i].Tag = fmt.Sprint(strings.Index("abc", ids[i]))
	}
	f.Set(Desired{Sites: map[string]Service{"x.example": s}})
}

// A client stays on one replica while that is available, and then on the next. Different clients
// are still spread over the replicas.
func TestSticky(t *testing.T) {
	rs := replicas{"a": serveReplica(t, "a", echoHandler("a")), "b": serveReplica(t, "b", echoHandler("b")), "c": serveReplica(t, "c", echoHandler("c"))}
	f := run(t, rs, nil)
	f.stickTo(true, "a", "b", "c")
	visitor := func() *http.Client {
		c := client(t)
		jar, err := cookiejar.New(nil)
		if err != nil {
			t.Fatal(err)
		}
		c.Jar = jar
		return c
	}
	where := func(c *http.Client) string {
		t.Helper()
		res, body, err := f.request(c, "GET", "x.example", "/", "")
		if err != nil || res.StatusCode != 200 {
			t.Fatalf("%v, %v", res, err)
		}
		return body[:1]
	}
	spread := map[string]bool{}
	for range 40 {
		c := visitor()
		first := where(c)
		spread[first] = true
		for range 3 {
			if now := where(c); now != first {
				t.Fatalf("a sticky client moved from %s to %s", first, now)
			}
		}
	}
	if len(spread) != 3 {
		t.Errorf("40 clients went to %v, want all 3 replicas", spread)
	}

	c := visitor()
	first := where(c)
	rs[first].kill()
	second := where(c)
	if second == first {
		t.Fatal("the client still got an answer from the dead replica")
	}
	rs[first].revive()
	for _, b := range f.allBackends() {
		b.markHealthy()
	}
	for range 10 {
		if now := where(c); now != second {
			t.Fatalf("the client had failed over to %s, but after %s returned it was sent to %s", second, first, now)
		}
	}
	f.stickTo(true, first)
	if now := where(c); now != first {
		t.Errorf("%s is the only replica, but %s answered", first, now)
	}
}

// The cookie has a tag and no address. Unknown tags are ignored, and only sticky sites set it.
func TestStickyCookie(t *testing.T) {
	rs := replicas{"a": serveReplica(t, "a", echoHandler("a")), "b": serveReplica(t, "b", echoHandler("b")), "other": serveReplica(t, "other", echoHandler("other"))}
	f := run(t, rs, nil)
	ask := func(cookie string) (body, set string) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), "GET", "http://"+f.address+"/", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = "x.example"
		if cookie != "" {
			r.Header.Set("Cookie", StickyCookie+"="+cookie)
		}
		res, err := f.client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(res.Body)
		if err := errors.Join(err, res.Body.Close()); err != nil || res.StatusCode != 200 {
			t.Fatal(res.Status, err)
		}
		return string(b), res.Header.Get("Set-Cookie")
	}
	f.stickTo(true, "a", "b")
	for range 10 {
		if body, set := ask("1"); !strings.HasPrefix(body, "b:") || set != "" {
			t.Fatalf("with b's cookie: body %q, Set-Cookie %q; want b's answer and no new cookie", body, set)
		}
	}
	for _, forged := range []string{"", "2", "7", "other", "r3", "127.0.0.1:80", "00", "-1", strings.Repeat("1", 4000)} {
		body, set := ask(forged)
		want := map[byte]string{'a': "0", 'b': "1"}[body[0]]
		if want == "" || set != StickyCookie+"="+want+"; Path=/; HttpOnly" {
			t.Errorf("the invalid cookie %.20q gave the body %q and Set-Cookie %q; want a new cookie for the replica that answered", forged, body, set)
		}
	}
	f.stickTo(false, "a", "b")
	if _, set := ask(""); set != "" {
		t.Errorf("a site that is not sticky sets %q", set)
	}
}

// A WebSocket goes to the same replica as its client's requests.
func TestStickyUpgrade(t *testing.T) {
	upgrade := func(id string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			c, rw, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
			fmt.Fprintf(rw, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n%s\n", id)
			_ = rw.Flush()
		})
	}
	f := run(t, replicas{"a": serveReplica(t, "a", upgrade("a")), "b": serveReplica(t, "b", upgrade("b"))}, nil)
	f.stickTo(true, "a", "b")
	for n := range 10 {
		want := n % 2
		c := dialWithDeadline(t, f.address)
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: x.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nCookie: sid=1; %s=%d\r\n\r\n", StickyCookie, want)
		r := bufio.NewReader(c)
		res, err := http.ReadResponse(r, nil)
		if err != nil || res.StatusCode != http.StatusSwitchingProtocols {
			t.Fatal(res, err)
		}
		if line, err := r.ReadString('\n'); err != nil || line != string("ab"[want])+"\n" {
			t.Errorf("with cookie %d the upgraded connection reached the wrong replica: %q, %v", want, line, err)
		}
		_ = c.Close()
	}
}
