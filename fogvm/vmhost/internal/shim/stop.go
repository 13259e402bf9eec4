package shim

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// stopOnSignals turns signals into stop requests. A host that shuts down sends SIGTERM to every
// process. The shim then stops the guest gracefully, which needs QEMU, so blockShutdownSignals
// protects QEMU. SIGINT ends the VM without asking the guest.
func (s *shim) stopOnSignals(signals <-chan os.Signal) {
	for sig := range signals {
		s.log.Info("stopping", "signal", sig.String())
		s.requestStop(sig == syscall.SIGINT)
	}
}

// requestStop has no effect on a stop in progress. force skips the guest's shutdown, for which a sleeper must wake.
func (s *shim) requestStop(force bool) {
	if rule, isClosed := s.gate.State(); force || !rule.IsOn() && !isClosed {
		wakeup.TryPut(s.stop, force)
		return
	}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), s.spec.StopTimeout/2)
		defer cancel()
		_, err := s.gate.Enter(ctx, sleep.Chore, "its stop") // it never leaves
		if err != nil {
			s.noteOverdue(s.spec.StopTimeout / 2)
		}
		wakeup.TryPut(s.stop, err != nil)
	}()
}

type stopStep struct {
	name string
	act  func() error
	wait time.Duration
	over <-chan struct{} // closed when the step has nothing more to do; nil: never
}

// stopQEMU escalates from the agent to the power button, SIGINT and SIGKILL. QEMU stays after the
// guest's shutdown, for its last counters and for a final copy of the volumes, if the Manager has requested one.
func (s *shim) stopQEMU(m *qemuProcess, force bool) error {
	limit := s.spec.StopTimeout
	if !force && !s.moves.End() {
		force = true // a frozen guest cannot shut down
	}
	s.mu.Lock()
	agent, last := s.agent, s.finalCopy
	s.mu.Unlock()
	if force {
		last = nil
	}
	if s.lease.checkLease() != nil {
		force = true // a paused guest cannot shut down
	}
	var steps []stopStep
	var halted <-chan struct{}
	if !force {
		var err error
		if halted, err = m.pauseOnShutdown(); err != nil {
			s.log.Warn("QEMU will end with its guest", "err", err)
			if last != nil {
				last.replyError(err)
				last = nil
			}
		}
	}
	if !force && agent != nil {
		grace, shutdown := s.spec.StopTimes()
		ask := guestwire.Power{GraceSeconds: int(grace.Seconds())}
		steps = append(steps, stopStep{"agent", func() error { return agent.Power(ask) }, shutdown, halted},
			stopStep{"timeout", func() error { s.noteOverdue(shutdown); return nil }, 0, halted})
	}
	if !force {
		press := func() error {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			return m.qmp.Execute(ctx, "system_powerdown")
		}
		// A guest without an agent has not booted far enough to lose data.
		steps = append(steps, stopStep{"power button", press, min(limit/4, 2*time.Second), halted})
	}
	steps = append(steps, s.lastCountStep(force))
	if last != nil {
		steps = append(steps, s.finalCopyStep(m, last))
	}
	steps = append(steps,
		stopStep{"SIGINT", func() error { m.disks.RefuseWaits(qemuEnds, true); return m.signal(syscall.SIGINT) }, 5 * time.Second, nil},
		stopStep{"SIGKILL", func() error { return m.signal(syscall.SIGKILL) }, time.Hour, nil})
	return s.runStopSteps(steps, m.exited)
}

// runStopSteps tries each step in turn until QEMU exits. Actions run in goroutines, because the
// guest may never answer. An action that hangs ends when the VM's channels close.
func (s *shim) runStopSteps(steps []stopStep, exited <-chan error) error {
	for _, r := range steps {
		if wakeup.IsClosed(r.over) {
			continue
		}
		s.log.Info("stopping", "by", r.name, "wait", r.wait)
		go func() {
			if err := r.act(); err != nil {
				s.log.Warn("stopping", "by", r.name, "err", err)
			}
		}()
		select {
		case exit := <-exited:
			return exit
		case <-r.over:
		case <-time.After(r.wait):
		}
	}
	return errors.New("QEMU is still running after SIGKILL")
}

// noteOverdue records that a program was still running after limit, and was killed.
func (s *shim) noteOverdue(limit time.Duration) {
	s.updateStatus(func(st *vmspec.Status) {
		if st.KilledAfter == 0 {
			st.KilledAfter = limit
		}
	})
}
