package vmhost

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmtest"
	"github.com/formthefog/formation/fogvm/vmhost/vmproc"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// shimVerb makes this test binary the shim of the VMs it starts.
const shimVerb = "fogvm-test-shim"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == shimVerb {
		if err := vmproc.Run(context.Background(), os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 4 && os.Args[1] == badShimVerb {
		if err := runBadShim(os.Args[2], os.Args[3]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 3 && os.Args[1] == sweeperVerb {
		if err := runSweeper(os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 3 && os.Args[1] == renewerVerb {
		fmt.Fprintln(os.Stderr, runRenewer(os.Args[2]))
		os.Exit(1)
	}
	var err error
	if binDir, err = os.MkdirTemp("", "form-guest-*"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(binDir)
	m.Run()
}

func testLogger(t testing.TB) *slog.Logger {
	if testing.Verbose() {
		return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.NewTextHandler(io.Discard, nil))
}

// rig is one driver under test: the same suite runs on all of them.
type rig struct {
	cfg Config
	vm  vmspec.VM // a VM that becomes ready, listening on port 8080
	// patience limits a boot.
	patience time.Duration
	real     bool
	quick    bool // see quickRig
}

func fakeRig(t testing.TB) rig {
	return rig{
		cfg: Config{Dir: t.TempDir(), Driver: DriverFake, Fake: &Fake{}, Backoff: 20 * time.Millisecond, Logger: testLogger(t)},
		vm: vmspec.VM{ID: "web-0", Incarnation: "1", Run: true, Kernel: "k", Initrd: "i", Lowers: []string{"l"},
			VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 1 << 30},
		patience: 5 * time.Second,
	}
}

// binDir holds the programs that the tests build.
var binDir string

var guestBinary = sync.OnceValues(func() (string, error) { return vmtest.BuildAgent(binDir) })

// qemuRig skips the test where there are no real VMs.
func qemuRig(t testing.TB) rig {
	vm := vmtest.NewVM(t)
	binary, err := guestBinary()
	if err != nil {
		t.Fatal(err)
	}
	// A deep folder: longer than a unix socket's path may be.
	dir := filepath.Join(t.TempDir(), "a-data-directory-with-a-long-name", "and-another-one-below-it-so-that-sun-path-is-exceeded", "vms")
	t.Cleanup(func() { killVMs(t, dir) })
	return rig{
		cfg: Config{Dir: dir, Driver: DriverQEMU, ShimCommand: []string{os.Args[0], shimVerb}, GuestBinary: binary, Templates: "off",
			Backoff: 100 * time.Millisecond, Logger: testLogger(t)},
		vm:       vm,
		patience: 6 * time.Minute, real: true, // on a busy host, a guest may need its third boot
	}
}

// managed runs a Manager for the test's time.
type managed struct {
	*Manager
	stop context.CancelFunc
	done chan error
	// The clock and the free space of its disks, which a test may replace while the Manager runs.
	now, free atomic.Value
}

func (r rig) manage(t testing.TB) *managed {
	t.Helper()
	m, err := New(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	if r.quick {
		lendTemplate(t, m, r.vm)
	}
	return runManager(t, m)
}

func runManager(t testing.TB, m *Manager) *managed {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	x := &managed{Manager: m, stop: cancel, done: make(chan error, 1)}
	x.now.Store(m.disks.Now)
	x.free.Store(m.disks.Free)
	m.disks.Now = func() time.Time { return x.now.Load().(func() time.Time)() }
	m.disks.Free = func() (uint64, error) { return x.free.Load().(func() (uint64, error))() }
	go func() { x.done <- m.Run(ctx) }()
	t.Cleanup(func() { x.end(t) })
	return x
}

// end stops the Manager as a crash or upgrade of formd would: VMs keep running.
func (x *managed) end(t testing.TB) {
	x.stop()
	if x.done == nil {
		return
	}
	if err := <-x.done; err != nil {
		t.Errorf("Run: %v", err)
	}
	x.done = nil
}

func (x *managed) sync(t testing.TB, vms ...vmspec.VM) {
	t.Helper()
	if err := x.Sync(context.Background(), vms); err != nil {
		t.Fatal(err)
	}
}

func (x *managed) status(id string) (vmspec.Status, bool) {
	for _, s := range x.List() {
		if s.ID == id {
			return s, true
		}
	}
	return vmspec.Status{}, false
}

func (x *managed) await(t testing.TB, r rig, id, what string, cond func(vmspec.Status) bool) (s vmspec.Status) {
	t.Helper()
	done := false
	defer func() {
		if !done {
			console, _ := os.ReadFile(filepath.Join(r.cfg.Dir, id, rundir.ConsoleLog))
			shim, _ := os.ReadFile(filepath.Join(r.cfg.Dir, id, rundir.ShimLog))
			t.Logf("%+v\nconsole:\n%s\nshim:\n%s", s, console, shim)
		}
	}()
	testwait.Until(t, r.patience, id+" is "+what, func() bool {
		s, done = x.status(id)
		done = done && cond(s)
		return done
	})
	return s
}

func ready(s vmspec.Status) bool { return s.Phase == vmspec.Running && s.Ready }

// must ends the test if a step of its set-up has failed.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
