package serving

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
)

func TestListenSocketReplacesOnlySockets(t *testing.T) {
	dir, err := os.MkdirTemp("", "formd-") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	at := func(name string) string { return filepath.Join(dir, name) }
	nodetest.WriteFile(t, at("file"), []byte("precious"), 0o600)
	if err := errors.Join(os.Mkdir(at("folder"), 0o700), os.Symlink(at("file"), at("link"))); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"file", "folder", "link"} {
		l, err := ListenSocket(at(name))
		var p *api.Problem
		if !errors.As(err, &p) || p.Exit != api.ExitFailed || p.Hint == "" {
			t.Errorf("%s: %v, %v", name, l, err)
		}
	}
	if b, err := os.ReadFile(at("link")); err != nil || string(b) != "precious" {
		t.Errorf("the existing file now contains %q, %v; want it untouched", b, err)
	}
	dead, err := net.ListenUnix("unix", &net.UnixAddr{Name: at("dead"), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	dead.SetUnlinkOnClose(false)
	dead.Close()
	for _, name := range []string{"dead", "new/socket"} {
		l, err := ListenSocket(at(name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if _, err := ListenSocket(at(name)); api.ExitCode(err) != api.ExitFailed {
			t.Errorf("listening on %s while another formd answers there: %v, want a failure", name, err)
		}
		l.Close()
	}
}

func TestPanicInAHandlerBecomesAProblem(t *testing.T) {
	s := NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("broken") }),
		func(context.Context) api.Caller { return api.Caller{} }, slog.New(slog.DiscardHandler))
	w := httptest.NewRecorder()
	s.Handler.ServeHTTP(w, httptest.NewRequest("GET", "/v1/status", nil))
	if w.Code != http.StatusInternalServerError || !strings.Contains(w.Body.String(), "internal error in the server") || strings.Contains(w.Body.String(), "broken") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

func TestBusyDefaultWebPortMovesToTheNext(t *testing.T) {
	taken := nodetest.OccupyPort(t)
	l, moved, err := ListenWeb("", taken.Addr().String())
	if err != nil || !moved || l.Addr().String() == taken.Addr().String() {
		t.Fatalf("%v, moved %v, %v", l, moved, err)
	}
	l.Close()
	if l, _, err := ListenWeb(taken.Addr().String(), config.DefaultWeb); err == nil {
		l.Close()
		t.Error("listenWeb succeeded although the explicitly configured port is busy")
	}
	if l, moved, err := ListenWeb("", "localhost:3003"); err != nil || !moved || l.Addr().(*net.TCPAddr).Port == gatewayPort {
		t.Errorf("listenWeb should skip the gateway's port: %v, moved %v, %v", l, moved, err)
	} else {
		l.Close()
	}
	if c := config.Default(config.HostEnv()); c.Web != "" || c.Gateway != "" || c.Listen != nil {
		t.Errorf("the default config sets ports, which then count as explicit: %q, %q", c.Web, c.Listen)
	}
	if l, _, err := ListenWeb(config.Off, config.DefaultWeb); l != nil || err != nil {
		t.Errorf("off: %v, %v", l, err)
	}
}
