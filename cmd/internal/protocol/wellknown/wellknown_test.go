package wellknown

import (
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

var addresses = map[string]Address{
	"example.org": "example.org", " Example.ORG.\n": "example.org", "example.org:443": "example.org", "localhost:8443": "localhost:8443",
	"https://example.org/": "example.org", "https://example.org" + Path: "example.org", "localhost": "localhost:443", "https://intranet": "intranet:443",
	"[::1]:8443": "[::1]:8443", "[::1]": "[::1]:443", "192.0.2.1": "192.0.2.1", "form1.example.org": "form1.example.org",

	"": "", "word": "", "word.": "", "http://example.org": "", "example.org/path": "", "me@example.org": "", "example.org:0": "", "example.org:": "", "a..b": "",
	"../../etc": "", "form1pmRib290gXhGL2lwNC8xMjcu.MC4w": "", "/ip4/192.0.2.1/tcp/1": "",
}

func TestParseAddress(t *testing.T) {
	for text, want := range addresses {
		if got, ok := ParseAddress(text); got != want || ok != (want != "") {
			t.Errorf("%q: got %q, %v; want %q", text, got, ok, want)
		}
	}
}

// An address is safe as a file name and as the host of a URL, and is its own normal form.
func FuzzParseAddress(f *testing.F) {
	for text := range addresses {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		a, ok := ParseAddress(text)
		if !ok {
			return
		}
		u, err := url.Parse(a.URL())
		if again, _ := ParseAddress(string(a)); err != nil || u.Host != string(a) || again != a || strings.Contains(string(a), "/") || a[0] == '.' {
			t.Fatalf("%q gives %q, and then %q (%v)", text, a, again, err)
		}
	})
}

func TestFetch(t *testing.T) {
	ticket := stmt.Ticket{Name: "net", Operators: []stmt.Key{{1}}}.String()
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { Serve(w, ticket) }))
	defer plain.Close()
	text := func(s string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, s) }
	}
	for _, tt := range []struct {
		name        string
		handler     http.Handler
		untrusted   bool
		want        string // in the error or its hint
		unreachable bool
	}{
		{name: "a ticket", handler: plain.Config.Handler},
		{name: "as an editor saves it", handler: text("\ufeff" + ticket + "\r\n")},
		{name: "nothing", handler: http.NotFoundHandler(), want: "404 Not Found"},
		{name: "a web page", handler: text("<html>"), want: "is not a valid ticket"},
		{name: "too much", handler: text(strings.Repeat(ticket, 1000)), want: "is not a valid ticket"},
		{name: "a redirect to HTTP", handler: http.RedirectHandler(plain.URL, http.StatusFound), want: "away from HTTPS", unreachable: true},
		{name: "an unknown authority", handler: plain.Config.Handler, untrusted: true, want: "SSL_CERT_FILE", unreachable: true},
	} {
		s := httptest.NewUnstartedServer(tt.handler)
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		s.StartTLS()
		client := s.Client()
		if tt.untrusted {
			client = nil
		}
		a, _ := ParseAddress(s.URL)
		got, err := Fetch(t.Context(), client, a)
		s.Close()
		e, _ := errors.AsType[*Error](err)
		switch {
		case tt.want == "" && (err != nil || got.Name != "net" || got.Operators != nil):
			t.Errorf("%s: got %+v, %v", tt.name, got, err)
		case tt.want != "" && (e == nil || !strings.Contains(e.Text+e.Hint, tt.want) || e.Unreachable != tt.unreachable):
			t.Errorf("%s: got %+v, want %q", tt.name, e, tt.want)
		}
	}
}
