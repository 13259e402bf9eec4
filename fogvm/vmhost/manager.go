package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// Manager keeps this host's VMs in the state that Sync describes. Create it with New, then call
// Run. It is safe for concurrent use.
type Manager struct {
	cfg     Config
	log     *slog.Logger
	hyp     hypervisor
	disks   *disks.Store
	changed chan struct{}
	wake    chan struct{} // desired changed; buffered

	vmsChanged chan struct{} // wakes followLimits; buffered

	crowdCheck rate.Sometimes
	isCrowded  atomic.Bool

	keptLogs  vmlog.Archive
	deletions chan struct{} // wakes tidyLogs; buffered

	// copyMu is held while the folders of copies change, and while a worker claims its disks. Lock it
	// before mu and before a worker's mu.
	copyMu      sync.Mutex
	copiesEnded chan struct{} // wakes tidyCopies; buffered

	mu          sync.Mutex
	desired     map[string]vmspec.VM     // nil until the next Sync: VMs are left alone
	invalid     map[string]vmspec.Status // desired VMs that failed validation
	expected    []vmspec.VM              // see Expect
	draining    bool                     // Shutdown: stop everything, keep disks
	shortage    Shortage
	workers     map[string]*worker
	nextWorkers map[string]*worker          // of the VMs that run beside those of workers
	isDeleted   func(id, owner string) bool // see Discard; nil before its first call
}

// New checks the configuration, prepares Dir, and finds the VMs that an earlier
// Manager left running, which List shows at once.
func New(cfg Config) (*Manager, error) {
	if cfg.Logger == nil {
		return nil, errors.New("fogvm: Config.Logger is nil")
	}
	dir, err := filepath.Abs(cfg.Dir)
	if err != nil || cfg.Dir == "" {
		return nil, fmt.Errorf("fogvm: bad Dir %q", cfg.Dir)
	}
	cfg.Dir = dir
	if cfg.Backoff <= 0 {
		cfg.Backoff = time.Second
	}
	m := &Manager{cfg: cfg, log: cfg.Logger, changed: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		invalid: map[string]vmspec.Status{}, workers: map[string]*worker{}, nextWorkers: map[string]*worker{}}
	m.keptLogs.Dir, m.deletions = filepath.Join(dir, keptLogsDir), make(chan struct{}, 1)
	m.copiesEnded, m.vmsChanged = make(chan struct{}, 1), make(chan struct{}, 1)
	m.crowdCheck.Interval = 50 * time.Millisecond
	m.disks = disks.NewStore(disks.Options{Dir: dir, CheckpointEvery: cfg.CheckpointEvery, Host: diskHost{m}, Logger: cfg.Logger})
	switch cfg.Driver {
	case "", DriverQEMU:
		m.hyp, err = newQEMU(cfg)
	case DriverFake:
		m.hyp = cmp.Or(cfg.Fake, new(Fake))
	default:
		err = fmt.Errorf("fogvm: driver %q: want %s or %s", cfg.Driver, DriverQEMU, DriverFake)
	}
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("fogvm: %w", err)
	}
	return m, m.adoptRunDirs()
}

// scanAtOnce limits how many run directories are scanned concurrently. An unresponsive shim must
// not delay the others, but each scan needs descriptors.
const scanAtOnce = 16

func (m *Manager) adoptRunDirs() error {
	entries, err := os.ReadDir(m.cfg.Dir)
	if err != nil {
		return fmt.Errorf("fogvm: %w", err)
	}
	var loads errgroup.Group
	loads.SetLimit(scanAtOnce)
	for _, e := range entries {
		if !e.IsDir() || !disks.IDPattern.MatchString(e.Name()) {
			continue
		}
		id, isNext := strings.CutSuffix(e.Name(), disks.NextSuffix)
		m.workers[id] = newWorker(m, id)
		if isNext {
			m.nextWorkers[id] = newNextWorker(m, id)
		}
	}
	for _, w := range m.allWorkers() {
		loads.Go(func() error { w.loadStatus(); return nil })
	}
	if err := errors.Join(loads.Wait(), m.disks.RemovePartialCopies(), os.RemoveAll(filepath.Join(m.cfg.Dir, arrivalsDir))); err != nil {
		return err
	}
	inUse := map[string]bool{}
	for _, w := range m.allWorkers() {
		if w.unsure && w.have == nil {
			return nil // its initramfs is unknown, so the cache must stay
		}
		if w.have != nil && (w.unsure || w.inst != nil) {
			inUse[w.have.Initramfs] = true
		}
	}
	if err := launch.CleanCache(filepath.Join(m.cfg.Dir, rundir.CacheDir), inUse); err != nil {
		m.log.Warn("cannot clean the initramfs cache", "err", err)
	}
	return nil
}

