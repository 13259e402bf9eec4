package fogvm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/durable"
	"github.com/formthefog/formation/fogvm/internal/sleep"
	"github.com/formthefog/formation/fogvm/internal/vmspec"
	"github.com/formthefog/formation/internal/protocol/fence"
	"github.com/formthefog/formation/internal/protocol/guestwire"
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

	olderShim outsideMeter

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

	restoredFor string // the pack whose data a restore has put in place since the last start

	mu           sync.Mutex
	inst         runningVM  // nil: not running
	conns        *openConns // of inst
	incarnation  string     // of have
	restart      uint64     // of have
	status       Status     // except Size, HasData, Written, HasVolumes, KeptVolumeBytes, Restored, Pack and Settings
	size         Size       // of have
	pack         string     // of have
	settings     uint64     // of have
	hasData      bool
	written      codes.Written // see worker_written.go
	isEphemeral  bool          // of have
	hasVolumes   bool
	volumeBytes  uint64
	restored     string
	identity     identity
	confidential *VM       // of have; nil unless that is confidential
	cause        string    // the last failure; "" once the VM has run again
	hasLog       bool      // false if have says that the VM uses the files of its disks directly
	mayRun       bool      // a VM may run although inst is nil
	usesDisks    bool      // see claimDisks
	disksMoved   bool      // the service for copies has changed dir
	deposed      bool      // KillVM has ended inst
	starved      string    // why the host ends inst for lack of memory; "": it does not
	frozen       runningVM // see worker_move.go; nil: none
	expects      bool      // the memory of a VM is arriving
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
		done: make(chan struct{}), status: Status{ID: id, Phase: Launching}}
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
	w.status = Status{ID: w.id, Phase: Stopped}
	if w.have != nil {
		w.status.Incarnation, w.status.Restart = w.have.VM.Incarnation, w.have.VM.Restart
	}
	if err != nil {
		w.m.log.Error("cannot inspect the run directory", "instance", w.id, "err", err)
		w.status.Phase, w.status.Reason = Launching, err.Error()
	}
	if w.inst == nil {
		if last := w.m.lastStatus(w.id, w.dir); last.Why.Code == codes.SwitchedOff {
			w.status.setReason(last.Why.Code, last.Reason)
		}
		return
	}
	w.status.Phase = Launching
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
	readErr := durable.ReadJSON(filepath.Join(w.dir, specFile), spec)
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
	if w.setMayRun(err != nil); err != nil {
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

func (w *worker) currentStatus() Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.status
	s.Size, s.HasData, s.HasVolumes, s.Pack, s.Settings = w.size, w.hasData, w.hasVolumes, w.pack, w.settings
	s.Written = w.writtenLocked()
	s.KeptVolumeBytes, s.Restored, s.OwnerKey, s.Hostname = w.volumeBytes, w.restored, w.identity.owner, w.identity.hostname
	if s.Phase == Launching && s.Reason == "" && w.cause != "" {
		s.setReason(codes.VMRestarting, guestwire.ClipReason("it starts again after a failure: "+w.cause))
	}
	s.Why = s.Why.Or(s.Reason)
	return s
}

// identity is from a VM's last definition.
type identity struct{ owner, hostname string }

func sizeOf(vm VM) Size {
	return Size{VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes, BorrowedBytes: vm.BorrowedBytes, DiskBytes: vm.DiskBytes, VolumeBytes: vm.VolumeBytes}
}

// setDefinition records the definition that dir is prepared for; nil: none.
func (w *worker) setDefinition(spec *vmspec.Spec) {
	w.have, w.saved = spec, savedParts{}
	var size Size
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
	if w.isEphemeral = spec != nil && (spec.VM.Guest.IsEphemeral() || spec.VM.Guest.IsLocked()); spec == nil {
		w.written = ""
	}
	if w.confidential = nil; spec != nil {
		if w.identity = (identity{w.owner, spec.VM.Guest.Hostname}); spec.VM.Confidential != nil {
			w.confidential = new(spec.VM)
		}
	}
	w.mu.Unlock()
	if differs {
		wakeup.Send(w.m.changed)
	}
}

