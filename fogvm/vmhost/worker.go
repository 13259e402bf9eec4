package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/wakeup"
)

// worker keeps one VM in its desired state. Only its run loop starts, stops and deletes the VM.
type worker struct {
	fence atomic.Pointer[fence.Fence] // of the running VM; nil: unknown
	sleep atomic.Pointer[sleep.Rule]  // likewise

	m    *Manager
	id   string // of the VM
	name string // of dir; see isNext
	dir  string
	wake chan struct{}
	jobs chan func(context.Context) // see runInLoop

	started   bool            // under Manager.mu
	dismissed context.Context // ends the run loop
	dismiss   func()
	done      chan struct{} // closed when the run loop has ended
	moving    sync.RWMutex  // locked while the directory of the next VM becomes dir

	// Only the run loop touches these.
	have      *vmspec.Spec        // the definition that dir was last prepared for; nil: none
	owner     string              // the last known VM.OwnerKey
	unsure    bool                // have and inst may be out of date; see inspectRunDir
	keys      *[]string           // the SSH keys in the running guest; nil: unknown
	secrets   *[]guestwire.Secret // the secrets in the running guest; nil: unknown
	noted     *[]string           // the names of secrets in the note of the volumes; nil: unknown
	failures  int                 // consecutive failures
	retryAt   time.Time           // back-off
	drainTime time.Duration       // for the next beginStop
	loan      loan
	saved     savedParts // by the last checkpointBeforeRelease, since the definition was set
	label     []byte     // the last that the running VM's log got; nil: unknown

	hasOutdatedShim bool   // see mustReplaceShim
	restoredFor     string // the pack whose data a restore has put in place since the last start

	mu           sync.Mutex
	inst         runningVM     // nil: not running
	conns        *openConns    // of inst
	incarnation  string        // of have
	restart      uint64        // of have
	status       vmspec.Status // except Size, HasData, Written, HasVolumes, KeptVolumeBytes, Restored, Pack and Settings
	size         vmspec.Size   // of have
	pack         string        // of have
	settings     uint64        // of have
	hasData      bool
	written      codes.Written // see worker_written.go
	isEphemeral  bool          // of have
	hasVolumes   bool
	volumeBytes  uint64
	restored     string
	identity     identity
	confidential *vmspec.VM // of have; nil unless that is confidential
	cause        string     // the last failure; "" once the VM has run again
	hasLog       bool       // false if have says that the VM uses the files of its disks directly
	mayRun       bool       // a VM may run although inst is nil
	usesDisks    bool       // see claimDisks
	disksMoved   bool       // the service for copies has changed dir
	deposed      bool       // KillVM has ended inst
	starved      string     // why the host ends inst for lack of memory; "": it does not
	frozen       runningVM  // see worker_move.go; nil: none
	expects      bool       // the memory of a VM is arriving
}

// Reasons for setting a disk aside.
const (
	leftNode         = "its replica left this node" // Sync no longer lists its VM
	replacedByUpdate = "an update replaced it"
	releaseGivenUp   = "its release was given up" // Sync no longer lists it as a next VM
)

// A run of steadyRun or longer resets the back-off.
const steadyRun = time.Minute

func newWorker(m *Manager, id string) *worker {
	w := &worker{m: m, id: id, name: id, dir: filepath.Join(m.cfg.Dir, id), wake: make(chan struct{}, 1), unsure: true, jobs: make(chan func(context.Context)),
		done: make(chan struct{}), status: vmspec.Status{ID: id, Phase: vmspec.Launching}}
	w.dismissed, w.dismiss = context.WithCancel(context.Background())
	return w
}

// loadTimeout limits how long a VM delays a Manager's start. reconcileStep adopts a slower VM.
const loadTimeout = 5 * time.Second

