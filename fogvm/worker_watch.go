package fogvm

import (
	"context"
	"errors"
	"time"
)

// watched is the event stream of one instance.
type watched struct {
	inst   instance
	events <-chan Status
	cancel context.CancelFunc
}

// follow switches to inst, which may be nil.
func (x *watched) follow(ctx context.Context, inst instance) {
	if x.inst == inst {
		return
	}
	x.end()
	if inst != nil {
		watchCtx, cancel := context.WithCancel(ctx)
		*x = watched{inst: inst, events: inst.watch(watchCtx), cancel: cancel}
	}
}

func (x *watched) end() {
	if x.cancel != nil {
		x.cancel()
	}
	*x = watched{}
}

// follow takes the instance's report over.
func (w *worker) follow(s Status) {
	if s.Ready || !s.AgentAt.IsZero() && s.Phase != Failed && time.Since(s.AgentAt) >= steadyRun {
		w.keepData()
	}
	w.tellBridge(s)
	before := w.snapshot()
	if s.ShimPID != 0 && s.ShimPID == before.ShimPID && !before.AgentAt.IsZero() && s.StartedAt.After(before.StartedAt) {
		w.m.tell(Event{ID: w.id, What: Rebooted})
	}
	w.set(func(st *Status) {
		s.ID, s.Launches = w.id, st.Launches
		if s.Incarnation == "" {
			s.Incarnation, s.Restart = st.Incarnation, st.Restart
		}
		*st = s
		if s.Phase == Running {
			w.cause = ""
		}
	})
}

// tellBridge tells what is new about the guest's address on the operator's bridge.
func (w *worker) tellBridge(s Status) {
	w.mu.Lock()
	before := w.status
	w.mu.Unlock()
	if s.BridgeAddress != "" && s.BridgeAddress != before.BridgeAddress {
		w.m.tell(Event{ID: w.id, What: OnBridge, Reason: s.BridgeAddress})
	}
	if s.BridgeProblem != "" && s.BridgeProblem != before.BridgeProblem {
		w.m.tell(Event{ID: w.id, What: NotOnBridge, Reason: s.BridgeProblem})
	}
}

// keepData notes that the disk holds data from here on.
func (w *worker) keepData() {
	w.mu.Lock()
	volumes := w.size.VolumeBytes > 0
	known := w.data && (w.kept || !volumes)
	w.data, w.kept = true, w.kept || volumes
	w.mu.Unlock()
	if known {
		return
	}
	err := markData(w.dir)
	if volumes {
		err = errors.Join(err, markData(volumeDir(w.dir)))
	}
	if err != nil {
		w.m.log.Error("disk", "instance", w.id, "error", err)
	}
	w.m.notify()
}

// ended: the VM's events have ended, though nobody asked here for its end.
func (w *worker) ended(ctx context.Context) {
	if ctx.Err() != nil {
		return // events end with the Manager too
	}
	w.setInstance(nil)
	w.unsure = true
	if err := w.adopt(ctx); err != nil {
		w.m.log.Error("VM lost sight of", "instance", w.id, "error", err)
		return
	}
	if w.running() != nil {
		return // only the connection was lost
	}
	w.mu.Lock()
	s := w.status // without the cause of an earlier failure
	w.mu.Unlock()
	if !s.StartedAt.IsZero() && time.Since(s.StartedAt) > steadyRun {
		w.failures = 0
	}
	w.m.tell(Event{ID: w.id, What: Ended, Reason: s.Reason, Cause: causeOf(s.Reason), Retry: w.failed(s.Reason)})
}

// backOff counts a failure and returns how long to wait after it.
func (w *worker) backOff() time.Duration {
	w.failures++
	delay := w.m.cfg.Backoff << min(w.failures-1, 6)
	w.notUntil = time.Now().Add(delay)
	return delay
}

// forgive forgets the failures of what its owner has changed or stopped.
func (w *worker) forgive() {
	w.failures, w.notUntil = 0, time.Time{}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cause = ""
}

// failed shows a failure and sets the back-off.
func (w *worker) failed(reason string) time.Duration {
	delay := w.backOff()
	if reason == "" {
		reason = "the VM ended"
	}
	w.set(func(st *Status) {
		st.Phase, st.Ready, st.PID, st.ShimPID, st.HeldUntil = Failed, false, 0, 0, 0
		st.Reason, w.cause = reason, reason
	})
	return delay
}
