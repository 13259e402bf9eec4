package shim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/pressure"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// A sleep is a live move into a file. QEMU ends; the shim keeps the disks, so nobody else can change them (decision 52).

// savedGuest is a guest that sleeps.
type savedGuest struct {
	image   sleep.Image
	machine vmspec.Machine
	guest   guestHandover
	bitmaps savedBitmaps // under shim.mu
}

// savedBitmaps has the fields of a qemuProcess that describe its bitmaps, which are in the image.
type savedBitmaps struct {
	marks   map[string]string
	isClean map[string]bool // by serial: nothing has changed since the mark
	repairs logged.Repairs
}

const (
	idlePoll = 250 * time.Millisecond
	// meshQuiet lets WireGuard send the keepalive that it owes after ten seconds. Its peer would otherwise start a
	// handshake, and so wake the guest.
	meshQuiet  = 12 * time.Second
	sleepRetry = 30 * time.Second
)

func (s *shim) setSleep(r sleep.Rule) error {
	if s.spec.Bridge != nil && r.IsOn() {
		return errors.New("nothing on the bridge could wake it")
	}
	s.gate.SetRule(r)
	return nil
}

// sleepWhenIdle returns when the guest sleeps, or ctx ends.
func (s *shim) sleepWhenIdle(ctx context.Context, m *qemuProcess) {
	var load loadWatch
	for s.gate.AwaitRule(ctx) && wakeup.Sleep(ctx, idlePoll) {
		rule, _ := s.gate.State()
		if phase := s.currentStatus().Phase; m.checkNotFrozen() != nil || phase != vmspec.Running && (phase != vmspec.Unhealthy || !rule.Paused) {
			continue
		}
		s.noteTraffic()
		if !s.gate.IsDueWithin(sleep.LeastIdle) {
			load = loadWatch{}
			continue
		}
		s.readDiskStats(ctx)
		if !rule.Paused && !load.isQuiet(s.reportUsage(nil).Counters) || !s.gate.IsDueWithin(0) {
			continue
		}
		isAsleep, err := s.trySleep(ctx, m)
		if isAsleep {
			return
		} else if err != nil && ctx.Err() == nil {
			s.reportSleepProblem(fmt.Errorf("it stays awake: %w", err))
			wakeup.Sleep(ctx, sleepRetry)
		}
	}
}

func (s *shim) noteTraffic() {
	seen := s.mesh.TakeActivity()
	if seen&guestnet.Work != 0 {
		s.gate.NoteWork()
	}
	if seen&guestnet.MeshChatter != 0 {
		s.gate.Postpone(meshQuiet)
	} else if seen&guestnet.Chatter != 0 {
		s.gate.Postpone(sleep.LeastIdle)
	}
}

// loadWatch finds a moment in which a guest neither computes nor uses its disks. A health check only delays that.
type loadWatch struct {
	since time.Time
	base  meter.Counters
}

func (w *loadWatch) isQuiet(now meter.Counters) bool {
	passed := time.Since(w.since)
	if w.since.IsZero() || now.CPU-w.base.CPU > max(passed, sleep.LeastIdle)/10 || now.Read+now.Written > w.base.Read+w.base.Written+1<<20 {
		*w = loadWatch{time.Now(), now}
		return false
	}
	return passed >= sleep.LeastIdle
}

func (s *shim) reportSleepProblem(err error) {
	s.log.Warn("sleep", "err", err)
	s.updateStatus(func(st *vmspec.Status) {
		st.SleepProblem, st.SleepProblems = guestwire.ClipReason(err.Error()), st.SleepProblems+1
	})
}

// trySleep returns false and no error if a request comes first.
func (s *shim) trySleep(ctx context.Context, m *qemuProcess) (isAsleep bool, err error) {
	if !s.gate.TryClose() {
		return false, nil
	}
	knock := func() { s.gate.Knock("the mesh") }
	s.mesh.Hold(knock)
	saving, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		s.gate.AwaitRequest(saving)
		cancel()
	}()
	saved, err := s.saveGuest(saving, m)
	if err == nil {
		s.saved.Store(saved)
		s.updateStatus(func(st *vmspec.Status) { st.Asleep = true })
		s.log.Info("the VM sleeps", "bytes", saved.image.Bytes)
		m.kill(endedForSleep)
		return true, nil
	} else if saving.Err() != nil || errors.Is(err, errBusyAgain) {
		err = nil
	}
	if m.checkNotFrozen() != nil {
		err = errors.Join(err, s.resumeGuest(ctx, m))
	}
	s.openGate(ctx)
	return false, err
}

