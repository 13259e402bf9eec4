package notifier

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/webhook"
)

func TestACallObeysItsCheckAndShowsNoSecret(t *testing.T) {
	received := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/secret/moved":
			http.Redirect(w, r, "/secret/ok", http.StatusTemporaryRedirect)
		case "/secret/ok":
			body, _ := io.ReadAll(r.Body) // a short one fails the test
			received <- r.Header.Get("Content-Type") + " " + string(body)
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	call := func(path string, refusal error) error {
		h, err := webhook.Parse(server.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		return Call(t.Context(), h, []byte("{}"), func(netip.AddrPort) error { return refusal })
	}
	if err := call("/secret/ok", ErrNotAllowed); !errors.Is(err, ErrNotAllowed) || strings.Contains(err.Error(), "secret") {
		t.Errorf("a refused address gives %v", err)
	}
	for path, want := range map[string]string{"/secret/moved": "307", "/secret/gone": "404"} {
		if err := call(path, nil); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s gives %v", path, err)
		}
	}
	if err := call("/secret/ok", nil); err != nil || len(received) != 1 || <-received != "application/json {}" {
		t.Errorf("the webhook has not got exactly this message: %v", err)
	}
}
