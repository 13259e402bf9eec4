//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// TestE2EClosedPorts: a client that connects to a closed port of a guest gets an error, however
// early or often it connects, and no node crashes.
func TestE2EClosedPorts(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	node := f.nodes[0]
	me := f.via(node)
	me.setUp()
	app := t.TempDir()
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte("NAME none\nNOCOPY\n"), 0o644))
	me.must("ship", app, "--replicas", "1", "--no-wait")
	if hasRealVMs(t) {
		f.eventually(bootTime, "a login attempt while the guest boots", func() error {
			_, talk, code := me.run("ssh", "root@none", "--", "true")
			select {
			case <-node.Gone:
				t.Fatalf("the node exited:\n%s", node.tail())
			default:
			}
			if code != 0 {
				return &earlyLogin{talk}
			}
			return nil
		})
	}
	if _, talk, code := me.run("proxy", "none", "9"); code != api.ExitUnreachable || !strings.Contains(talk, "port 9 of none/0 refused the connection") || !strings.Contains(talk, "0.0.0.0:9") {
		t.Errorf("proxy: exit %d, %s", code, talk)
	}

	const clients, each = 5, 200
	var forwards []*refusedForward
	for range clients { // sequentially, so that each has time to connect on a busy machine
		forwards = append(forwards, forwardToNothing(t, me))
	}
	var all sync.WaitGroup
	for _, r := range forwards {
		all.Go(func() { r.connect(t, each) })
	}
	all.Wait()
	if got := strings.TrimSpace(me.must("status", "none")); got != api.StatusSuccess {
		t.Errorf("after that: %s", got)
	}
}

type earlyLogin struct{ said string }

func (e *earlyLogin) Error() string { return e.said }

// refusedForward is a "form forward" to a port on which nothing listens.
type refusedForward struct {
	cmd  *exec.Cmd
	end  context.CancelFunc
	at   string
	talk bytes.Buffer
}

func forwardToNothing(t *testing.T, u user) *refusedForward {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	r := &refusedForward{cmd: u.command(ctx, u.form, "forward", "--via", "stream", "0:9", "none"), end: cancel}
	r.cmd.Cancel = func() error { return r.cmd.Process.Signal(os.Interrupt) }
	r.cmd.Stderr = &r.talk
	out, err := r.cmd.StdoutPipe()
	if err == nil {
		err = r.cmd.Start()
	}
	if err == nil {
		_, err = fmt.Fscanln(out, &r.at)
	}
	if err != nil {
		cancel()
		_ = r.cmd.Wait() // its output is in talk
		t.Fatalf("form forward: %v\n%s", err, &r.talk)
	}
	return r
}

// connect connects n times, and ends the forward.
func (r *refusedForward) connect(t *testing.T, n int) {
	for range n {
		c, err := net.Dial("tcp", r.at)
		if err != nil {
			t.Errorf("connect: %v", err)
			break
		}
		_, _ = io.Copy(io.Discard, c) // until it is closed, or reset
		c.Close()
	}
	r.end()
	_ = r.cmd.Wait() // it was interrupted
	if told := strings.Count(r.talk.String(), "port 9 of none/0 refused the connection"); told != n {
		t.Errorf("form forward explained %d of %d refused connections:\n%.2000s", told, n, &r.talk)
	}
}
