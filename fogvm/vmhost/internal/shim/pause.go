package shim

import (
	"context"
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// QEMU pauses a VM when the host's disk has no space for a write, and the guest does not notice.
// The shim is responsible for resuming it.

const resumeInterval = 5 * time.Second

func (m *qemuProcess) onEvent(e qmp.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch e.Event {
	case "SHUTDOWN":
		m.shutdown, _ = e.Data["reason"].(string)
		m.disks.RefuseWaits(qemuEnds, true)
	case "BLOCK_JOB_COMPLETED", "BLOCK_JOB_CANCELLED":
		m.onCopyJobEnded(e.Event, e.Data)
	case "MIGRATION":
		switch status, _ := e.Data["status"].(string); status {
		case "completed", "failed", "cancelled":
			wakeup.TryPut(m.migrated, status)
		}
	case "JOB_STATUS_CHANGE":
		m.onJobStatusChange(e.Data)
	case "BLOCK_IO_ERROR": // comes before the STOP it causes
		if m.refused = m.refused || m.disks.Refuses(); m.refused {
			return
		}
		m.ioError = fmt.Sprintf("cannot %v its %v on the host: %v", e.Data["operation"], e.Data["node-name"], e.Data["reason"])
	case "STOP":
		m.stoppedAt = time.Now()
		if m.halted != nil && m.shutdown != "" {
			close(m.halted)
			m.halted, m.frozen = nil, true
		}
		if m.frozen {
			return // it stays paused
		}
		m.paused = "the VM is paused"
		if m.ioError != "" {
			m.paused += ": " + m.ioError
		} else if m.refused {
			m.paused += ": " + shimwire.StalledReason
		}
		wakeup.Send(m.pauses)
	case "RESUME":
		m.paused, m.ioError, m.held, m.refused = "", "", false, false
		if m.resumed != nil && !m.hasResumed() {
			close(m.resumed)
		}
	}
}

// hasResumed reports whether a VM from a template has started to run.
func (m *qemuProcess) hasResumed() bool {
	return wakeup.IsClosed(m.resumed)
}

// pauseReason is empty while the VM runs.
func (m *qemuProcess) pauseReason() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.paused
}

// keepRunning resumes the VM whenever it pauses, until ctx ends. It reports the reason for a pause,
// and "" only after the VM has run for a whole interval: on a disk that is still full, the VM
// pauses again at once.
func (m *qemuProcess) keepRunning(ctx context.Context, every time.Duration, report func(reason string)) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	reported := false
	for {
		due := false
		select {
		case <-ctx.Done():
			return
		case <-m.pauses:
		case <-tick.C:
			due = true
		}
		reason := m.pauseReason()
		may := m.checkMayRun() == nil
		if reason != "" && !may {
			reason = shimwire.PausedReason
		}
		switch {
		case reason != "" && due && may:
			if err := m.tryResume(ctx, every); err != nil {
				reason += "; " + err.Error()
			}
			fallthrough
		case reason != "":
			report(reason)
			reported = true
		case due && reported:
			report("")
			reported = false
		}
	}
}

func (m *qemuProcess) tryResume(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return m.qmp.ExecuteIf(ctx, "cont", m.checkMayRun)
}

// showPause puts the reason for a pause in the status. After a resume, the agent's next report
// updates the status within guest.StatusInterval. Without an agent the VM is still booting.
func (s *shim) showPause(reason string) {
	if reason != "" {
		s.log.Warn("paused", "reason", reason)
	}
	s.updateStatus(func(st *vmspec.Status) {
		switch {
		case st.Phase == vmspec.Stopping:
		case reason != "":
			st.Phase, st.Ready = vmspec.Unhealthy, false
			st.SetReason(codes.Paused, reason)
		case st.AgentAt.IsZero():
			st.Phase = vmspec.Launching
			st.SetReason("", "")
		}
	})
}
