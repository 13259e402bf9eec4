package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

type statusWatch struct {
	inst   runningVM
	events <-chan vmspec.Status
	cancel context.CancelFunc
}

func (x *statusWatch) switchTo(ctx context.Context, inst runningVM) {
	if x.inst == inst {
		return
	}
	x.stop()
	if inst != nil {
		watchCtx, cancel := context.WithCancel(ctx)
		*x = statusWatch{inst: inst, events: inst.watch(watchCtx), cancel: cancel}
	}
}

func (x *statusWatch) stop() {
	if x.cancel != nil {
		x.cancel()
	}
	*x = statusWatch{}
}

func (w *worker) applyStatus(s vmspec.Status) {
	hasRun := s.Ready || !s.AgentAt.IsZero() && s.Phase != vmspec.Failed && !isLockedOut(s) && time.Since(s.AgentAt) >= steadyRun
	if s.Written != "" || hasRun { // a guest that can tell does so before its app runs
		w.setWritten(s.Written)
	}
	if hasRun || s.Written == codes.WrittenData || w.hasMarkedDisk() {
		w.markHasData()
	}
	w.emitNetworkEvents(s)
	before := w.currentStatus()
	if s.Wakes > before.Wakes {
		w.m.emitEvent(Event{ID: w.id, Kind: Woke, Reason: guestwire.ClipReason(s.WokenBy)})
	}
	if s.SleepProblems > before.SleepProblems {
		w.m.emitEvent(Event{ID: w.id, Kind: SleepFailed, Reason: guestwire.ClipReason(s.SleepProblem)})
	}
	if !before.Asleep && s.ShimPID != 0 && s.ShimPID == before.ShimPID && !before.AgentAt.IsZero() && s.StartedAt.After(before.StartedAt) {
		w.m.emitEvent(Event{ID: w.id, Kind: Rebooted})
	}
	w.updateStatus(func(st *vmspec.Status) {
		s.ID, s.Launches = w.id, st.Launches
		if s.Incarnation == "" {
			s.Incarnation, s.Restart = st.Incarnation, st.Restart
		}
		*st = s
		if s.Phase == vmspec.Running {
			w.cause = ""
		}
	})
}

func (w *worker) emitNetworkEvents(s vmspec.Status) {
	w.mu.Lock()
	before := w.status
	w.mu.Unlock()
	if s.BridgeAddress != "" && s.BridgeAddress != before.BridgeAddress {
		w.m.emitEvent(Event{ID: w.id, Kind: OnBridge, Reason: s.BridgeAddress})
	}
	if s.BridgeProblem != "" && s.BridgeProblem != before.BridgeProblem {
		w.m.emitEvent(Event{ID: w.id, Kind: NotOnBridge, Reason: s.BridgeProblem})
	}
	if s.ShimPID == before.ShimPID && s.RefusalReports > before.RefusalReports {
		w.m.emitEvent(Event{ID: w.id, Kind: EgressRefused, Reason: guestwire.ClipReason(s.Refused)})
	}
	if s.ShimPID == before.ShimPID && s.LimitReports > before.LimitReports {
		w.m.emitEvent(Event{ID: w.id, Kind: LimitReached, Reason: guestwire.ClipReason(s.Limit)})
	}
}

func (w *worker) markHasData() {
	w.mu.Lock()
	volumes := w.size.VolumeBytes > 0
	known := w.hasData && (w.hasVolumes || !volumes)
	w.hasData, w.hasVolumes = true, w.hasVolumes || volumes
	w.mu.Unlock()
	if known {
		return
	}
	err := disks.MarkData(w.dir)
	if volumes {
		err = errors.Join(err, disks.MarkData(disks.VolumeDir(w.dir)))
	}
	if err != nil {
		w.m.log.Error("disk", "instance", w.id, "err", err)
	}
	wakeup.Send(w.m.changed)
}

