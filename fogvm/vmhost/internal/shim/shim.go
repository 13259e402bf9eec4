// Package shim is the process that controls one VM's QEMU. It has the VM's user-mode network, its console and logs, and
// the channel to the guest's agent, and serves them to the Manager by package shimwire.
//
// It runs as the VM's user, in the VM's cgroup, and can open no file; its keeper does that (see package keeperwire).
package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// shim is the unprivileged process of one VM. It reads everything that the guest and QEMU send, and
// asks its keeper for whatever needs a path or a privilege.
type shim struct {
	keeper       keeperwire.Client
	spec         vmspec.Spec
	log          *slog.Logger
	console      *logfile.RotatingFile
	app          io.WriteCloser
	stop         chan bool // requests a stop; true skips the guest's shutdown
	ended        chan struct{}
	totalTimeout time.Duration // for all boot attempts together
	firstTimeout time.Duration // for the first attempt; each further one gets twice as long
	waited       time.Duration // spent on consecutive failed boots
	storedOutput atomic.Int64  // bytes of the guest's latest stream of logs that app has; see lineCounter

	mu         sync.Mutex
	status     vmspec.Status
	watchers   map[chan struct{}]struct{}
	agent      *guestwire.Conn   // nil while no agent is connected
	net        *guestnet.Network // nil while QEMU is not running
	qemu       *qemuProcess      // nil while QEMU is not running
	keys       []string          // the owner's latest SSH keys
	rebooted   bool              // a client requested a reboot of this run
	lastReport guestwire.Status  // of this run's guest
	finalCopy  *finalCopy        // the copy of the volumes to make after the shutdown; nil: none

	from *templates.Template // the template to resume; nil: boot

	sessionEnded  chan struct{} // of this run; gets a value when a session with an agent has ended
	agentReturned chan struct{} // under mu; closed when the next session begins; nil: no request waits for it

	disks   *logged.Disks    // nil: QEMU uses the files of the disks
	moves   *movewire.Server // nil without disks
	arrival *shimArrival     // nil unless spec.Arrival is set
	stalled bool             // under mu; see ShowStall

	gate          sleep.Gate
	saved         atomic.Pointer[savedGuest] // nil unless the guest sleeps
	releaseMemory func()                     // see newMemoryRelease

	lease   lease
	egress  guestnet.Fence
	expiry  *time.Timer // under mu; nil if the VM never had a lifetime
	refused chan string // by egress
	mesh    guestnet.Mesh
	traffic trafficCounter
	limiter *limits.Limiter
	public  atomic.Pointer[[]netip.Addr] // of the formd that has adopted the VM; nil: none has

	secretsMu      sync.Mutex         // orders the sending of secrets; lock before mu
	secrets        []guestwire.Secret // the latest; never written to disk
	secretsArrived chan struct{}      // closed when the secrets have arrived; nil: the guest does not wait for them
}

// run boots the VM, also after each reboot, and wakes it. It returns why the VM ended; nil: a requested stop.
func (s *shim) run(ctx context.Context) error {
	defer s.limiter.Finish()
	for {
		s.updateStatus(func(st *vmspec.Status) {
			st.PID = 0
			if s.saved.Load() != nil {
				return
			}
			*st = vmspec.Status{ID: st.ID, Incarnation: st.Incarnation, Restart: st.Restart, Accel: st.Accel, ShimPID: st.ShimPID,
				Phase: vmspec.Launching, StartedAt: time.Now(), StartedBeside: s.spec.Beside != "", SleepProblem: st.SleepProblem, SleepProblems: st.SleepProblems}
			if s.from != nil {
				st.Template = s.from.Of
			}
			s.showLease(st)
		})
		if !s.awaitStart(ctx) {
			return nil
		}
		again, reason := s.bootOnce(ctx)
		if !again {
			s.log.Info("VM ended", "reason", reason)
			return reason
		}
		if s.saved.Load() == nil {
			s.log.Info("VM reboots")
		}
	}
}

func (s *shim) publicAddresses() []netip.Addr {
	return *cmp.Or(s.public.Load(), &s.spec.PublicAddresses)
}

