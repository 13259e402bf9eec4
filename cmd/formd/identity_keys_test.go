package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// startFails starts p, and expects it to exit with code and to print each of want.
func (p *proc) startFails(code int, want ...string) {
	p.t.Helper()
	p.launch()
	select {
	case line := <-p.lines:
		p.t.Fatalf("formd has started: %s", line)
	case <-p.exited:
	}
	for _, text := range want {
		if got := p.cmd.ProcessState.ExitCode(); got != code || !strings.Contains(p.stderr.String(), text) {
			p.t.Fatalf("exit code %d, want %d and %q:\n%s", got, code, text, p.stderr)
		}
	}
}

func TestAPasswordEncryptsTheKeysOfAnExistingNode(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	data, before := filepath.Join(p.dir, "data"), p.describe()
	p.terminate()
	encrypted := func() (n int) {
		for _, name := range []string{"node.key", "root.key"} {
			if b, err := os.ReadFile(filepath.Join(data, name)); err != nil {
				t.Fatal(err)
			} else if keystore.IsEncrypted(b) {
				n++
			}
		}
		return n
	}
	restart := func(env ...string) {
		t.Helper()
		p.env = env
		after := p.start().describe()
		p.terminate()
		if after.Node.Key != before.Node.Key || after.Network != before.Network || !after.HasRoot {
			t.Fatalf("the node was %+v, and is %+v", before, after)
		}
	}
	key := func(code int, args ...string) {
		t.Helper()
		var out bytes.Buffer
		if got := Main(append([]string{"key", "--config", os.DevNull, "--data", data}, args...), &out, &out); got != code {
			t.Fatalf("formd key %s: exit code %d, want %d\n%s", args, got, code, &out)
		}
	}

	restart("PASSWORD=first-password")
	if log := p.stderr.String(); encrypted() != 2 || !strings.Contains(log, "formd key decrypt") || strings.Contains(log, "first-password") {
		t.Fatalf("%d keys are encrypted; formd said:\n%s", encrypted(), log)
	}
	p.env = nil
	p.startFails(api.ExitNotAllowed, "has no password", "formd key decrypt")
	p.env = []string{"PASSWORD=wrong"}
	p.startFails(api.ExitNotAllowed, "the password in the variable PASSWORD does not open")

	first, second := filepath.Join(p.dir, "first"), filepath.Join(p.dir, "formd.password")
	nodetest.WriteFile(t, first, []byte("first-password\n"), 0o600)
	nodetest.WriteFile(t, second, []byte("second-password"), 0o600)
	root, err := os.ReadFile(filepath.Join(data, "root.key"))
	if err != nil {
		t.Fatal(err)
	}
	key(api.ExitOK, "encrypt", "--password-file", first, "--new-password-file", second)
	nodetest.WriteFile(t, filepath.Join(data, "root.key"), root, 0o600) // as if the command had crashed between the files
	key(api.ExitNotAllowed, "decrypt", "--password-file", second)
	key(api.ExitOK, "encrypt", "--password-file", first, "--new-password-file", second)
	restart("CREDENTIALS_DIRECTORY="+p.dir, "PASSWORD=for-form")

	key(api.ExitOK, "decrypt", "--password-file", second)
	p.args = append(p.args, "--password-file", "off")
	restart("PASSWORD=for-form")
	if encrypted() != 0 {
		t.Errorf("%d keys are still encrypted", encrypted())
	}
}

func TestChildrenDoNotInheritThePassword(t *testing.T) {
	const password = "not-for-shims"
	for _, name := range []string{"PASSWORD", "FORM_PASSWORD", "FORMD_PASSWORD"} {
		t.Setenv(name, password)
	}
	d := newNode(config.Config{Data: t.TempDir(), Network: "lan"}, io.Discard, io.Discard)
	if err := errors.Join(d.openData(), d.close()); err != nil || !d.id.Password().IsSet() {
		t.Fatal(err)
	}
	if env, err := exec.Command("env").Output(); err != nil || bytes.Contains(env, []byte(password)) {
		t.Errorf("a child has the password (%v)", err)
	}
}
