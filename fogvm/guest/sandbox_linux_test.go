package guest

import (
	"cmp"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
)

// newSandboxCaller returns a function that makes each call on a new stream to one agent.
func newSandboxCaller(t *testing.T) func(sandboxwire.Call, func(sandboxwire.Event) error) error {
	skipUnlessRoot(t)
	a := newAgent(slog.New(slog.DiscardHandler), nil)
	a.procs, a.config.Workdir = startReaper(t), "/usr"
	usual := sandboxEnvFile
	sandboxEnvFile = t.TempDir() + "/env"
	t.Cleanup(func() { sandboxEnvFile = usual })
	do := func(call sandboxwire.Call, handle func(sandboxwire.Event) error) error {
		client, stream := net.Pipe()
		defer client.Close()
		go a.ServeExec(t.Context(), guestwire.ExecRequest{Argv: []string{sandboxwire.Program}}, stream)
		call.User = "root"
		return cmp.Or(client.SetDeadline(time.Now().Add(time.Minute)), sandboxwire.Do(client, call, nil, handle))
	}
	if do(sandboxwire.Call{Op: sandboxwire.Commands}, nil) == nil {
		t.Error("an empty disk passes for a sandbox's")
	}
	if err := do(sandboxwire.Call{Op: sandboxwire.SetEnv}, nil); err != nil {
		t.Fatal(err)
	}
	return do
}

func startScript(dir, script string) sandboxwire.Call {
	return sandboxwire.Call{Op: sandboxwire.Start, Command: sandboxwire.Command{Program: "sh", Args: []string{"-c", script}, Dir: dir}}
}

func TestSandboxCommandsGoOnWithoutAListener(t *testing.T) {
	do := newSandboxCaller(t)
	const work = "read x <go; head -c 1000000 /dev/zero && touch finished"
	for script, leave := range map[string]error{work: errors.New("the listener leaves"), "(" + work + ") &": nil} {
		dir := t.TempDir()
		if err := syscall.Mkfifo(dir+"/go", 0o600); err != nil {
			t.Fatal(err)
		}
		if err := do(startScript(dir, script), func(sandboxwire.Event) error { return leave }); err != leave {
			t.Fatalf("%s: %v", script, err)
		}
		check := startScript(dir, "echo >go; until [ -e finished ]; do sleep 0.05; done")
		check.Timeout = 30 * time.Second
		if err := do(check, nil); err != nil {
			t.Errorf("%s did not finish: %v", script, err)
		}
	}
}

func TestSandboxCommandIsKilledAtItsTimeout(t *testing.T) {
	do, call, pid := newSandboxCaller(t), startScript("/", "sleep 100"), 0
	call.Timeout = time.Millisecond
	err := do(call, func(e sandboxwire.Event) error { pid = e.PID; return nil })
	if e, ok := err.(*sandboxwire.Error); !ok || e.Code != sandboxwire.TimedOut {
		t.Errorf("the command ends with %v", err)
	}
	if e, ok := do(sandboxwire.Call{Op: sandboxwire.Attach, PID: pid}, nil).(*sandboxwire.Error); !ok || e.Code != sandboxwire.NotFound {
		t.Errorf("an attempt to attach gives %v", e)
	}
}

func TestSandboxPathsBeginAtTheWorkdir(t *testing.T) {
	err := newSandboxCaller(t)(startScript("share", `[ "$PWD" = /usr/share ]`), func(e sandboxwire.Event) error {
		if e.Exit != nil && *e.Exit != 0 {
			return errors.New("the command ran elsewhere")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