func (s *shim) bootOnce(ctx context.Context) (again bool, reason error) {
	vn, err := guestnet.NewNetwork(guestnet.Config{Egress: s.spec.Egress, HidesLAN: s.spec.HidesLAN, Limits: s.limiter.NetworkLimits(), OnFlow: s.limiter.AddFlow,
		Fence: &s.egress, Public: s.publicAddresses, Memory: s.spec.VM.MemoryBytes, OnLimit: s.limitReporter(), Logger: s.log})
	if err != nil {
		return false, err
	}
	defer vn.Close()
	zone := ""
	if mesh := s.spec.VM.Guest.Mesh; mesh != nil {
		zone = mesh.Full().Zone
	}
	leaveMesh := vn.JoinMesh(&s.mesh, zone)
	defer leaveMesh()
	vn.OpenHostFilesBy(s.keeper.OpenHostFile)
	saved := s.saved.Load()
	m, dhcp, err := s.startQEMU()
	if err != nil {
		return false, err
	}
	m.checkMayRun = func() error { return cmp.Or(m.checkNotFrozen(), s.lease.checkLease()) }
	s.mu.Lock()
	s.net, s.qemu, s.rebooted, s.lastReport = vn, m, false, guestwire.Status{}
	s.mu.Unlock()
	s.updateStatus(func(st *vmspec.Status) { st.PID = m.pid })

	runCtx, cancel := context.WithCancel(ctx)
	consoleTail, sessionEnded := &bounded.Tail{Max: tailSize}, make(chan struct{}, 1)
	s.sessionEnded = sessionEnded
	var parts sync.WaitGroup
	parts.Go(func() { _, _ = io.Copy(io.MultiWriter(consoleTail, s.console), m.console) }) // ends with QEMU
	parts.Go(func() {
		if err := vn.Serve(runCtx, m.nic); err != nil && runCtx.Err() == nil {
			s.log.Info("network ended", "err", err)
		}
	})
	parts.Go(func() {
		if saved == nil {
			s.admitAfterBoot(runCtx)
		}
		s.sleepWhenIdle(runCtx, m)
	})
	parts.Go(func() {
		if saved != nil {
			s.followWokenGuest(runCtx, m, saved)
			return
		}
		if s.awaitsArrival() {
			s.followArrivedGuest(runCtx, m)
			return
		}
		if err := s.wakeFromTemplate(runCtx, m); err != nil {
			m.kill("cannot wake the VM from its template: " + err.Error())
			return
		}
		s.followAgents(runCtx, m.agent)
	})
	parts.Go(func() { s.watchBridgeAddress(runCtx, dhcp) })
	parts.Go(func() { m.keepRunning(runCtx, resumeInterval, s.showPause) })
	parts.Go(func() { guestnet.ReportRefusals(runCtx, s.refused, s.showRefusals) })
	parts.Go(func() { s.watchLease(runCtx, m) })
	parts.Go(func() { s.countTraffic(runCtx, m, vn) })
	parts.Go(func() { s.enforceLimits(runCtx, vn, m) })
	asked, hung, exit := s.awaitExit(ctx, m)
	agentSeen := !s.currentStatus().AgentAt.IsZero()
	wasReady := !s.currentStatus().ReadyAt.IsZero()
	if agentSeen {
		s.waited = 0
	}
	s.mu.Lock()
	s.net, s.qemu = nil, nil
	rebooted := s.rebooted
	s.mu.Unlock()
	if s.spec.VM.Confidential != nil { // it has no console, so read its last report to the end
		wakeup.WaitAtMost(time.Second, sessionEnded)
	}
	cancel()
	// Leave the console open for its last output. That copy ends, as QEMU has closed its end.
	m.nic.Close()
	m.agent.Close()
	parts.Wait()
	m.close()
	hasShutDown := m.shutdownReason() == "guest-shutdown" && m.killReason() == ""
	switch {
	case asked:
		return false, nil
	case m.killReason() == endedForSleep:
		s.dropTemplate()
		return true, nil
	case s.currentStatus().Asleep:
		s.afterFailedWake(exitReason(m, exit, consoleTail.String()))
		return true, nil
	case m.from != nil && !agentSeen && (!hung || !s.spec.VM.Leased || m.hasResumed()): // a leased VM may never have had a lease
		why := exitReason(m, exit, consoleTail.String())
		if hung {
			why = fmt.Errorf("%s within %v", shimwire.EndedNoBoot, s.firstTimeout)
		}
		s.log.Warn("the VM did not start from its template; booting it", "reason", why)
		s.dropTemplate()
		s.waited = 0
		return true, nil
	case hung && !agentSeen && s.waited < s.totalTimeout:
		s.log.Warn("the guest did not come up; booting it again", "after", s.waited)
		s.fallBackToEmulation()
		return true, nil
	case hung && s.spec.VM.Confidential != nil:
		return false, errFirmwareSilent(s.totalTimeout)
	case hung && !s.hasSecrets():
		return false, codes.BootFailed.Wrap(fmt.Errorf("%s within %v", shimwire.EndedSecrets, s.totalTimeout))
	case hung:
		return false, codes.BootFailed.Wrap(fmt.Errorf("%s within %v", shimwire.EndedNoBoot, s.totalTimeout))
	case s.spec.VM.Confidential != nil && !rebooted && m.killReason() == "" && strings.HasPrefix(m.shutdownReason(), "guest-"):
		reason = confidentialEnd(s.spec.VM, s.lastReport, wasReady, m.shutdownReason() == "guest-reset")
		return reason == nil, reason
	case rebooted, m.shutdownReason() == "guest-reset" && agentSeen && !showsKernelPanic(consoleTail.String()):
		return true, nil
	case s.spec.VM.MayPowerOff && wasReady && hasShutDown && vmlog.LastLine(consoleTail.String(), "level=ERROR") == "":
		return false, shimwire.ErrSwitchedOff(s.spec.VM) // an agent that gives up logs an error first
	}
	return false, exitReason(m, exit, consoleTail.String())
}

