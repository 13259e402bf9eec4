package main

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
)

// noRegistry keeps tests from real registries: nothing can listen on port 0.
const noRegistry = "*=127.0.0.1:0"

func TestMain(m *testing.M) {
	packer.SandboxMain() // builds start this binary as their sandbox
	if os.Getenv("FORM_TEST_MAIN") != "" {
		main() // run as form, for a test or one of its child processes
	}
	if err := os.Setenv(packer.MirrorsVariable, noRegistry); err != nil {
		panic(err)
	}
	testscript.Main(m, map[string]func(){"form": main})
}

// TestScript runs testdata/script: what a user types and sees, without a daemon.
func TestScript(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: filepath.Join("testdata", "script"),
		Setup: func(e *testscript.Env) error {
			for _, v := range []string{"FORM_KEY_FILE", "FORM_PASSWORD", "PASSWORD", "FORM_PASSWORD_FILE", "FORM_TICKET", "FORM_PEER", "FORM_CONFIG", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME"} {
				e.Setenv(v, "")
			}
			e.Setenv("HOME", filepath.Join(e.WorkDir, "home"))
			e.Setenv(packer.MirrorsVariable, noRegistry)
			// A daemon that happens to run on this machine must not answer.
			e.Setenv("FORM_API", "unix://"+filepath.Join(e.WorkDir, "none.sock"))
			for name, lasts := range map[string]time.Duration{"TICKET": time.Hour, "ENDED_TICKET": -time.Hour} {
				ticket, err := ownerTicket(time.Now().Add(lasts))
				if err != nil {
					return err
				}
				e.Setenv(name, ticket)
			}
			e.Setenv("OTHER_TICKET", stmt.Ticket{Name: "other"}.String())
			return os.MkdirAll(filepath.Join(e.WorkDir, "home"), 0o700)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"status": cmdStatus, "webserver": cmdWebServer},
	})
}

// ownerTicket returns an owner's ticket for the private network "test" that expires at ends.
func ownerTicket(ends time.Time) (string, error) {
	seed := make([]byte, ed25519.SeedSize)
	root := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, ed25519.SeedSize))
	invite, err := stmt.NewInvite(root, stmt.NewNetworkID("test", stmt.KeyOf(root)), seed,
		stmt.InviteBody{Roles: []stmt.Role{stmt.RoleOwner}, Expires: ends.Unix()})
	return stmt.Ticket{Name: "test", Root: stmt.KeyOf(root), InviteSeed: seed, Invite: invite}.String(), err
}

// cmdWebServer starts a TLS server on loopback that publishes the file "published", or fails without
// that file. It sets $WEB to its address, and writes its certificate to web.pem.
func cmdWebServer(ts *testscript.TestScript, _ bool, _ []string) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if b, err := os.ReadFile(ts.MkAbs("published")); err == nil {
			wellknown.Serve(w, string(b))
		} else {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	ts.Defer(s.Close)
	ts.Setenv("WEB", s.Listener.Addr().String())
	ts.Check(os.WriteFile(ts.MkAbs("web.pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600))
}

// cmdStatus runs a command and checks its exit code: status N COMMAND [ARG...].
func cmdStatus(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: status N COMMAND [ARG...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	var exit *exec.ExitError
	if err := ts.Exec(args[1], args[2:]...); errors.As(err, &exit) {
		got = exit.ExitCode()
	} else {
		ts.Check(err)
	}
	if got != want {
		ts.Fatalf("%q exits %d, want %d", args[1:], got, want)
	}
}
