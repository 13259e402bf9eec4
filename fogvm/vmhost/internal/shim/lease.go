package shim

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/wakeup"
)

// A leased VM runs only while its lease lasts. The shim enforces that, because formd, which renews
// the lease, may be dead, and the host may have been suspended.

// PauseTimeout is how long QEMU may take to pause a VM before it is killed. It is part of the
// safety margin by which a lease ends early.
const PauseTimeout = 2 * time.Second

var errNoLease = errors.New("no lease lets the VM run")

// lease stores the end of a VM's lease. The zero value lets the VM run forever.
type lease struct {
	mu      sync.Mutex
	on      bool
	until   time.Duration // since boot
	changed chan struct{} // buffered: a value after each change
}

func (f *lease) setLease(until time.Duration) {
	f.mu.Lock()
	f.on, f.until = true, shimwire.NewLeaseEnd(f.until, until)
	f.mu.Unlock()
	wakeup.Send(f.changed)
}

func (f *lease) leaseEnd() (until time.Duration, on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.until, f.on
}

func (f *lease) checkLease() error {
	if until, on := f.leaseEnd(); on && boottime.Now() >= until {
		return errNoLease
	}
	return nil
}

func (s *shim) setLease(until time.Duration) {
	s.lease.setLease(until)
	s.updateStatus(s.showLease)
}

func (s *shim) showLease(st *vmspec.Status) { st.HeldUntil, st.Leased = s.lease.leaseEnd() }

// watchLease pauses a leased VM when its lease ends and resumes it after a renewal, until ctx ends.
// It kills a VM that it cannot pause.
func (s *shim) watchLease(ctx context.Context, m *qemuProcess) {
	timer, err := boottime.NewTimer()
	if err != nil {
		s.log.Error("cannot create the lease timer", "err", err)
		timer = nil
	} else {
		defer timer.Close()
	}
	if !wakeup.Wait(ctx, m.monitorReady) { // a leased VM does not run before this
		return
	}
	for {
		var fired <-chan struct{}
		if until, on := s.lease.leaseEnd(); on {
			// A timer set to a past time would fire in a busy loop.
			ahead := until > boottime.Now()
			if timer == nil || ahead && timer.Set(until) != nil {
				m.kill("the VM was killed: its lease cannot be watched on this host")
				return
			}
			fired = timer.C
			s.enforceLease(ctx, m)
		}
		if !wakeup.WaitEither(ctx, s.lease.changed, fired) {
			return
		}
	}
}

func (s *shim) enforceLease(run context.Context, m *qemuProcess) {
	ctx, cancel := context.WithTimeout(run, PauseTimeout)
	defer cancel()
	hasLease := s.lease.checkLease() == nil
	m.disks.RefuseWaits(noLease, !hasLease)
	if hasLease {
		if !m.waitsOnlyForLease() {
			return
		}
		if err := m.qmp.ExecuteIf(ctx, "cont", m.checkMayRun); err != nil {
			s.log.Warn("cannot resume the VM", "err", err)
			return
		}
		s.showPause("")
		return
	}
	err := m.qmp.Execute(ctx, "stop")
	if err == nil {
		s.showPause(shimwire.PausedReason)
		return
	}
	if errors.Is(err, qmp.ErrGone) || run.Err() != nil {
		return // QEMU has exited, or is being stopped
	}
	s.log.Error("the VM cannot be paused", "err", err)
	m.kill("the VM was killed: its lease ran out, and it could not be paused")
}

// waitsOnlyForLease reports whether a lease would let the paused VM run. keepRunning handles a VM
// that paused because of the host's disk.
func (m *qemuProcess) waitsOnlyForLease() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return (m.paused != "" || m.held) && m.ioError == "" && !m.frozen
}

func (m *qemuProcess) kill(reason string) {
	m.mu.Lock()
	m.killed = reason
	m.mu.Unlock()
	_ = m.signal(syscall.SIGKILL) // it fails only if the keeper is gone, and QEMU with it
}

func (m *qemuProcess) killReason() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.killed
}