func (s *shim) dropTemplate() {
	if s.from == nil {
		return
	}
	if err := s.from.Devices.Close(); err != nil {
		s.log.Warn("cannot close the template", "err", err)
	}
	s.from = nil
}

// totalBootTimeout limits the time until a guest's agent answers. After firstBootTimeout the guest
// is booted again: a kernel that hangs during boot never recovers, but usually boots at the next
// attempt (seen once in several thousand emulated boots). A healthy emulated boot can take a minute
// on a busy host. A start from a template gets as long, because a boot would be slower still there.
const (
	totalBootTimeout = 10 * time.Minute
	firstBootTimeout = 90 * time.Second
)

// awaitExit waits for QEMU to exit, and handles stop requests meanwhile. asked is true after a
// requested stop; hung is true if the guest did not come up.
func (s *shim) awaitExit(ctx context.Context, m *qemuProcess) (asked, hung bool, exit error) {
	left := s.totalTimeout - s.waited
	timeout := min(left, s.firstTimeout+s.waited)
	if s.spec.VM.Leased {
		timeout = left // it boots only once it has a lease
	}
	boot := time.NewTimer(timeout)
	defer boot.Stop()
	force, began := false, m.resumed
	for waiting := true; waiting; {
		select {
		case exit = <-m.exited:
			return false, false, exit
		case force = <-s.stop:
			waiting = false
		case <-ctx.Done():
			waiting = false
		case <-began:
			began, timeout = nil, min(left, s.firstTimeout)
			boot.Reset(timeout)
		case <-boot.C:
			switch up := !s.currentStatus().AgentAt.IsZero(); {
			case s.awaitsArrival():
			case !up || timeout == left && !s.hasSecrets():
				s.waited += timeout
				return false, true, s.stopQEMU(m, true)
			case !s.hasSecrets():
				boot.Reset(left - timeout)
				timeout = left
			}
		}
	}
	s.updateStatus(func(st *vmspec.Status) { st.Phase, st.Ready = vmspec.Stopping, false })
	return true, false, s.stopQEMU(m, force)
}

// updateStatus applies change. If the status differs, it saves the status and wakes the watchers.
func (s *shim) updateStatus(change func(*vmspec.Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.status
	change(&s.status)
	// The reason may quote the console, which the guest controls.
	s.status.Reason = guestwire.ClipReason(s.status.Reason)
	if s.status == before {
		return
	}
	if err := s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskSaveStatus, Status: s.status}); err != nil {
		s.log.Error("cannot save the state", "err", err)
	}
	for w := range s.watchers {
		wakeup.Send(w)
	}
}

func (s *shim) currentStatus() vmspec.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return shimwire.ShowStall(s.status, s.stalled)
}

func showsKernelPanic(console string) bool { return strings.Contains(console, "Kernel panic") }

func exitReason(m *qemuProcess, exit error, console string) error {
	switch shutdown := m.shutdownReason(); {
	case m.killReason() != "":
		return errors.New(m.killReason())
	case showsKernelPanic(console):
		return codes.KernelPanic.Wrap(errors.New(shimwire.EndedPanic + ": " + vmlog.LastLine(console, "Kernel panic")))
	case shutdown == "guest-shutdown":
		if line := vmlog.LastLine(console, "level=ERROR"); line != "" {
			return codes.PoweredOff.Wrap(errors.New(shimwire.EndedPowerOff + ": " + line))
		}
		return codes.PoweredOff.Wrap(errors.New(shimwire.EndedPowerOff))
	case shutdown == "guest-reset":
		return codes.PoweredOff.Wrap(errors.New(shimwire.EndedReset + ": " + vmlog.LastLine(console, "")))
	case exit == nil:
		return codes.QEMUEnded.Wrap(errors.New(launch.EndedQEMU))
	default:
		if line := vmlog.LastLine(m.stderr.String(), ""); line != "" {
			return fmt.Errorf("%w: %s", exit, line)
		}
		return exit
	}
}

type logLines struct {
	log    *slog.Logger
	source string
}

func (l *logLines) Write(p []byte) (int, error) {
	l.log.Info("output", "of", l.source, "text", strings.TrimSpace(string(p)))
	return len(p), nil
}