// onWatchEnded handles a status stream that ended although the worker did not stop the VM.
func (w *worker) onWatchEnded(ctx context.Context) {
	if ctx.Err() != nil {
		return // the stream also ends with the Manager
	}
	w.mu.Lock()
	deposed, starved := w.deposed, w.starved
	w.mayRun = true
	w.mu.Unlock()
	w.setCurrentVM(nil)
	w.unsure = true
	if err := w.adoptVM(ctx); err != nil {
		w.m.log.Error("lost contact with the VM", "instance", w.id, "err", err)
		return
	}
	if w.currentVM() != nil {
		return // only the connection was lost
	}
	w.recallWritten()
	if deposed {
		w.showAwaitsCopy(shimwire.DeposedReason)
		w.m.emitEvent(Event{ID: w.id, Kind: Ended, Reason: shimwire.DeposedReason, Cause: CauseAsked})
		return
	}
	w.mu.Lock()
	s := w.status // without the cause of an earlier failure
	w.mu.Unlock()
	if !s.StartedAt.IsZero() && time.Since(s.StartedAt) > steadyRun {
		w.failures = 0
	}
	if starved != "" {
		s.SetReason(codes.OutOfMemory, starved)
	}
	code := s.Why.Or(s.Reason).Code
	if code == codes.SwitchedOff {
		return // no failure; see staysOff
	}
	w.m.emitEvent(Event{ID: w.id, Kind: Ended, Reason: s.Reason, Cause: causeOf(code), Retry: w.recordFailure(code, s.Reason)})
}

// lastStatus returns the status that the last shim of a run directory left, or zero.
func (m *Manager) lastStatus(id, dir string) (last vmspec.Status) {
	if err := durable.ReadJSONIfExists(filepath.Join(dir, rundir.StateFile), &last); err != nil {
		m.log.Warn("cannot read how the VM ended", "instance", id, "err", err)
	}
	return last
}

// emitIfKilled reports if the last stop of the VM in a run directory killed a program.
func (m *Manager) emitIfKilled(id, dir string) {
	if last := m.lastStatus(id, dir); last.KilledAfter > 0 {
		m.emitEvent(Event{ID: id, Kind: ProgramKilled, Reason: fmt.Sprintf("it was still running %s after its stop signal", last.KilledAfter)})
	}
}

// backOff counts a failure and returns how long to wait after it.
func (w *worker) backOff() time.Duration {
	w.failures++
	delay := w.m.cfg.Backoff << min(w.failures-1, 6)
	w.retryAt = time.Now().Add(delay)
	return delay
}

// resetBackoff forgets the failures of a VM that its owner has changed or stopped.
func (w *worker) resetBackoff() {
	w.failures, w.retryAt = 0, time.Time{}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cause = ""
}

func (w *worker) recordFailure(code codes.Code, reason string) time.Duration {
	delay := w.backOff()
	reason = cmp.Or(reason, "the VM ended")
	w.updateStatus(func(st *vmspec.Status) {
		st.Phase, st.Ready, st.PID, st.ShimPID, st.HeldUntil = vmspec.Failed, false, 0, 0, 0
		st.Asleep, st.AwaitsRoom = false, false
		st.SetReason(code, reason)
		w.cause = reason
	})
	return delay
}

// diskHasData reports whether a guest ran long enough to leave data on a run directory's disk: it
// became ready, or was up for a minute. If an error prevents the check, it returns true.
func diskHasData(dir string) bool {
	disk, err := os.Stat(filepath.Join(dir, rundir.DiskFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	if err != nil || disks.HasData(dir) {
		return true
	}
	var last vmspec.Status
	switch err := durable.ReadJSON(filepath.Join(dir, rundir.StateFile), &last); {
	case errors.Is(err, fs.ErrNotExist):
		return false
	case err != nil:
		return true
	}
	return !last.ReadyAt.IsZero() || !last.AgentAt.IsZero() && disk.ModTime().Sub(last.AgentAt) >= steadyRun
}
