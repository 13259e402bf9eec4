package guest

import (
	"bytes"
	"context"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func skipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root, like the agent, to set credentials, change owners or mount")
	}
}

func currentAccount() login.Account {
	return login.Account{UID: os.Getuid(), GID: os.Getgid(), Home: "/"}
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// startReaper runs a reaper until the test ends. Two reapers would steal each other's exit statuses.
func startReaper(t *testing.T) *process.Reaper {
	procs := process.NewReaper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		procs.Run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	return procs
}

// supervise runs argv under a restart rule to its end, or until stop returns true for
// an event and the output so far.
func supervise(t *testing.T, restartRule string, argv []string, stop func(last appEvent, output string) bool) (events []appEvent, output string) {
	t.Helper()
	return superviseIn(t, nil, restartRule, argv, stop)
}

func superviseIn(t *testing.T, in *process.Cgroup, restartRule string, argv []string, stop func(last appEvent, output string) bool, with ...func(*supervisor)) (events []appEvent, output string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	procs := startReaper(t)
	appCtx, end := context.WithCancel(ctx)
	defer end()
	var out lockedBuffer
	var mu sync.Mutex
	e := &supervisor{procs: procs, restartRule: restartRule, env: func() []string { return []string{"PATH=" + login.DefaultPath} }, out: &out,
		cmd: process.Command{Argv: argv, Dir: "/", As: currentAccount(), Group: in},
		report: func(ev appEvent) {
			mu.Lock()
			defer mu.Unlock()
			events = append(events, ev)
		}}
	for _, change := range with {
		change(e)
	}
	if stop != nil {
		go func() {
			for appCtx.Err() == nil {
				mu.Lock()
				met := len(events) > 0 && stop(events[len(events)-1], out.String())
				mu.Unlock()
				if met {
					end()
				}
				time.Sleep(time.Millisecond)
			}
		}()
	}
	e.run(appCtx, func() time.Duration { return 5 * time.Second })
	if ctx.Err() != nil {
		t.Fatal("supervision did not end")
	}
	mu.Lock()
	defer mu.Unlock()
	return events, out.String()
}

func TestSupervise(t *testing.T) {
	skipUnlessRoot(t)
	t.Run("restart never: the failure reason has the exit code and last output", func(t *testing.T) {
		events, out := supervise(t, guestwire.RestartNever, []string{"sh", "-c", "echo one; echo two >&2; exit 3"}, nil)
		last := events[len(events)-1]
		if len(events) != 2 || !last.failed || !strings.Contains(last.reason, "exited with code 3: one | two") || out != "one\ntwo\n" {
			t.Errorf("%+v, output %q", events, out)
		}
	})
	t.Run("restart on-failure: a successful program is done", func(t *testing.T) {
		events, _ := supervise(t, guestwire.RestartOnFailure, []string{"true"}, nil)
		if last := events[len(events)-1]; !last.done || last.failed {
			t.Errorf("%+v", events)
		}
	})
	t.Run("restart always: the program is restarted", func(t *testing.T) {
		events, _ := supervise(t, guestwire.RestartAlways, []string{"true"}, func(e appEvent, _ string) bool { return e.restarts >= 1 })
		if len(events) < 3 || events[1].running || !strings.Contains(events[1].reason, "next start in 1s") {
			t.Errorf("%+v", events)
		}
	})
	t.Run("a signal", func(t *testing.T) {
		events, _ := supervise(t, guestwire.RestartNever, []string{"sh", "-c", "kill -9 $$"}, nil)
		if last := events[len(events)-1]; !strings.Contains(last.reason, "killed by signal 9") {
			t.Errorf("%+v", events)
		}
	})
	t.Run("an exit code above all signals", func(t *testing.T) {
		events, _ := supervise(t, guestwire.RestartNever, []string{"sh", "-c", "exit 255"}, nil)
		if last := events[len(events)-1]; !strings.Contains(last.reason, "exited with code 255") {
			t.Errorf("%+v", events)
		}
	})
	t.Run("no such program", func(t *testing.T) {
		events, _ := supervise(t, guestwire.RestartNever, []string{"no-such-thing"}, nil)
		if last := events[len(events)-1]; !last.failed || !strings.Contains(last.reason, "not found in PATH") {
			t.Errorf("%+v", events)
		}
	})
	t.Run("the configured stop signal is used", func(t *testing.T) {
		handleInterrupts(t)
		// PostgreSQL waits for its clients on SIGTERM, and ends at once on SIGINT.
		argv := []string{"sh", "-c", "trap 'echo interrupted; exit' INT; trap 'echo waits' TERM; echo up; while :; do sleep 0.01; done"}
		up := func(_ appEvent, output string) bool { return strings.Contains(output, "up") }
		_, out := superviseIn(t, nil, guestwire.RestartAlways, argv, up, func(e *supervisor) { e.stopSignal = syscall.SIGINT })
		if out != "up\ninterrupted\n" {
			t.Errorf("the program printed %q", out)
		}
	})
	t.Run("the program gets SIGTERM on stop", func(t *testing.T) {
		_, out := supervise(t, guestwire.RestartAlways, []string{"sh", "-c", "trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 60 & wait; done"},
			func(_ appEvent, output string) bool { return output == "up\n" })
		if out != "up\nbye\n" {
			t.Errorf("output %q", out)
		}
	})
}

func TestOnlyAProgramThatOutlastsItsGraceIsReported(t *testing.T) {
	skipUnlessRoot(t)
	for onTerm, grace := range map[string]time.Duration{"": 50 * time.Millisecond, "exit 0": time.Minute} {
		t.Run(onTerm, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var out lockedBuffer
			overdue := false
			e := &supervisor{procs: startReaper(t), out: &out, overdue: func() { overdue = true },
				cmd: process.Command{Argv: []string{"sh", "-c", "trap '" + onTerm + "' TERM; echo up; while :; do sleep 0.01; done"},
					Env: []string{"PATH=" + login.DefaultPath}, Dir: "/", As: currentAccount()}}
			e.runOnce(ctx, func() time.Duration { return grace }, func() {
				testwait.Until(t, time.Minute, "the program to start", func() bool { return out.String() != "" })
				stop()
			})
			if want := onTerm == ""; overdue != want || strings.Contains(out.String(), "was killed") != want {
				t.Errorf("overdue: %v, output: %q", overdue, out.String())
			}
		})
	}
}