// Run works until ctx ends, then returns nil. VMs keep running unless Shutdown was called first.
func (m *Manager) Run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return m.disks.Run(ctx) })
	group.Go(func() error { m.tidyLogs(ctx); return nil })
	group.Go(func() error { m.tidyCopies(ctx); return nil })
	group.Go(func() error { m.followLimits(ctx); return nil })
	group.Go(func() error { m.maintainTemplates(ctx); return nil })
	group.Go(func() error { m.watchMemory(ctx); return nil })
	for {
		m.mu.Lock()
		for _, w := range m.allWorkers() {
			if w.started {
				continue
			}
			w.started = true
			group.Go(func() error {
				defer close(w.done)
				if w.run(ctx) {
					m.retireWorker(w)
				}
				return nil
			})
		}
		m.mu.Unlock()
		if !wakeup.Wait(ctx, m.wake) {
			return group.Wait()
		}
	}
}

// allWorkers returns the workers of VMs and of next VMs. The caller holds m.mu.
func (m *Manager) allWorkers() []*worker {
	return slices.AppendSeq(slices.Collect(maps.Values(m.workers)), maps.Values(m.nextWorkers))
}

// addWorkers creates the workers that a desired VM lacks. The caller holds m.mu.
func (m *Manager) addWorkers(vm vmspec.VM) {
	if m.workers[vm.ID] == nil {
		m.workers[vm.ID] = newWorker(m, vm.ID)
	}
	if vm.Run && vm.Next != nil && m.nextWorkers[vm.ID] == nil {
		m.nextWorkers[vm.ID] = newNextWorker(m, vm.ID)
	}
}

// retireWorker removes the worker of a deleted VM, and replaces it if the VM is desired again.
func (m *Manager) retireWorker(w *worker) {
	m.mu.Lock()
	if m.workers[w.id] == w {
		delete(m.workers, w.id)
	}
	if m.nextWorkers[w.id] == w {
		delete(m.nextWorkers, w.id)
		if own := m.workers[w.id]; own != nil { // see leaveNode
			wakeup.Send(own.wake)
		}
	}
	if vm, again := m.desired[w.id]; again && !m.draining {
		m.addWorkers(vm)
	}
	m.mu.Unlock()
	wakeup.Send(m.wake)
	wakeup.Send(m.changed)
}

// Sync sets the complete list of desired VMs. Unlisted VMs are stopped, and their disks are set
// aside (see Aside and Discard). Sync returns at once; List and Changed report the progress.
//
// An invalid VM does not affect the others. If it exists already, it keeps its last valid
// definition; otherwise it is listed as Failed. Either way its Reason has the error. Sync returns
// an error if an ID is listed twice.
func (m *Manager) Sync(ctx context.Context, desired []vmspec.VM) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	want := make(map[string]vmspec.VM, len(desired))
	invalid := map[string]vmspec.Status{}
	for _, vm := range desired {
		if err := validateDesired(vm); err != nil {
			invalid[vm.ID] = vmspec.Status{ID: vm.ID, Incarnation: vm.Incarnation, Restart: vm.Restart, Phase: vmspec.Failed, Reason: err.Error()}
			continue
		}
		if _, twice := want[vm.ID]; twice {
			return fmt.Errorf("fogvm: VM %s is listed twice", vm.ID)
		}
		want[vm.ID] = vm
	}
	m.mu.Lock()
	for id := range invalid {
		before, known := m.desired[id]
		if _, valid := want[id]; known && !valid {
			want[id] = before
		}
	}
	heirs := map[string]bool{}
	for id := range m.nextWorkers {
		heirs[id] = m.heirLocked(id) != nil
	}
	invalidChanged := !maps.Equal(m.invalid, invalid)
	m.desired, m.invalid = want, invalid
	for _, vm := range want {
		m.addWorkers(vm)
	}
	newHeir := false
	for id := range m.nextWorkers {
		newHeir = newHeir || m.heirLocked(id) != nil && !heirs[id]
	}
	for _, w := range m.allWorkers() {
		wakeup.Send(w.wake)
	}
	m.mu.Unlock()
	wakeup.Send(m.wake)
	if invalidChanged || newHeir {
		wakeup.Send(m.changed)
	}
	return nil
}

// Hold forgets the desired VMs, so that none is started, stopped or deleted until the next Sync.
func (m *Manager) Hold() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.desired, m.invalid = nil, map[string]vmspec.Status{}
}

// validateDesired is Validate, except that a VM that is not to run needs only a valid ID.
func validateDesired(v vmspec.VM) error {
	if !v.Run && disks.IDPattern.MatchString(v.ID) {
		return nil
	}
	return v.Validate()
}

// desiredVM returns the desired state for a worker. known is false until there is a valid one.
func (m *Manager) desiredVM(id string) (vm vmspec.VM, listed, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vm, listed = m.desired[id]
	if m.draining {
		vm = vmspec.VM{ID: id}
		if w := m.workers[id]; w != nil {
			vm.Incarnation = w.currentStatus().Incarnation
		}
		return vm, true, true
	}
	_, faulty := m.invalid[id]
	return vm, listed, m.desired != nil && (listed || !faulty)
}

