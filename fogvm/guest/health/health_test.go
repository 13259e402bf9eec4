package health

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Checks run often until the first success. After that, only retries failures in a row count.
func TestWatchHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad := errors.New("no")
		script := []error{bad, bad, nil, nil, bad, nil, bad, bad, bad, nil}
		type answer struct {
			at  time.Duration
			err error
		}
		var got []answer
		start := time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		i := 0
		c := &Check{interval: 10 * time.Second, timeout: time.Second, retries: 3, Probe: func(context.Context) error {
			if i++; i == len(script) {
				cancel()
			}
			return script[i-1]
		}}
		Watch(ctx, c, func(err error) { got = append(got, answer{time.Since(start), err}) })
		want := []answer{
			{0, bad}, {200 * time.Millisecond, bad}, {600 * time.Millisecond, nil}, {10600 * time.Millisecond, nil},
			// 20.6 s: one failure is not reported; 21.6 s: healthy again.
			{21600 * time.Millisecond, nil},
			// 31.6, 32.6 and 34.6 s fail: the third is reported.
			{34600 * time.Millisecond, bad},
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("got  %v\nwant %v", got, want)
		}
	})
}

func TestAnOpenPortIsNoticedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opens := time.Now().Add(2500 * time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c, err := NewCheck(guestwire.Config{Expose: []guestwire.Port{{Port: 80, Proto: "tcp"}}}, nil, func(context.Context, int) error {
			if time.Now().After(opens) {
				cancel()
			}
			return errors.New("closed")
		})
		check(t, err)
		Watch(ctx, c, func(error) {})
		if time.Since(opens) > lightProbe {
			t.Errorf("the open port was noticed only after %s", time.Since(opens))
		}
	})
}

func TestEqualExceptDurations(t *testing.T) {
	for _, tc := range []struct {
		a, b error
		same bool
	}{
		{errors.New("refused after 12 ms: no"), errors.New("refused after 250 ms: no"), true},
		{errors.New("refused after 12 ms: no"), errors.New("timed out after 12 ms"), false},
		{errors.New("tcp port 80 is closed"), errors.New("tcp port 81 is closed"), false},
		{nil, errors.New("closed"), false}, {errors.New("closed"), nil, false}, {nil, nil, true},
	} {
		if got := EqualExceptDurations(tc.a, tc.b); got != tc.same {
			t.Errorf("%v, %v: %v", tc.a, tc.b, got)
		}
	}
}

func TestHTTPProbe(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.RequestURI() == "/ok?x=1":
		case r.URL.Path != "/up":
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.Host != "shop.example.org":
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer server.Close()
	address := strings.TrimPrefix(server.URL, "http://")
	for _, tc := range []struct{ path, host, want string }{
		{"/ok?x=1", "", ""},
		{"/", "", "GET /: 503 Service Unavailable (sent with Host " + address + ")"},
		{"/up", "shop.example.org", ""},
		{"/up", "shop", "GET /up: 400 Bad Request (sent with Host shop)"},
		{"/up", "", "GET /up: 400 Bad Request (sent with Host " + address + "; many apps accept only their own host names: use HEALTHCHECK --host=NAME)"},
	} {
		u, err := healthURL(server.URL + tc.path)
		check(t, err)
		err = httpProbe(t.Context(), u, tc.host)
		if (err == nil) != (tc.want == "") || err != nil && err.Error() != tc.want {
			t.Errorf("%s as %q: %v", tc.path, tc.host, err)
		}
	}
	for target, want := range map[string]string{
		"8080": "http://127.0.0.1:8080/", "8080/health": "http://127.0.0.1:8080/health", ":90/x": "http://127.0.0.1:90/x",
		"/x": "http://127.0.0.1/x", "http://h/y": "http://h/y", "ftp": "", "70000": "", "https://h": "",
	} {
		u, err := healthURL(target)
		if (err != nil) != (want == "") || err == nil && u.String() != want {
			t.Errorf("healthURL(%q) = %v, %v", target, u, err)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
