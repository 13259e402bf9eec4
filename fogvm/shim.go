package fogvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/durable"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/fogvm/internal/logged"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p/panics"
)

// shimReadyFD is where a starting shim writes one line for its parent: "ok", or an error.
const shimReadyFD = 3

// shimMemoryFD and shimDevicesFD pass the template to a shim whose shimSpec.Template is true.
const (
	shimMemoryFD  = 4
	shimDevicesFD = 5
)

// shim is the process that owns one VM.
type shim struct {
	// dir is the replica's run directory. A VM that starts beside another gets it only later, so the
	// shim reaches its own files by ownDir.
	dir          string
	pinnedDir    string // leads to its directory also after a rename; "": dir
	spec         shimSpec
	log          *slog.Logger
	console      *guest.RotatingFile
	app          io.WriteCloser
	stop         chan bool // requests a stop; true skips the guest's shutdown
	ended        chan struct{}
	totalTimeout time.Duration // for all boot attempts together
	firstTimeout time.Duration // for the first attempt; each further one gets twice as long
	waited       time.Duration // spent on consecutive failed boots
	fellBack     bool          // KVM hung the guest, which is now emulated

	mu        sync.Mutex
	status    Status
	watchers  map[chan struct{}]struct{}
	agent     *guest.Conn       // nil while no agent is connected
	net       *guestnet.Network // nil while QEMU is not running
	qemu      *qemuProcess      // nil while QEMU is not running
	keys      []string          // the owner's latest SSH keys
	rebooted  bool              // a client requested a reboot of this run
	finalCopy *finalCopy        // the copy of the volumes to make after the shutdown; nil: none

	from *template // the template to resume; nil: boot

	disks   *logged.Disks // nil: QEMU uses the files of the disks
	moves   *moveServer   // nil without disks
	arrival *shimArrival  // nil unless spec.Arrival is set
	stalled bool          // under mu; see showStall

	fence fence
	mesh  guestnet.Mesh

	secretsMu      sync.Mutex     // orders the sending of secrets; lock before mu
	secrets        []guest.Secret // the latest; never written to disk
	secretsArrived chan struct{}  // closed when the secrets have arrived; nil: the guest does not wait for them
}

// RunShim runs the VM of the run directory dir until it is stopped, it exits, or ctx ends. When the
// guest reboots, the same shim starts a new QEMU. RunShim is the body of `formd vm DIR` and needs
// its own process: it changes the umask and handles signals, and QEMU dies with the process.
// SIGTERM and SIGHUP shut the guest down gracefully; SIGINT ends it at once.
func RunShim(ctx context.Context, dir string) error {
	s, closeAll, err := openShimFiles(dir)
	if err == nil {
		err = errors.Join(NoCore(), raiseOpenFiles())
	}
	if err != nil {
		reportStartup(err)
		return err
	}
	defer closeAll()
	panics.LogTo(s.log)
	defer s.stopOnSignals()()
	if s.spec.Rule != nil {
		if s.disks, err = logged.Open(s.dir, *s.spec.Rule); err != nil {
			reportStartup(err)
			return fmt.Errorf("shim: %w", err)
		}
	}
	if s.arrival != nil {
		s.disks = logged.Detached(s.dir, s.spec.Arrival.Machine.Disks)
	}
	if s.disks != nil {
		s.moves = newMoveServer(&movingShim{shim: s}, s.disks)
	}
	listener, err := listenIn(s.ownDir(), shimSocket)
	if err != nil {
		err = errors.Join(err, s.closeDisks())
		reportStartup(err)
		return fmt.Errorf("shim: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var serving sync.WaitGroup
	serving.Go(func() { s.serve(ctx, listener) })
	serving.Go(func() { s.watchFolder(ctx) })
	if s.disks != nil {
		serving.Go(func() { s.disks.WatchStalls(ctx, s.setStalled) })
	}
	reportStartup(nil)
	failure := s.run(ctx)
	if err := s.closeDisks(); err != nil { // the next start is a takeover, as after a crash
		s.log.Error("cannot close the log of the disks", "err", err)
	}
	s.updateStatus(func(st *Status) {
		st.Phase, st.Ready, st.PID, st.ShimPID, st.HeldUntil = Stopped, false, 0, 0, 0
		st.setReason("", "")
		if failure != nil {
			st.Phase = Failed
			if st.setReason(codes.Of(failure), failure.Error()); st.Why.Code == codes.SwitchedOff {
				st.Phase = Stopped
			}
		}
	})
	close(s.ended)
	err = os.Remove(filepath.Join(s.ownDir(), shimSocket))
	cancel()
	serving.Wait()
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("shim: %w", err)
	}
	return nil
}

// qemuFiles is QEMU's limit of open files. Each disk needs two per vCPU.
const qemuFiles = 64 << 10

// raiseOpenFiles raises the limit of open files, which QEMU inherits. 27 vCPUs and 15 layers
// already reach the usual 1024, and QEMU then falls back to slower disk I/O.
func raiseOpenFiles() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	limit.Cur = min(limit.Max, qemuFiles)
	// Go raises the limit for itself, but children inherit it only after an explicit Setrlimit.
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	return nil
}

