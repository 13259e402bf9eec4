package main

import (
	"crypto/ed25519"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/creack/pty"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/appspec"
)

// formAtTerminal runs form on a terminal at which the user has typed a line.
func (h *home) formAtTerminal(typed string, args ...string) (code int, screen string) {
	user, terminal, err := pty.Open()
	must(h.t, err)
	defer user.Close()
	_, err = io.WriteString(user, typed+"\n")
	must(h.t, err)
	shown := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(user) // a closed terminal is an error
		shown <- b
	}()
	code = run(args, terminal, terminal, terminal)
	must(h.t, terminal.Close())
	return code, string(<-shown)
}

func TestPasswordIsTypedOnce(t *testing.T) {
	h := newHome(t) // removing it ends the background process
	for k, v := range map[string]string{"XDG_RUNTIME_DIR": h.dir, "FORM_TEST_MAIN": "1", "FORM_KEY_CACHE": "", "TERM": "xterm"} {
		t.Setenv(k, v)
	}
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	must(t, keystore.Save(os.Getenv("FORM_KEY_FILE"), h.owner, []byte("sesame")))
	typeIn := func(password string, wantCode int, want string) {
		t.Helper()
		if code, screen := h.formAtTerminal(password, "stop", "web"); code != wantCode || !strings.Contains(screen, want) {
			t.Fatalf("exit %d, want %d and %q: %s", code, wantCode, want, screen)
		}
	}
	script := func(when string, want int) {
		t.Helper()
		if code, _, talk := h.form("stop", "web"); code != want {
			t.Fatalf("%s: exit %d, want %d: %s", when, code, want, talk)
		}
	}
	t.Setenv("FORM_PASSWORD", "sesame")
	typeIn("", api.ExitOK, "stopped")
	t.Setenv("FORM_PASSWORD", "")
	typeIn("wrong\nworse\nworst", api.ExitNotAllowed, "wrong password")
	t.Setenv("FORM_KEY_CACHE", "25h")
	typeIn("sesame", api.ExitUsage, "at most 24h")
	t.Setenv("FORM_KEY_CACHE", "off")
	typeIn("sesame", api.ExitOK, "password of")
	t.Setenv("FORM_KEY_CACHE", "")
	script("before anything has unlocked the key", api.ExitNotAllowed)

	typeIn("sesame", api.ExitOK, "form key lock")
	typeIn("never read", api.ExitOK, "stopped")
	script("unlocked", api.ExitOK)
	t.Setenv("FORM_KEY_CACHE", "off")
	script("with the cache off", api.ExitNotAllowed)
	t.Setenv("FORM_KEY_CACHE", "")
	if _, out, talk := h.form("key", "lock"); out != "locked\n" {
		t.Fatal(out, talk)
	}
	script("locked", api.ExitNotAllowed)

	if code, screen := h.formAtTerminal("sesame", "key", "unlock"); code != api.ExitOK {
		t.Fatal(code, screen)
	}
	script("unlocked ahead", api.ExitOK)
	must(t, keystore.Save(os.Getenv("FORM_KEY_FILE"), h.owner, []byte("another")))
	script("with a new password", api.ExitNotAllowed)

	must(t, os.Chmod(h.dir+"/form", 0o755))
	typeIn("another", api.ExitOK, "only this user")
	script("with a folder that others can enter", api.ExitNotAllowed)
}

func TestAWrongPasswordThatFormOnlyGuessedEndsNothing(t *testing.T) {
	h := newHome(t)
	file := os.Getenv("FORM_KEY_FILE")
	t.Setenv("FORM_KEY_CACHE", "off")
	t.Setenv("TERM", "xterm")
	must(t, keystore.Save(file, h.owner, []byte("sesame")))
	t.Setenv("PASSWORD", "of another program")
	h.wantMessage("key show", api.ExitNotAllowed, "wrong password in PASSWORD")
	if code, screen := h.formAtTerminal("sesam\nsesame", "key", "show"); code != api.ExitOK || !strings.Contains(screen, "try again") {
		t.Errorf("exit %d: %s", code, screen)
	}
	must(t, os.WriteFile(passwordBeside(file), []byte("sesame\n"), 0o600))
	h.wantMessage("key show", api.ExitOK)
}

func TestANewPasswordReplacesTheGeneratedOne(t *testing.T) {
	h := newHome(t)
	file := passwordBeside(os.Getenv("FORM_KEY_FILE"))
	must(t, os.WriteFile(file, []byte("generated\n"), 0o600))
	t.Setenv("FORM_PASSWORD", "my own one")
	h.wantMessage("key new --force", api.ExitOK, file+".old")
	t.Setenv("FORM_PASSWORD", "")
	h.wantMessage("key show", api.ExitNotAllowed, "no terminal to ask")
	if former, err := readPasswordFile(file + ".old"); former != "generated" {
		t.Errorf("the former password is %q: %v", former, err)
	}
}

// Each connection of a forward needs the key.
func TestManyCallersDecryptTheKeyOnce(t *testing.T) {
	h := newHome(t)
	must(t, keystore.Save(os.Getenv("FORM_KEY_FILE"), h.owner, []byte("sesame")))
	t.Setenv("FORM_PASSWORD", "sesame")
	a, keys := &app{getenv: os.Getenv}, make([]ed25519.PrivateKey, 3)
	var callers errgroup.Group
	for n := range keys {
		callers.Go(func() (err error) { keys[n], err = a.openKey(); return err })
	}
	must(t, callers.Wait())
	if &keys[0][0] != &keys[1][0] || &keys[0][0] != &keys[2][0] {
		t.Error("the callers have keys from several decryptions")
	}
}