// loadStatus sets the initial status from the run directory that an earlier Manager left.
func (w *worker) loadStatus() {
	ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
	defer cancel()
	err := w.inspectRunDir(ctx)
	w.status = vmspec.Status{ID: w.id, Phase: vmspec.Stopped}
	if w.have != nil {
		w.status.Incarnation, w.status.Restart = w.have.VM.Incarnation, w.have.VM.Restart
	}
	if err != nil {
		w.m.log.Error("cannot inspect the run directory", "instance", w.id, "err", err)
		w.status.Phase, w.status.Reason = vmspec.Launching, err.Error()
	}
	if w.inst == nil {
		if last := w.m.lastStatus(w.id, w.dir); last.Why.Code == codes.SwitchedOff {
			w.status.SetReason(last.Why.Code, last.Reason)
		}
		return
	}
	w.status.Phase = vmspec.Launching
	if s, ok := <-w.inst.watch(ctx); ok {
		w.status, w.written = s, s.Written
	}
	w.m.log.Info("adopted a running VM", "instance", w.id, "pid", w.status.PID)
}

// inspectRunDir reads the definition and adopts the running VM, if any. Until it succeeds, the
// worker must assume that the VM is healthy and that its disk has data.
func (w *worker) inspectRunDir(ctx context.Context) error {
	if !w.unsure {
		return nil
	}
	spec := new(vmspec.Spec)
	readErr := durable.ReadJSON(filepath.Join(w.dir, rundir.SpecFile), spec)
	switch {
	case readErr == nil:
		w.setDefinition(spec)
	case errors.Is(readErr, fs.ErrNotExist):
		w.setDefinition(nil)
		readErr = nil
	}
	err := errors.Join(readErr, w.adoptVM(ctx))
	if w.unsure = err != nil; w.currentVM() == nil {
		w.recallWritten()
	}
	return err
}

func (w *worker) adoptVM(ctx context.Context) error {
	if w.currentVM() != nil {
		return nil
	}
	inst, err := w.m.hyp.adopt(ctx, w.dir)
	if err == nil {
		err = w.adoptRunningOrFrozen(ctx, inst)
	}
	if errors.Is(err, ErrNotRunning) && inst == nil {
		err = nil
	}
	w.setMayRun(err != nil)
	if err != nil {
		return fmt.Errorf("look for a running VM: %w", err)
	}
	return nil
}

func (w *worker) setMayRun(may bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mayRun = may
}

func (w *worker) currentVM() runningVM {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.inst
}

func (w *worker) currentStatus() vmspec.Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.status
	s.Size, s.HasData, s.HasVolumes, s.Pack, s.Settings = w.size, w.hasData, w.hasVolumes, w.pack, w.settings
	s.Written = w.writtenLocked()
	s.IsWrittenAssumed = s.Written == codes.WrittenData && w.written == ""
	s.KeptVolumeBytes, s.Restored, s.OwnerKey, s.Hostname = w.volumeBytes, w.restored, w.identity.owner, w.identity.hostname
	if s.Phase == vmspec.Launching && s.Reason == "" && w.cause != "" {
		s.SetReason(codes.VMRestarting, guestwire.ClipReason("it starts again after a failure: "+w.cause))
	}
	s.Why = s.Why.Or(s.Reason)
	return s
}

// identity is from a VM's last definition.
type identity struct{ owner, hostname string }

func sizeOf(vm vmspec.VM) vmspec.Size {
	return vmspec.Size{VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, BorrowedBytes: vm.BorrowedBytes, DiskBytes: vm.DiskBytes, VolumeBytes: vm.VolumeBytes}
}