// reportStartup sends the result of the start-up to the parent, if one is waiting.
func reportStartup(problem error) {
	var st unix.Stat_t
	if err := unix.Fstat(shimReadyFD, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
		return
	}
	f := os.NewFile(shimReadyFD, "ready")
	defer f.Close()
	line := "ok\n"
	if problem != nil {
		line = problem.Error() + "\n"
	}
	// If the parent has died, the next Manager finds the shim by its socket.
	_, _ = f.WriteString(line)
}

func openShimFiles(dir string) (*shim, func(), error) {
	syscall.Umask(0o077)
	s := &shim{dir: dir, totalTimeout: totalBootTimeout, firstTimeout: firstBootTimeout, stop: make(chan bool, 1), ended: make(chan struct{}), watchers: map[chan struct{}]struct{}{}}
	if final, isNext := strings.CutSuffix(dir, disks.NextSuffix); isNext {
		fd, err := unix.Open(dir, unix.O_DIRECTORY|unix.O_CLOEXEC, 0) // stays open while the process lives
		if err != nil {
			return nil, nil, fmt.Errorf("shim: open %s: %w", dir, err)
		}
		dir = fmt.Sprintf("/proc/self/fd/%d", fd)
		s.dir, s.pinnedDir = final, dir
	}
	// Nothing closes this raw descriptor, so the lock is released exactly when the process is gone.
	lock, err := unix.Open(filepath.Join(dir, lockFile), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, nil, fmt.Errorf("shim: lock: %w", err)
	}
	fail := func(err error) (*shim, func(), error) {
		return nil, nil, fmt.Errorf("shim: %w", err)
	}
	if err := unix.Flock(lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fail(fmt.Errorf("another shim runs %s: %w", dir, err))
	}
	if err := durable.ReadJSON(filepath.Join(dir, specFile), &s.spec); err != nil {
		return fail(err)
	}
	if s.spec.Arrival != nil {
		if dir, err = s.prepareArrival(dir); err != nil {
			return fail(err)
		}
	}
	logFile, err := guest.OpenRotatingFile(filepath.Join(dir, shimLog), 1<<20)
	if err != nil {
		return fail(err)
	}
	if s.console, err = guest.OpenRotatingFile(filepath.Join(dir, consoleLog), MaxLogBytes); err != nil {
		return fail(err)
	}
	app, err := openAppLog(dir, s.spec.VM)
	if err != nil {
		return fail(err)
	}
	s.app = app
	s.log = slog.New(slog.NewTextHandler(logFile, nil))
	if s.spec.Template {
		s.from = inheritedTemplate(s.spec.TemplateOf, shimMemoryFD, shimDevicesFD)
	}
	s.keys = s.spec.VM.Guest.SSHKeys
	s.fence.on, s.fence.changed = s.spec.VM.Fenced, make(chan struct{}, 1)
	if s.spec.VM.AwaitSecrets {
		s.secretsArrived = make(chan struct{})
	}
	s.status = Status{ID: s.spec.VM.ID, Incarnation: s.spec.VM.Incarnation, Restart: s.spec.VM.Restart,
		Phase: Launching, Accel: s.spec.Accel, ShimPID: os.Getpid()}
	return s, func() {
		for _, c := range []io.Closer{s.console, s.app, logFile} {
			c.Close()
		}
	}, nil
}

func (s *shim) ownDir() string { return cmp.Or(s.pinnedDir, s.dir) }