func (w *worker) updateStatus(change func(*Status)) {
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
func (w *worker) resetStatus(want VM, phase Phase, code codes.Code, reason string) {
	w.updateStatus(func(st *Status) {
		*st = Status{ID: w.id, Phase: phase, Incarnation: want.Incarnation, Restart: want.Restart, Launches: st.Launches}
		st.setReason(code, reason)
	})
}

func (w *worker) setCurrentVM(inst runningVM) {
	w.keys, w.secrets, w.label = nil, nil, nil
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

// notePack adds the pack to a definition that an older version wrote without it.
func (w *worker) notePack(pack string) error {
	if pack == "" || w.have.VM.Pack != "" {
		return nil
	}
	return w.updateDefinition(func(s *vmspec.Spec) { s.VM.Pack = pack })
}

func (w *worker) updateDefinition(change func(*vmspec.Spec)) error {
	file, spec := filepath.Join(w.dir, specFile), new(vmspec.Spec)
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

// reconcileStep takes one step towards the desired state. retry > 0 is the deadline for the next.
func (w *worker) reconcileStep(ctx context.Context) (gone bool, retry time.Duration, err error) {
	defer w.returnDisks(ctx)
	for {
		w.noticeMovedDisks()
		gone, retry, err = w.stepWithDisks(ctx)
		if refusal, ok := errors.AsType[diskRefusal](err); ok {
			return false, w.showRefusal(refusal), refusal.unexpected()
		}
		if !errors.Is(err, errDisksMoved) {
			return gone, retry, err
		}
	}
}

// stepWithDisks calls borrowDisks before it changes or starts the disks, and returns its errors.
func (w *worker) stepWithDisks(ctx context.Context) (gone bool, retry time.Duration, err error) {
	want, listed, known := w.m.desiredVM(w.id)
	if w.isNext() {
		want, listed, known = w.m.desiredNext(w)
	}
	if w.drainTime = 0; !known {
		return false, 0, nil
	}
	if !listed && w.isNext() {
		err := w.clearRunDir(ctx, releaseGivenUp)
		return err == nil, w.m.cfg.Backoff, err
	}
	if !listed {
		if w.have != nil && !w.have.VM.Fenced && !w.m.isDiscarded(w.id, w.owner) { // other replicas take its place
			w.drainTime = drainWithHeir
		}
		hasLeft, err := w.leaveNode(ctx)
		return hasLeft, w.m.cfg.Backoff, err
	}
	if wait := time.Until(w.retryAt); want.Run && w.unsure && wait > 0 {
		return false, wait, nil
	}
	if err := w.inspectRunDir(ctx); err != nil {
		if w.currentVM() != nil {
			return false, w.backOff(), err // a running VM reports its own status
		}
		if _, isDamaged := errors.AsType[*json.SyntaxError](err); isDamaged && !w.showDamage(want) {
			return false, 0, nil
		}
		return false, w.recordFailure(codes.Of(err), err.Error()), err
	}
	w.owner = cmp.Or(want.OwnerKey, w.owner)
	if err := w.followMove(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	rulesErr := w.syncRules(ctx, want) // before any wait; but a silent shim must not prevent its own end
	if err := w.followCopies(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	if waits, err := w.restoreVolumes(ctx, want); isAboutLoan(err) {
		return false, 0, err
	} else if err != nil && w.currentVM() == nil {
		return false, w.recordFailure(codes.Other, err.Error()), err
	} else if err != nil {
		return false, w.backOff(), err
	} else if waits {
		return false, 0, nil
	}
	if off, err := w.staysOff(want); err != nil {
		return false, w.recordFailure(codes.Other, err.Error()), err
	} else if off {
		return false, 0, nil
	}
	if !want.Run {
		if err := w.stopVM(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.resetStatus(want, Stopped, "", "")
		w.resetBackoff()
		return false, 0, nil
	}
	if heir := w.m.heirOf(w.id); heir != nil && !w.isNext() {
		if err := w.inherit(ctx, heir, want); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		return w.stepWithDisks(ctx)
	}
	w.drainTime = drainAlone
	if w.have != nil && w.have.VM.Incarnation != want.Incarnation {
		if err := w.makeWayForRelease(ctx, want); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.resetBackoff()
	}
	if w.currentVM() != nil && w.have != nil {
		if !w.growOnline(ctx, want) {
			return false, w.m.cfg.Backoff, nil
		}
		restores, err := w.isCheckpointDue(want)
		if err != nil {
			return false, w.m.cfg.Backoff, err
		}
		if w.have.VM.Restart == want.Restart && !w.hasOutdatedLaunch(want) && !restores {
			if err := errors.Join(rulesErr, w.notePack(want.Pack), w.syncSSHKeys(ctx, want.Guest.SSHKeys), w.syncSecrets(ctx, want), w.syncLabel(ctx)); err != nil {
				return false, w.m.cfg.Backoff, err
			}
			return false, 0, nil
		}
		if w.changesFiles(want) {
			w.checkpointBeforeRelease(ctx, want)
		}
		if err := w.stopVM(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.resetBackoff()
	}
	if wait := time.Until(w.retryAt); wait > 0 {
		return false, wait, nil
	}
	if err := w.borrowDisks(ctx, want); err != nil {
		return false, 0, err
	}
	if w.changesFiles(want) {
		w.checkpointBeforeRelease(ctx, want)
	}
	if err := w.startVM(ctx, want); err != nil {
		delay := w.recordFailure(codes.Of(err), err.Error())
		w.m.emitEvent(Event{ID: w.id, Kind: NotStarted, Reason: err.Error(), Retry: delay})
		return false, delay, err
	}
	if err := w.syncSecrets(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	return false, 0, nil
}

// showDamage makes the status speak for want, because a damaged definition names no release, and nobody would see its
// failure. It reports the disks' data too, which keeps the replica on this node. hasFailed is false if the VM is off as wanted.
func (w *worker) showDamage(want VM) (hasFailed bool) {
	data, volumes := diskHasData(w.dir), disks.HasData(disks.VolumeDir(w.dir))
	w.mu.Lock()
	w.hasData, w.hasVolumes, hasFailed = data, volumes, want.Run || w.mayRun
	w.mu.Unlock()
	if hasFailed {
		w.updateStatus(func(st *Status) { st.Incarnation, st.Restart = want.Incarnation, want.Restart })
	} else {
		w.resetStatus(want, Stopped, "", "")
	}
	return hasFailed
}

// makeWayForRelease stops the VM, and sets its disk aside.
func (w *worker) makeWayForRelease(ctx context.Context, want VM) error {
	if w.currentVM() == nil { // a refusal must not repeat the checkpoint
		// Each loan ends the streams to the standbys, so the check comes first. A loan that moves disks repeats the step.
		if err := w.m.disks.CheckDiskIsHere(w.id, want.Incarnation); err != nil {
			w.resetStatus(want, Failed, codes.LacksDisk, err.Error())
			return err
		}
		if err := w.borrowDisks(ctx, want); err != nil {
			return err
		}
	}
	if w.have.VM.Pack != want.Pack {
		w.checkpointBeforeRelease(ctx, want)
	}
	if err := w.stopAndBorrow(ctx, want); err != nil {
		return err
	}
	return w.clearRunDir(ctx, replacedByUpdate)
}

// startVM launches the VM, after inspectRunDir has found that it is not running.
func (w *worker) startVM(ctx context.Context, want VM) error {
	w.updateStatus(func(st *Status) {
		accel, _ := w.m.hyp.accelerator()
		*st = Status{ID: w.id, Phase: Launching, Incarnation: want.Incarnation, Restart: want.Restart,
			Accel: accel, Launches: st.Launches + 1, StartedAt: time.Now()}
	})
	if err := w.restoreCheckpoint(ctx, want); err != nil {
		return fmt.Errorf("start VM: %w", err)
	}
	if w.have == nil {
		if err := w.findDisk(ctx, want); err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
	}
	if err := errors.Join(os.MkdirAll(w.dir, 0o700), w.m.disks.ForgetDisksElsewhere(w.id)); err != nil {
		return fmt.Errorf("start VM: %w", err)
	}
	if diskHasData(w.dir) {
		if err := disks.MarkData(w.dir); err != nil { // the start overwrites the evidence
			return fmt.Errorf("start VM: %w", err)
		}
	}
	durable.CrashPoint("about to start")
	// A disk grows, and never shrinks.
	if info, err := os.Stat(filepath.Join(w.dir, diskFile)); err == nil {
		want.DiskBytes = max(want.DiskBytes, uint64(info.Size()))
	}
	if want.VolumeBytes > 0 {
		size, err := w.m.disks.PrepareVolumes(ctx, startOf(want, w.owner))
		if err == nil && w.loan.rule != nil {
			err = w.m.disks.CheckVolumesExist(w.id)
		}
		if err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
		want.VolumeBytes = max(want.VolumeBytes, size)
	} else if !w.isNext() { // a restore replaces the disk in the replica's own directory
		if err := w.m.disks.PrepareDisk(ctx, startOf(want, w.owner)); err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
	}
	w.recallWritten() // a restore may have replaced the disk
	system, volumes := filepath.Join(w.dir, diskFile), filepath.Join(disks.VolumeDir(w.dir), diskFile)
	if w.loan.rule == nil { // the log of copies checks its disks itself
		if err := cmp.Or(disks.CheckSize(system), disks.CheckSize(volumes)); err != nil {
			return err
		}
	}
	inst, err := w.m.hyp.start(ctx, w.dir, want, w.loan.rule)
	if err != nil {
		w.unsure = true // the start may have partly succeeded
		w.setMayRun(true)
		return fmt.Errorf("start VM: %w", err)
	}
	if err := errors.Join(disks.RecordSize(system), disks.RecordSize(volumes)); err != nil {
		w.m.log.Warn("a later start cannot tell whether a disk was cut", "instance", w.id, "err", err)
	}
	w.setDefinition(&vmspec.Spec{VM: want, Rule: w.loan.rule})
	w.setCurrentVM(inst)
	w.keys, w.restoredFor = &want.Guest.SSHKeys, ""
	w.fence.Store(&want.Fence)
	w.sleep.Store(&want.Sleep)
	w.m.emitEvent(Event{ID: w.id, Kind: Started})
	w.m.log.Info("VM started", "instance", w.id, "vcpu", want.VCPU, "memory", want.MemoryBytes, "disk", want.DiskBytes)
	return nil
}

func startOf(vm VM, owner string) disks.Start {
	return disks.Start{ID: vm.ID, Owner: owner, Hostname: vm.Guest.Hostname, Pack: vm.Pack, Incarnation: vm.Incarnation, StartID: disks.StartID(vm.Incarnation, vm.Restart)}
}

// findDisk clears a run directory without a definition, and restores any set-aside disk.
func (w *worker) findDisk(ctx context.Context, want VM) error {
	if err := w.clearRunDir(ctx, "its definition was lost"); err != nil {
		return err
	}
	found, since, err := w.m.disks.BringBack(w.name, want.Incarnation)
	back := new(vmspec.Spec)
	if found {
		err = durable.ReadJSON(filepath.Join(w.dir, specFile), back)
	}
	if err != nil || !found {
		w.unsure = err != nil // the disk may be back
		return err
	}
	w.setDefinition(back)
	w.recallWritten()
	if !since.IsZero() {
		w.m.emitEvent(Event{ID: w.id, Kind: DiskRestored, Reason: since.UTC().Format(time.RFC3339)})
	}
	return nil
}

func (w *worker) stopVM(ctx context.Context) error {
	inst := w.currentVM()
	if inst == nil {
		return w.lockAndDropFrozenVM()
	}
	w.beginStop(ctx)
	if err := inst.stop(ctx, false); err != nil {
		return fmt.Errorf("stop VM: %w", err)
	}
	w.setCurrentVM(nil)
	w.recallWritten()
	w.m.emitIfKilled(w.id, w.dir)
	w.m.emitEvent(Event{ID: w.id, Kind: Ended, Cause: CauseAsked})
	w.m.log.Info("VM stopped", "instance", w.id)
	return nil
}

// findAndStopVM also stops a VM that the worker does not know of yet.
func (w *worker) findAndStopVM(ctx context.Context) error {
	if w.unsure {
		if err := w.adoptVM(ctx); err != nil {
			return fmt.Errorf("delete VM: %w", err)
		}
	}
	return w.stopVM(ctx)
}

// clearRunDir stops the VM and removes its run directory, even without a definition. It keeps a disk that may be needed.
func (w *worker) clearRunDir(ctx context.Context, why string) (err error) {
	if err := w.findAndStopVM(ctx); err != nil {
		return err
	}
	durable.CrashPoint("stopped")
	w.m.keepLogs(w.id, w.dir)
	incarnation := ""
	if w.have != nil {
		incarnation = w.have.VM.Incarnation
	}
	isBlank := w.currentStatus().Written == codes.WrittenNothing
	isDeleted, isShared := w.m.isDiscarded(w.id, w.owner), w.yieldsName(incarnation)
	if w.m.isUndone(w.id, incarnation) {
		why = WhyUndone
	}
	switch {
	case isDeleted && !isBlank && !w.isNext() && diskHasData(w.dir):
		if err = w.m.disks.KeepDiskOfDeleted(w.id, w.owner); err == nil {
			err = w.m.disks.RemoveDir(w.dir)
		}
	case isDeleted, !diskHasData(w.dir), isShared && isBlank:
		err = w.m.disks.RemoveDir(w.dir)
	case isShared:
		err = w.m.disks.SetAsideUnderNewName(w.name, w.owner, why)
	default:
		err = w.m.disks.SetAside(w.name, incarnation, w.owner, why)
	}
	if err != nil {
		return fmt.Errorf("delete VM: %w", err)
	}
	w.setDefinition(nil)
	w.unsure = false
	return nil
}