// setDefinition records the definition that dir is prepared for; nil: none.
func (w *worker) setDefinition(spec *vmspec.Spec) {
	w.have, w.saved = spec, savedParts{}
	var size vmspec.Size
	var restart, settings uint64
	pack, incarnation := "", ""
	if spec != nil {
		incarnation, restart, settings = spec.VM.Incarnation, spec.VM.Restart, spec.VM.Settings
		size, pack, w.owner = sizeOf(spec.VM), spec.VM.Pack, cmp.Or(spec.VM.OwnerKey, w.owner)
	}
	data := spec != nil && diskHasData(w.dir)
	kept, restored := disks.HasData(disks.VolumeDir(w.dir)), w.m.disks.Restored(w.id)
	volumeBytes := w.m.disks.VolumeBytes(w.id)
	w.mu.Lock()
	w.volumeBytes = max(volumeBytes, size.VolumeBytes)
	differs := w.size != size || w.hasData != data || w.hasVolumes != kept || w.pack != pack || w.restored != restored
	w.restored, w.incarnation, w.restart, w.hasLog = restored, incarnation, restart, spec == nil || spec.Rule != nil
	w.size, w.hasData, w.hasVolumes, w.pack, w.settings = size, data, kept, pack, settings
	w.isEphemeral = spec != nil && (spec.VM.Guest.IsEphemeral() || spec.VM.Guest.IsLocked())
	if spec == nil {
		w.written = ""
	}
	w.confidential = nil
	if spec != nil {
		w.identity = (identity{w.owner, spec.VM.Guest.Hostname})
		if spec.VM.Confidential != nil {
			w.confidential = new(spec.VM)
		}
	}
	w.mu.Unlock()
	if differs {
		wakeup.Send(w.m.changed)
	}
}

func (w *worker) updateStatus(change func(*vmspec.Status)) {
	w.mu.Lock()
	before := w.status
	change(&w.status)
	differs := w.status != before
	w.mu.Unlock()
	if differs {
		wakeup.Send(w.m.changed)
	}
}

// resetStatus shows want in a phase without a VM. Only the count of launches stays.
func (w *worker) resetStatus(want vmspec.VM, phase vmspec.Phase, code codes.Code, reason string) {
	w.updateStatus(func(st *vmspec.Status) {
		*st = vmspec.Status{ID: w.id, Phase: phase, Incarnation: want.Incarnation, Restart: want.Restart, Launches: st.Launches}
		st.SetReason(code, reason)
	})
}

func (w *worker) setCurrentVM(inst runningVM) {
	w.keys, w.secrets, w.label, w.hasOutdatedShim = nil, nil, nil, false
	w.fence.Store(nil)
	w.sleep.Store(nil)
	if inst != nil {
		w.loan = loan{open: true} // further work needs a new one
	}
	w.mu.Lock()
	w.inst, w.conns, w.deposed, w.starved = inst, newOpenConns(), false, ""
	w.mu.Unlock()
	wakeup.Send(w.m.vmsChanged)
}

// run works until ctx ends or the worker is dismissed (false), or until the VM is deleted (true).
func (w *worker) run(ctx context.Context) (deleted bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.dismissed, cancel)()
	var watch statusWatch
	defer func() { watch.stop() }()
	for {
		gone, retry, err := w.reconcileStep(ctx)
		if ctx.Err() != nil {
			return false
		}
		if gone {
			return true
		}
		if err != nil {
			w.m.log.Warn("VM", "instance", w.id, "err", err)
		}
		// Ignore further events from a VM that this worker has stopped.
		watch.switchTo(ctx, w.currentVM())
		var timer <-chan time.Time
		if retry > 0 {
			timer = time.After(retry)
		}
		select {
		case <-ctx.Done():
			return false
		case <-w.wake:
		case <-timer:
		case job := <-w.jobs:
			job(ctx)
			watch.stop() // its events may be from before the job
		case s, ok := <-watch.events:
			if ok {
				w.applyStatus(s)
				continue
			}
			watch.stop()
			w.onWatchEnded(ctx)
		}
	}
}

// notePack adds the pack to a stored definition that lacks it.
func (w *worker) notePack(pack string) error {
	if pack == "" || w.have.VM.Pack != "" {
		return nil
	}
	return w.updateDefinition(func(s *vmspec.Spec) { s.VM.Pack = pack })
}

func (w *worker) updateDefinition(change func(*vmspec.Spec)) error {
	file, spec := filepath.Join(w.dir, rundir.SpecFile), new(vmspec.Spec)
	err := durable.ReadJSON(file, spec)
	if err == nil {
		change(spec)
		err = durable.SaveJSON(file, spec)
	}
	if err != nil {
		return fmt.Errorf("save the VM's definition: %w", err)
	}
	w.setDefinition(spec)
	return nil
}
