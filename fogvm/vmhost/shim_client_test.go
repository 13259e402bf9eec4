package vmhost

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// badShimVerb makes this test binary a broken shim: "mute" accepts no connection, and "stubborn"
// answers but does not stop.
const badShimVerb = "fogvm-test-bad-shim"

func runBadShim(kind, dir string) error {
	l, err := holdFolder(dir)
	if err != nil {
		return err
	}
	defer l.Close()
	if err := durable.WriteJSON(filepath.Join(dir, rundir.StateFile), vmspec.Status{ID: "bad-0", ShimPID: os.Getpid()}); err != nil {
		return err
	}
	fmt.Println("up")
	if kind == "stubborn" {
		go answerAll(l)
	}
	_, err = io.Copy(io.Discard, os.Stdin) // until the test ends
	return err
}

// holdFolder takes the lock and listens, as a shim does.
func holdFolder(dir string) (net.Listener, error) {
	fd, err := unix.Open(filepath.Join(dir, rundir.LockFile), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, err
	}
	return shimwire.ListenIn(dir, shimwire.Socket)
}

// answerAll acknowledges every request and does nothing.
func answerAll(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		lc := shimwire.NewConn(c)
		var req shimwire.Request
		if err := lc.ReadLine(&req); err == nil {
			_ = lc.WriteLine(shimwire.Reply{})
		}
	}
}