// run boots the VM, also after each reboot. It returns why the VM ended; nil: a requested stop.
func (s *shim) run(ctx context.Context) error {
	for {
		s.updateStatus(func(st *Status) {
			*st = Status{ID: st.ID, Incarnation: st.Incarnation, Restart: st.Restart, Accel: st.Accel, ShimPID: st.ShimPID,
				Phase: Launching, StartedAt: time.Now(), StartedBeside: s.spec.Beside != ""}
			if s.from != nil {
				st.Template = s.from.of
			}
			s.showFence(st)
		})
		again, reason := s.bootOnce(ctx)
		if !again {
			s.log.Info("VM ended", "reason", reason)
			return reason
		}
		s.log.Info("VM reboots")
	}
}

func (s *shim) bootOnce(ctx context.Context) (again bool, reason error) {
	vn, err := guestnet.NewNetwork(guestnet.Config{Egress: s.spec.Egress, Logger: s.log})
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
	group := s.makeCgroup()
	defer func() {
		if err := group.remove(); err != nil {
			s.log.Warn("cannot remove the cgroup", "err", err)
		}
	}()
	bridge := s.openBridge()
	defer s.closeBridge(bridge)
	m, err := startQEMU(s.ownDir(), s.bootSpec(), bridge, s.from, s.disks, &logLines{log: s.log, source: "qemu"})
	if err != nil {
		return false, err
	}
	if err := group.addProcess(m.pid); err != nil {
		s.log.Warn("VM runs outside its cgroup", "err", err)
	}
	m.checkMayRun = func() error { return cmp.Or(m.checkNotFrozen(), s.fence.checkLease()) }
	s.mu.Lock()
	s.net, s.qemu, s.rebooted = vn, m, false
	s.mu.Unlock()
	s.updateStatus(func(st *Status) { st.PID = m.pid })

	runCtx, cancel := context.WithCancel(ctx)
	consoleTail := &tailWriter{to: s.console}
	var parts sync.WaitGroup
	parts.Go(func() { _, _ = io.Copy(consoleTail, m.console) }) // ends with QEMU
	parts.Go(func() {
		if err := vn.Serve(runCtx, m.nic); err != nil && runCtx.Err() == nil {
			s.log.Info("network ended", "err", err)
		}
	})
	parts.Go(func() {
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
	parts.Go(func() { s.watchBridgeAddress(runCtx, bridge) })
	parts.Go(func() { m.keepRunning(runCtx, resumeInterval, s.showPause) })
	parts.Go(func() { s.watchLease(runCtx, m) })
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
	cancel()
	// Leave the console open for its last output. That copy ends, as QEMU has closed its end.
	m.nic.Close()
	m.agent.Close()
	parts.Wait()
	m.close()
	switch {
	case asked:
		return false, nil
	case m.from != nil && !agentSeen && (!hung || !s.spec.VM.Fenced || m.hasResumed()): // a fenced VM may never have had a lease
		why := exitReason(m, exit, consoleTail.String())
		if hung {
			why = fmt.Errorf("%s within %v", endedNoBoot, templateWakeTimeout)
		}
		s.log.Warn("the VM did not start from its template; booting it", "reason", why)
		if err := s.from.close(); err != nil {
			s.log.Warn("cannot close the template", "err", err)
		}
		s.from, s.waited = nil, 0
		return true, nil
	case hung && !agentSeen && s.waited < s.totalTimeout:
		s.log.Warn("the guest did not come up; booting it again", "after", s.waited)
		s.fallBackToEmulation()
		return true, nil
	case hung && !s.hasSecrets():
		return false, codes.BootFailed.Wrap(fmt.Errorf("%s within %v", endedSecrets, s.totalTimeout))
	case hung:
		return false, codes.BootFailed.Wrap(fmt.Errorf("%s within %v", endedNoBoot, s.totalTimeout))
	case rebooted, m.shutdownReason() == "guest-reset" && agentSeen && !showsKernelPanic(consoleTail.String()):
		return true, nil
	case s.spec.VM.MayPowerOff && wasReady && m.shutdownReason() == "guest-shutdown" && m.killReason() == "" && lastLine(consoleTail.String(), "level=ERROR") == "":
		return false, errSwitchedOff(s.spec.VM) // an agent that gives up logs an error first
	}
	return false, exitReason(m, exit, consoleTail.String())
}

// totalBootTimeout limits the time until a guest's agent answers. After firstBootTimeout the guest
// is booted again: a kernel that hangs during boot never recovers, but usually boots at the next
// attempt (seen once in several thousand emulated boots). A healthy emulated boot can take a minute
// on a busy host.
const (
	totalBootTimeout    = 10 * time.Minute
	firstBootTimeout    = 90 * time.Second
	templateWakeTimeout = 30 * time.Second
)

// awaitExit waits for QEMU to exit, and handles stop requests meanwhile. asked is true after a
// requested stop; hung is true if the guest did not come up.
func (s *shim) awaitExit(ctx context.Context, m *qemuProcess) (asked, hung bool, exit error) {
	left := s.totalTimeout - s.waited
	timeout := min(left, s.firstTimeout+s.waited)
	if s.spec.VM.Fenced {
		timeout = left // it boots only once it has a lease
	} else if m.from != nil {
		timeout = templateWakeTimeout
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
			began, timeout = nil, min(left, templateWakeTimeout)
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
	s.updateStatus(func(st *Status) { st.Phase, st.Ready = Stopping, false })
	return true, false, s.stopQEMU(m, force)
}

// updateStatus applies change. If the status differs, it saves the status and wakes the watchers.
func (s *shim) updateStatus(change func(*Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.status
	change(&s.status)
	// The reason may quote the console, which the guest controls.
	s.status.Reason = guest.ClipReason(s.status.Reason)
	if s.status == before {
		return
	}
	if err := durable.WriteJSON(filepath.Join(s.ownDir(), stateFile), s.status); err != nil {
		s.log.Error("cannot save the state", "err", err)
	}
	for w := range s.watchers {
		wakeup.Send(w)
	}
}

const folderInterval = 5 * time.Second

// watchFolder stops a VM whose run directory was deleted. No Manager could find that VM again, and
// its disk is gone.
func (s *shim) watchFolder(ctx context.Context) {
	for range wakeup.Every(ctx, folderInterval) {
		s.mu.Lock() // see adoptRunDir
		_, err := os.Lstat(filepath.Join(s.ownDir(), lockFile))
		if s.mu.Unlock(); errors.Is(err, os.ErrNotExist) {
			s.log.Error("the run directory is gone; ending the VM")
			s.requestStop(true)
			return
		}
	}
}

func (s *shim) currentStatus() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return showStall(s.status, s.stalled)
}

func (s *shim) makeCgroup() *cgroup {
	vm := s.spec.VM
	if s.from != nil {
		vm.MemoryBytes *= 2 // it is also charged for the template's holes that it fills
	}
	group, err := newCgroup(cgroupRoot, s.spec.cgroupName(s.dir), vm)
	if err != nil {
		s.log.Warn("cannot set all cgroup limits of the VM", "err", err)
	}
	return group
}

func showsKernelPanic(console string) bool { return strings.Contains(console, "Kernel panic") }

func exitReason(m *qemuProcess, exit error, console string) error {
	switch shutdown := m.shutdownReason(); {
	case m.killReason() != "":
		return errors.New(m.killReason())
	case showsKernelPanic(console):
		return codes.KernelPanic.Wrap(errors.New(endedPanic + ": " + lastLine(console, "Kernel panic")))
	case shutdown == "guest-shutdown":
		if line := lastLine(console, "level=ERROR"); line != "" {
			return codes.PoweredOff.Wrap(errors.New(endedPowerOff + ": " + line))
		}
		return codes.PoweredOff.Wrap(errors.New(endedPowerOff))
	case shutdown == "guest-reset":
		return codes.PoweredOff.Wrap(errors.New(endedReset + ": " + lastLine(console, "")))
	case exit == nil:
		return codes.QEMUEnded.Wrap(errors.New(endedQEMU))
	default:
		out := describeExit(exit)
		if line := lastLine(m.stderr.String(), ""); line != "" {
			out = fmt.Errorf("%w: %s", out, line)
		}
		return out
	}
}

// lastLine returns the last non-empty line of s that contains want.
func lastLine(s, want string) string {
	all := strings.Split(s, "\n")
	for i := len(all) - 1; i >= 0; i-- {
		if line := strings.TrimSpace(all[i]); line != "" && strings.Contains(line, want) {
			return line
		}
	}
	return ""
}

type logLines struct {
	log    *slog.Logger
	source string
}

func (l *logLines) Write(p []byte) (int, error) {
	l.log.Info("output", "of", l.source, "text", strings.TrimSpace(string(p)))
	return len(p), nil
}