const endedForSleep = "the VM sleeps"

var errBusyAgain = errors.New("the guest has found work")

// saveGuest may leave the VM frozen after an error.
func (s *shim) saveGuest(ctx context.Context, m *qemuProcess) (_ *savedGuest, err error) {
	g := new(savedGuest)
	if g.image.File, err = s.keeper.Open(keeperwire.Request{Op: keeperwire.AskCreateImage}); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			g.image.File.Close()
		}
	}()
	syncing, cancel := context.WithTimeout(ctx, sleep.Patience)
	defer cancel()
	if err := s.runInGuest(syncing, []string{guestwire.SleepName}); err != nil { // a lost image then costs no file
		return nil, fmt.Errorf("flush its disks: %w", err)
	}
	if rule, _ := s.gate.State(); s.mesh.TakeActivity()&guestnet.Work != 0 && !rule.Paused {
		s.gate.NoteWork()
		return nil, errBusyAgain
	}
	if g.machine, err = m.describeMachine(ctx, s.currentStatus().Accel); err != nil {
		return nil, err
	}
	if err := m.saveMemory(ctx, &g.image, s.spec.VM.MemoryBytes); err != nil {
		return nil, err
	}
	if g.bitmaps, err = m.saveBitmaps(ctx); err != nil {
		return nil, err
	}
	g.guest, err = s.handOverGuest()
	return g, errors.Join(err, ctx.Err())
}

// saveBitmaps needs a guest that does not run.
func (m *qemuProcess) saveBitmaps(ctx context.Context) (savedBitmaps, error) {
	changed, err := m.countChanges(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	b := savedBitmaps{maps.Clone(m.marks.Since), map[string]bool{}, m.marks.Repairs}
	for disk, bytes := range changed { // any order: independent
		b.isClean[disk] = bytes == 0
	}
	return b, err
}

// skipCopy answers a request for a copy without QEMU, if the guest sleeps and its disks are as at the earlier copy.
func (s *shim) skipCopy(r shimwire.Request) (isSkipped bool) {
	repairs, since := s.disks.Repairs(), map[string]string{}
	if r.Name != "" {
		since[guestwire.VolumesSerial] = r.Since
	}
	if r.DiskName != "" {
		since[guestwire.DiskSerial] = r.DiskSince
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.saved.Load()
	if g == nil || s.qemu != nil || g.bitmaps.repairs != repairs {
		return false
	}
	for disk, mark := range since { // any order: all must pass
		if mark == "" || mark != g.bitmaps.marks[disk] || !g.bitmaps.isClean[disk] {
			return false
		}
	}
	for disk := range since { // any order: independent
		g.bitmaps.marks[disk] = r.Mark
	}
	return true
}

// awaitStart returns when QEMU should start, or false if the VM is to end instead.
func (s *shim) awaitStart(ctx context.Context) bool {
	g := s.saved.Load()
	if rule, _ := s.gate.State(); g == nil && (!rule.IsOn() || s.awaitsArrival()) {
		return true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ready := make(chan struct{})
	go func() {
		defer close(ready)
		need := (s.spec.VM.MemoryBytes - s.spec.VM.BorrowedBytes) / 2 // few boots touch more
		if g != nil {
			s.takeRoom(ctx, 0)
			s.releaseMemory()
			need = uint64(g.image.Bytes)
		}
		if g == nil || s.gate.AwaitRequest(ctx) {
			s.takeRoom(ctx, need+pressure.VMCost)
		}
	}()
	select {
	case <-s.stop:
		cancel()
		<-ready
	case <-ready:
	}
	return ctx.Err() == nil
}
