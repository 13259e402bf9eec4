package vmhost

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// hostGoesDown sends SIGTERM to every process, like a host that shuts down.
func hostGoesDown(t *testing.T, s vmspec.Status) {
	t.Helper()
	if s.PID == 0 || s.ShimPID == 0 {
		t.Fatalf("no VM to signal: %+v", s)
	}
	for _, pid := range []int{s.PID, s.ShimPID} {
		must(t, syscall.Kill(pid, syscall.SIGTERM))
	}
}

// QEMU ignores the signal, and the shim runs its stop steps. This VM has no agent.
func TestShimStopsItsVMOnSIGTERM(t *testing.T) {
	t.Parallel()
	k := newTicker(t)
	if err := k.inst.q.launchShim(t.Context(), k.dir, nil); err != nil {
		t.Fatal(err)
	}
	if err := k.inst.call(t.Context(), shimwire.Request{Op: shimwire.OpHold, Until: boottime.Now() + time.Hour}); err != nil {
		t.Fatal(err)
	}
	k.goesOn()
	s := k.status()
	must(t, syscall.Kill(s.PID, syscall.SIGTERM))
	k.goesOn()
	hostGoesDown(t, s)
	testwait.Until(t, 30*time.Second, "the shim exits", func() bool { return rundir.IsShimGone(k.dir) })
	if s := k.status(); s.Phase != vmspec.Stopped || s.Reason != "" {
		t.Errorf("the VM did not stop cleanly: %+v", s)
	}
	log, err := os.ReadFile(filepath.Join(k.dir, rundir.ShimLog))
	if err != nil || !strings.Contains(string(log), "signal=terminated") || !strings.Contains(string(log), `by="power button"`) {
		t.Errorf("shim.log, %v:\n%s", err, log)
	}
}

// orderlyScript records on the disk that it was asked to stop.
const orderlyScript = `
import signal, socket, sys, time
def end(*_):
    open("/srv/bye", "a").write("bye\n")
    sys.exit(0)
signal.signal(signal.SIGTERM, end)
s = socket.create_server(("0.0.0.0", 8080)) # makes it ready
while True:
    time.sleep(1)
`

// The app is asked to stop, and unsynced writes survive. This holds whether the host signals every
// process or calls StopAll first.
func TestGuestShutsDownGracefullyWithItsHost(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	r.vm.Guest.Entrypoint = []string{"python3", "-c", orderlyScript}
	for _, c := range []struct {
		name string
		end  func(t *testing.T, s vmspec.Status)
	}{
		{"signals alone", hostGoesDown},
		{"StopAll", func(t *testing.T, _ vmspec.Status) {
			stopped, err := StopAll(t.Context(), r.cfg.Dir, testLogger(t))
			if err != nil || len(stopped) != 1 || stopped[0] != "web-0" {
				t.Errorf("stopped %q: %v", stopped, err)
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := r.manage(t)
			m.sync(t, r.vm)
			s := m.await(t, r, "web-0", "ready", ready)
			run := func(script string) string {
				out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", script}})
				if code != 0 {
					t.Errorf("%s: code %d, output %q", script, code, out)
				}
				return out
			}
			run("rm -f /srv/bye; sync; echo order >/srv/orders")
			m.end(t) // formd ends first, or at the same moment
			c.end(t, s)
			dir := filepath.Join(r.cfg.Dir, "web-0")
			testwait.Until(t, 2*time.Minute, "the shim exits", func() bool { return rundir.IsShimGone(dir) })

			m = r.manage(t)
			m.sync(t, r.vm)
			m.await(t, r, "web-0", "ready", ready)
			if got := run("cat /srv/orders /srv/bye"); got != "order\nbye\n" {
				t.Errorf("after the reboot the files contain %q, want the writes from before and during the shutdown", got)
			}
		})
	}
	m := r.manage(t)
	m.sync(t)
	testwait.Until(t, time.Minute, "the VM is deleted", func() bool { return len(m.List()) == 0 })
}

// The folder of a VM that has ended stays unchanged.
func TestStopAllWithoutRunningVMs(t *testing.T) {
	dir := t.TempDir()
	if stopped, err := StopAll(t.Context(), filepath.Join(dir, "nothing"), testLogger(t)); err != nil || stopped != nil {
		t.Errorf("stopped %q: %v", stopped, err)
	}
	if err := errors.Join(os.Mkdir(filepath.Join(dir, "web-0"), 0o700),
		os.WriteFile(filepath.Join(dir, "web-0", rundir.DiskFile), []byte("data"), 0o600)); err != nil {
		t.Fatal(err)
	}
	stopped, err := StopAll(context.Background(), dir, testLogger(t))
	if data, readErr := os.ReadFile(filepath.Join(dir, "web-0", rundir.DiskFile)); err != nil || readErr != nil || stopped != nil || string(data) != "data" {
		t.Errorf("stopped %q: %v; disk %q: %v", stopped, err, data, readErr)
	}
}
