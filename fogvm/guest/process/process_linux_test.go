package process

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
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

// startReaper runs a reaper until the test ends. Two reapers would steal each other's exit statuses.
func startReaper(t *testing.T) *Reaper {
	procs := NewReaper()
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

// Each exit status reaches its own receiver, while other children are reaped too.
func TestReapsManyChildren(t *testing.T) {
	skipUnlessRoot(t)
	procs := startReaper(t)
	null, err := os.Open(os.DevNull)
	check(t, err)
	defer null.Close()
	var all sync.WaitGroup
	for i := range 30 {
		all.Go(func() {
			_, exited, err := procs.Start(Command{Argv: []string{"sh", "-c", "exit " + string(rune('0'+i%10))},
				Env: []string{"PATH=" + login.DefaultPath}, Dir: "/", As: currentAccount(), Files: []*os.File{null, null, null}})
			if err != nil {
				t.Error(err)
				return
			}
			select {
			case s := <-exited:
				if ExitCode(s) != i%10 {
					t.Errorf("child %d: code %d", i, ExitCode(s))
				}
			case <-time.After(20 * time.Second):
				t.Errorf("child %d: no exit status within 20 s", i)
			}
		})
	}
	all.Wait()
	if _, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); err != syscall.ECHILD {
		t.Errorf("children left: %v", err)
	}
}

// RunForOutput waits for the program, but not for the processes that it leaves behind.
func TestOutputOfAProgram(t *testing.T) {
	p := startReaper(t)
	sh := func(script string) Command {
		return Command{Argv: []string{"/bin/sh", "-c", script}, Env: []string{"PATH=" + login.DefaultPath}, Dir: "/", As: currentAccount()}
	}
	if said, code, err := p.RunForOutput(t.Context(), sh("echo three; sleep 600 & exit 3")); strings.TrimSpace(said) != "three" || code != 3 || err != nil {
		t.Errorf("%q, exit code %d, %v", said, code, err)
	}
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, _, err := p.RunForOutput(short, sh("sleep 600")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("program that never exits: got %v, want a timeout", err)
	}
	if _, _, err := p.RunForOutput(t.Context(), Command{Argv: []string{"/no/such"}, Dir: "/", As: currentAccount()}); err == nil {
		t.Error("running a nonexistent program returned no error")
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
