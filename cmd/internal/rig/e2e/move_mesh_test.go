//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// countScript prints the numbers from 1 on, five a second.
const countScript = `n=0; while :; do n=$((n+1)); echo $n || exit; sleep 0.2; done`

// numberStream is the output of a command that receives those numbers over one TCP connection.
type numberStream struct {
	mu      sync.Mutex
	last    int
	at      time.Time // of last
	longest time.Duration
	broken  error
}

func (u user) receiveNumbers(args ...string) *numberStream {
	t, s := u.f.t, &numberStream{}
	ctx, cancel := context.WithCancel(context.Background())
	cmd := u.command(ctx, append([]string{u.form}, args...)...)
	var talk strings.Builder
	cmd.Stdin, cmd.Stderr = nil, &talk
	_, err := cmd.StdinPipe() // stays open
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.mu.Lock()
			if lines.Text() != strconv.Itoa(s.last+1) && s.broken == nil {
				s.broken = fmt.Errorf("%q follows %d", lines.Text(), s.last)
			}
			if s.last++; s.last > 1 {
				s.longest = max(s.longest, time.Since(s.at))
			}
			s.at = time.Now()
			s.mu.Unlock()
		}
		err := cmd.Wait()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.broken = fmt.Errorf("the connection has ended: %v %s", err, &talk)
	})
	t.Cleanup(func() {
		cancel()
		reading.Wait()
	})
	return s
}

// awaitMore waits for more numbers than can be on their way, and returns the longest pause since its last call.
func (s *numberStream) awaitMore(t *testing.T, what string) (pause time.Duration) {
	t.Helper()
	s.mu.Lock()
	want := s.last + 10
	s.mu.Unlock()
	var broken error
	testwait.Until(t, 2*time.Minute, what, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		pause, s.longest, broken = max(pause, s.longest), 0, s.broken
		return broken != nil || s.last >= want
	})
	if broken != nil {
		t.Fatalf("%s: %v", what, broken)
	}
	return pause
}

// TestE2EMeshConnectionsSurviveLiveMoves moves a server away from its first node, then on, and then by
// the shutdown of its host. Last, a formd with --stop-vms shuts it down. The test runs alone, because
// a busy host stretches the pauses that it measures.
func TestE2EMeshConnectionsSurviveLiveMoves(t *testing.T) {
	testtier.NeedAll(t)
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f := newFleet(t, 1)
	u := f.as(f.nodes[0])
	u.setUp()
	busybox, err := os.ReadFile("/bin/busybox")
	must(t, err)
	ship := func(name, more, script string) {
		dir := t.TempDir()
		must(t, errors.Join(
			os.WriteFile(filepath.Join(dir, "busybox"), busybox, 0o755),
			os.WriteFile(filepath.Join(dir, "count"), []byte("#!/bin/sh\n"+countScript), 0o755),
			os.WriteFile(filepath.Join(dir, "run"), []byte(script), 0o755),
			os.WriteFile(filepath.Join(dir, "Formfile"), fmt.Appendf(nil,
				"NAME %s\nMEM 256M\nDISK 1G\nCOPY busybox count run /opt/\nHEALTHCHECK CMD true\nENTRYPOINT [\"sh\", \"/opt/run\"]\n%s\n", name, more), 0o644)))
		u.must("ship", dir, "--replicas", "1", "--wait=all", "--timeout", bootTime.String())
	}
	ship("client", "", "sleep infinity")
	ship("server", "VOLUME /data 1G", `trap 'echo yes >/data/stopped; exit' TERM
/opt/busybox nc -ll -p 7000 -e cat &
/opt/busybox nc -ll -p 7001 -e /opt/count &
until /opt/busybox nc client 7002 -e /opt/count; do sleep 1; done &
wait`)
	for range 2 {
		f.start("--join", f.ticket, "--accept", "any")
	}
	f.awaitCopies("server", nil, 2)
	f.eventually(bootTime, "the server to join the mesh", func() error {
		if r := u.instance("server").Replicas[0]; r.MeshKey == nil {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	streams := map[string]*numberStream{
		"a device that only receives":        u.receiveNumbers("proxy", "--via", "mesh", "server", "7001"),
		"a guest that gets echoes":           u.receiveNumbers("manage", "exec", "client", "--", "sh", "-c", "/opt/count | /opt/busybox nc server 7000"),
		"a guest that the server has called": u.receiveNumbers("manage", "exec", "client", "--", "sh", "-c", "sleep infinity | /opt/busybox nc -l -p 7002"),
	}
	for what, s := range streams {
		s.awaitMore(t, what)
	}
	check := func(move string) {
		t.Helper()
		for what, s := range streams {
			pause := s.awaitMore(t, what+", after "+move)
			t.Logf("RESULT: %s: %s paused for %v", move, what, pause.Round(100*time.Millisecond))
			if pause >= 15*time.Second { // WireGuard would then have replaced the session by itself
				t.Errorf("%s: %s paused for too long", move, what)
			}
		}
	}
	for i, to := range f.nodes[1:] {
		u.must("manage", "move", "server", "--to", to.peer, "--wait")
		check(fmt.Sprint("move ", i+1))
		f.awaitCopies("server", nil, 2)
	}
	last := f.nodes[2]
	shutdown := u.command(t.Context(), filepath.Join(f.bin, "formd"), "guests", "shutdown", "--data", filepath.Join(last.dir, "data"), "--api", "unix://"+last.socket())
	if out, err := shutdown.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), "moved server/0 to ") {
		t.Fatalf("formd guests shutdown: %v: %s", err, out)
	}
	check("the shutdown of the host")
	<-last.Gone
	last.run()

	holder := f.awaitCopies("server", nil, 2)
	must(t, holder.Process.Signal(syscall.SIGTERM))
	<-holder.Gone
	f.awaitCopies("server", holder, 1)
	if out := f.as(last).must("manage", "exec", "server", "--", "cat", "/data/stopped"); out != "yes\n" {
		t.Errorf("the write at the end of the server's program is %q", out)
	}
}