// List returns the status of every desired or still existing VM, sorted by ID.
func (m *Manager) List() []vmspec.Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]vmspec.Status, 0, len(m.workers))
	for id, w := range m.workers {
		s := w.currentStatus()
		s.Next = m.nextStatusLocked(id)
		if rejected, faulty := m.invalid[id]; faulty {
			if s.Reason != "" {
				s.Reason += "; "
			}
			s.Reason += "left as it was: " + rejected.Reason
			if s.Phase == vmspec.Stopped {
				s.Phase = vmspec.Failed
			}
		}
		out = append(out, s)
	}
	for id, s := range m.invalid {
		if m.workers[id] == nil {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b vmspec.Status) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Changed delivers a value after the result of List has changed. One value may stand for several
// changes. There is one channel, for one reader.
func (m *Manager) Changed() <-chan struct{} { return m.changed }

// Accel returns the accelerator ("kvm", "tcg" or "fake"), and a warning for the operator or "".
func (m *Manager) Accel() (name, warning string) { return m.hyp.accelerator() }

// Shutdown stops every VM gracefully and keeps the disks. It returns when all have stopped or ctx
// ends. Run must be running. Later calls of Sync start no VM.
func (m *Manager) Shutdown(ctx context.Context) error {
	m.mu.Lock()
	m.draining = true
	for _, w := range m.allWorkers() {
		wakeup.Send(w.wake)
	}
	m.mu.Unlock()
	for {
		m.mu.Lock()
		busy := lists.Count(m.allWorkers(), func(w *worker) bool { return w.currentVM() != nil || w.currentStatus().Phase != vmspec.Stopped })
		m.mu.Unlock()
		if busy == 0 {
			return nil
		}
		if !wakeup.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("stop VMs: %d still running: %w", busy, ctx.Err())
		}
	}
}

func (m *Manager) findWorker(id string) (*worker, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.workers[id]; w != nil {
		return w, nil
	}
	return nil, fmt.Errorf("%s: %w", id, ErrNotFound)
}

func (m *Manager) findRunning(id string) (runningVM, error) {
	w, err := m.findWorker(id)
	if err != nil {
		return nil, err
	}
	if inst := w.currentVM(); inst != nil {
		return inst, nil
	}
	return nil, fmt.Errorf("%s: %w", id, ErrNotRunning)
}

// openStream sends a request to the VM that serves a replica. The mesh reaches each of its VMs.
func (m *Manager) openStream(ctx context.Context, id string, req shimwire.Request) (net.Conn, error) {
	id, isNext := strings.CutSuffix(id, disks.NextSuffix)
	w, err := m.findWorker(id)
	if err != nil {
		return nil, err
	}
	to := w
	switch {
	case isNext:
		w.moving.RLock()
		to = m.nextWorker(id)
	case req.Op == shimwire.OpMesh, req.Op == shimwire.OpMeshNews:
		w.moving.RLock()
	default:
		if to, err = m.findServing(ctx, w); err != nil {
			return nil, err
		}
	}
	if to == w { // only a next VM's directory moves
		w.moving.RUnlock()
	} else {
		defer w.moving.RUnlock()
	}
	if to == nil {
		return nil, fmt.Errorf("%s: %w", NextID(id), ErrNotFound)
	}
	return to.openStream(ctx, req)
}

// Dial opens a TCP connection to a port of the guest, EXPOSEd or not. The
// connection supports CloseWrite. Dial limits its own wait, which is longer for a VM that sleeps.
func (m *Manager) Dial(ctx context.Context, id string, port int) (net.Conn, error) {
	return m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpDial, Port: port, Marks: true})
}

// Exec runs a command in the guest and relays its frames (guestwire.RunExec) over conn until either
// side ends. It then closes conn. An error means that the command did not start; conn is then still
// open and unused.
func (m *Manager) Exec(ctx context.Context, id string, req guestwire.ExecRequest, conn net.Conn) error {
	stream, err := m.OpenExec(ctx, id, req)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() {
		conn.Close()
		stream.Close()
	})
	defer stop()
	shimwire.RelayExec(conn, stream)
	return nil
}

// OpenExec starts a command in the guest and returns its stream of frames, for
// callers that answer their client between start and stream.
func (m *Manager) OpenExec(ctx context.Context, id string, req guestwire.ExecRequest) (net.Conn, error) {
	if err := req.Validate(); err != nil {
		return nil, err
	}
	return m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpExec, Exec: &req})
}

// RunUntil lets a started, leased VM run until the given time since boot (package boottime), and
// resumes the VM if it paused for lack of a lease. It never shortens a lease. The shim pauses the
// VM at that time, even if the Manager is gone.
func (m *Manager) RunUntil(ctx context.Context, id string, until time.Duration) error {
	inst, err := m.findRunning(id)
	if err != nil {
		return err
	}
	if err := inst.call(ctx, shimwire.Request{Op: shimwire.OpHold, Until: until}); err != nil {
		return fmt.Errorf("let %s run: %w", id, err)
	}
	return nil
}

// Pause ends the lease of a started, leased VM. The VM pauses at once, until RunUntil resumes it.
func (m *Manager) Pause(ctx context.Context, id string) error {
	inst, err := m.findRunning(id)
	if err != nil {
		return err
	}
	if err := inst.call(ctx, shimwire.Request{Op: shimwire.OpHold, Until: shimwire.EndLease}); err != nil {
		return fmt.Errorf("pause %s: %w", id, err)
	}
	return nil
}