func startBadShim(t *testing.T, kind string) (dir string, exited <-chan error) {
	t.Helper()
	dir = t.TempDir()
	cmd := exec.Command(os.Args[0], badShimVerb, kind, dir)
	stdin, err1 := cmd.StdinPipe()
	stdout, err2 := cmd.StdoutPipe()
	cmd.Stderr = os.Stderr
	must(t, errors.Join(err1, err2, cmd.Start()))
	if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "up\n" {
		t.Fatalf("%q, %v", line, err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	t.Cleanup(func() { stdin.Close() })
	return dir, done
}

func quickShims(t *testing.T, d time.Duration) *qemuHypervisor {
	before := shimwire.Timeout
	shimwire.Timeout = d
	t.Cleanup(func() { shimwire.Timeout = before })
	return &qemuHypervisor{log: slog.New(slog.DiscardHandler)}
}

func killed(t *testing.T, dir string, exited <-chan error) {
	t.Helper()
	select {
	case err := <-exited:
		if err == nil || err.Error() != "signal: killed" {
			t.Errorf("shim ended: %v", err)
		}
	case <-time.After(5 * time.Second):
		t.Fatal("the shim was not killed within 5 s")
	}
	if _, err := os.Stat(filepath.Join(dir, shimwire.Socket)); !os.IsNotExist(err) {
		t.Errorf("stale socket: %v", err)
	}
}

// A caller without the time for two attempts does not kill it.
func TestMuteShimIsKilled(t *testing.T) {
	q := quickShims(t, 200*time.Millisecond)
	t.Run("adopt", func(t *testing.T) {
		dir, exited := startBadShim(t, "mute")
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := q.adopt(ctx, dir); !errors.Is(err, context.DeadlineExceeded) || rundir.IsShimGone(dir) {
			t.Errorf("adopt with a short deadline: got %v, shim gone: %v; want a timeout and a live shim", err, rundir.IsShimGone(dir))
		}
		start := time.Now()
		if _, err := q.adopt(t.Context(), dir); !errors.Is(err, ErrNotRunning) {
			t.Errorf("got %v", err)
		}
		if d := time.Since(start); d < 2*shimwire.Timeout {
			t.Errorf("adopt gave up after %s, before two attempts could time out", d)
		}
		killed(t, dir, exited)
	})
	t.Run("stop", func(t *testing.T) {
		dir, exited := startBadShim(t, "mute")
		if err := q.newHandle(dir, vmspec.Spec{}).stop(t.Context(), false); err != nil {
			t.Error(err)
		}
		killed(t, dir, exited)
	})
}

func TestStubbornShimIsKilledAfterItsTime(t *testing.T) {
	q := quickShims(t, 5*time.Second)
	dir, exited := startBadShim(t, "stubborn")
	inst, err := q.adopt(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	shim := inst.(*shimHandle)
	if shim.stopLimit <= stopSlack-time.Second {
		t.Errorf("limit %s", shim.stopLimit)
	}
	shim.stopLimit = 300 * time.Millisecond
	start := time.Now()
	if err := shim.stop(t.Context(), false); err != nil {
		t.Error(err)
	}
	if d := time.Since(start); d < shim.stopLimit {
		t.Errorf("killed after %s", d)
	}
	killed(t, dir, exited)
}

// The shim starts listening some time after it has taken its lock.
func TestLateShimIsAdopted(t *testing.T) {
	q := quickShims(t, 5*time.Second)
	dir := t.TempDir()
	l, err := holdFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	must(t, errors.Join(l.Close(), os.Remove(filepath.Join(dir, shimwire.Socket))))
	late := make(chan net.Listener, 1)
	time.AfterFunc(200*time.Millisecond, func() {
		l, err := shimwire.ListenIn(dir, shimwire.Socket)
		if err != nil {
			t.Error(err)
			return
		}
		late <- l
		answerAll(l)
	})
	if _, err := q.adopt(t.Context(), dir); err != nil {
		t.Error(err)
	}
	(<-late).Close()
}

// A shim that cannot be checked does not count as dead. Our own lack of descriptors kills nothing.
func TestUncheckableShimIsNotKilled(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(file, nil, 0o600))
	if _, err := rundir.IsShimAlive(file); err == nil || rundir.IsShimGone(file) {
		t.Errorf("got %v; gone %v", err, rundir.IsShimGone(file))
	}
	if !rundir.IsShimGone(filepath.Join(filepath.Dir(file), "nothing")) {
		t.Error("a shim whose folder does not exist was not reported as gone")
	}
	q := quickShims(t, time.Second)
	dir, _ := startBadShim(t, "stubborn")
	if err := q.removeUnresponsiveShim(t.Context(), dir, fmt.Errorf("dial: %w", syscall.EMFILE)); !errors.Is(err, syscall.EMFILE) || rundir.IsShimGone(dir) {
		t.Errorf("got %v; gone %v", err, rundir.IsShimGone(dir))
	}
}

// A copy of a run directory, such as a restored backup, names the processes of the original.
func TestCopyLeavesTheOriginalRunning(t *testing.T) {
	for _, c := range []struct {
		what string
		shim int // the PID in the state file
		ends bool
	}{{"the shim is alive", os.Getpid(), false}, {"the shim is dead", os.Getpid() + 1, true}} {
		dir := t.TempDir()
		qemu := exec.Command("sh", "-c", "read x", "guest=web-0", "x")
		in, err := qemu.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := qemu.Start(); err != nil {
			t.Fatal(err)
		}
		must(t, durable.WriteJSON(filepath.Join(dir, rundir.StateFile), vmspec.Status{ID: "web-0", PID: qemu.Process.Pid, ShimPID: c.shim}))
		if err := new(qemuHypervisor).cleanUpDeadShim(dir); err != nil {
			t.Error(err)
		}
		if _, err := in.Write([]byte("\n")); err != nil && !c.ends {
			t.Error(err)
		}
		err = qemu.Wait()
		if ended := err != nil && strings.Contains(err.Error(), "killed"); ended != c.ends {
			t.Errorf("%s: QEMU was killed: %v (%v)", c.what, ended, err)
		}
	}
}

// answerOnce plays a shim for one request, which it delivers before it replies.
func answerOnce(t *testing.T, dir string, reply shimwire.Reply) <-chan shimwire.Request {
	l, err := shimwire.ListenIn(dir, shimwire.Socket)
	must(t, err)
	asked := make(chan shimwire.Request, 1)
	go func() {
		c, err := l.Accept()
		if err = errors.Join(err, l.Close()); err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		var req shimwire.Request
		lines := shimwire.NewConn(c)
		err = lines.ReadLine(&req)
		asked <- req
		if err = errors.Join(err, lines.WriteLine(reply)); err != nil {
			t.Error(err)
		}
	}()
	return asked
}

// Callers close any non-nil connection. A nil pointer inside the interface would crash formd.
func TestRefusedStreamReturnsNilConn(t *testing.T) {
	dir, dial := t.TempDir(), shimwire.Request{Op: shimwire.OpDial, Port: 9}
	answerOnce(t, dir, shimwire.Reply{Error: "refused"})
	inst := quickShims(t, 5*time.Second).newHandle(dir, vmspec.Spec{})
	if c, err := inst.open(t.Context(), dial); err == nil || c != nil {
		t.Errorf("connection %#v, error %v", c, err)
	}
	if c, err := inst.open(t.Context(), dial); !errors.Is(err, ErrNotRunning) || c != nil {
		t.Errorf("without a shim: connection %#v, error %v", c, err)
	}
}

func TestAnAdoptedVMIsToldTheHostsPublicAddress(t *testing.T) {
	dir, q := t.TempDir(), quickShims(t, time.Minute)
	q.cfg.PublicAddresses = []netip.Addr{netip.MustParseAddr("203.0.113.8")}
	asked := answerOnce(t, dir, shimwire.Reply{})
	_, err := q.adopt(t.Context(), dir)
	must(t, err)
	if req := <-asked; !req.Adopts || !slices.Equal(req.Public, q.cfg.PublicAddresses) {
		t.Errorf("the shim got %+v", req)
	}
}

// The text is that of the shims of ca4f58d, acb620b3 and 0381f0be.
func TestAnUnknownOperationDiffersFromARefusal(t *testing.T) {
	for text, want := range map[string]bool{`unknown operation "fence"`: true, "the VM is on a bridge": false} {
		dir := t.TempDir()
		answerOnce(t, dir, shimwire.Reply{Error: text})
		err := quickShims(t, time.Minute).newHandle(dir, vmspec.Spec{}).call(t.Context(), shimwire.Request{Op: shimwire.OpFence})
		if err == nil || errors.Is(err, shimwire.ErrUnknownOp) != want {
			t.Errorf("the answer %q gives %v", text, err)
		}
	}
}
