package guest

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/freemem"
	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/secretstore"
	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/fogvm/guestwire/jobtable"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// agent serves the host. It runs as process 1 of a guest, or as a process beside systemd.
type agent struct {
	log        *slog.Logger
	procs      *process.Reaper
	output     *applog.Buffer // entrypoint output for the host
	statuses   chan guestwire.Status
	power      chan guestwire.Power
	headroom   chan int64
	ready      chan struct{}  // wakes syncOften
	firstReady chan time.Time // gets the moment at which the app is first ready
	workers    sync.WaitGroup // supervisors and joiners; they end with appCtx
	keys       *login.Keyring
	secrets    *secretstore.Store
	private    privateFiles
	mesh       Mesh // nil: no mesh
	jobs       jobtable.Table
	detached   sync.Map // of *detachedCommand, by PID
	volumes    volumes
	memory     *diagnose.MemoryWatch // nil: the kernel log is unreadable
	sshd       atomic.Pointer[supervisor]
	task       atomic.Pointer[awaitedTask]  // nil: no task waits for its command
	address    atomic.Pointer[hostAddress]  // nil unless the guest runs an image on the mesh
	services   atomic.Pointer[serviceGroup] // nil without Config.Services
	written    atomic.Pointer[written.Disk] // nil: the agent does not follow what the programs write
	looking    sync.Mutex                   // held by lookAtDisk, so that no older result overtakes a newer one
	systemd    *systemd                     // nil: the agent itself is process 1
	// mayStart is nil unless this is the agent of a Service; see awaitTurn.
	mayStart chan struct{}
	// isSuccessor is set if an earlier agent set the VM up and then died.
	isSuccessor bool
	// hasNewHost is set from a live move until the new host's configuration.
	hasNewHost atomic.Bool
	// unsyncedSeconds is guestwire.Status.UnsyncedSeconds.
	unsyncedSeconds atomic.Int32

	appCtx  context.Context
	stopApp context.CancelFunc

	mu             sync.Mutex
	cond           condition
	hostKey        string
	meshKey        string
	meshProblem    string
	grace          time.Duration
	check          *health.Check
	stopCheck      context.CancelFunc
	recheck        *time.Timer
	config         guestwire.Config
	environment    login.Environment
	appCommand     func() process.Command // without arguments; nil: no application yet
	imageApp       *supervisor            // nil unless the agent is process 1 and runs an image's entrypoint
	diagnoser      *diagnoser             // nil: no application yet
	hasHealthcheck bool                   // the pack has a HEALTHCHECK
}

func newAgent(log *slog.Logger, mesh Mesh) *agent {
	a := &agent{
		log: log, mesh: mesh, volumes: volumes{home: volumesHome, root: "/", log: log},
		procs: process.NewReaper(), output: applog.NewBuffer(guestwire.LogBufferBytes),
		statuses: make(chan guestwire.Status, 1), power: make(chan guestwire.Power, 1), headroom: make(chan int64, 1), grace: 10 * time.Second,
		ready: make(chan struct{}, 1), firstReady: make(chan time.Time, 1),
		keys:    &login.Keyring{Write: applyKeys},
		secrets: &secretstore.Store{Dir: guestwire.SecretsDir}, private: privateFiles{root: "/", disk: guestwire.DiskHome},
	}
	a.appCtx, a.stopApp = context.WithCancel(context.Background())
	return a
}

// hostLink connects an agent to its host. serve then runs until ctx or the connection ends.
type hostLink func(*agent) (serve func(ctx context.Context) error, err error)

// SystemInfo returns the hello of this system, without marks.
func SystemInfo() guestwire.Info {
	return guestwire.Info{Version: guestwire.Version, Kernel: kernelRelease(), CPUs: runtime.NumCPU(), UptimeMillis: uptimeMillis()}
}

// linkByPort is the hostLink of an ordinary guest, which obeys whoever has the other end of its virtio port.
func linkByPort(a *agent) (func(context.Context) error, error) {
	port, err := openPort(10 * time.Second)
	if err != nil {
		return nil, err
	}
	info, mark := SystemInfo(), guestwire.NewMark()
	switch {
	case a.isSuccessor:
		if mark, err = rejoinHost(port); err != nil {
			return nil, err
		}
	case a.systemd != nil:
		a.systemd.mark = hex.EncodeToString(mark)
	}
	info.HostMark = guestwire.HostMarkOf(mark)
	if a.systemd != nil {
		info.Mark = hex.EncodeToString(mark)
	}
	return func(ctx context.Context) error { return guestwire.ServeHosts(ctx, port, info, a.statuses, a) }, nil
}

// run serves the host until the host or the power button requests a shutdown or reboot.
func (a *agent) run(ctx context.Context, link hostLink) (guestwire.Power, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	serve, err := link(a)
	if err != nil {
		return guestwire.Power{}, err
	}
	if a.systemd == nil {
		go a.handleSignals(ctx)
	}
	a.watchMemory(ctx)
	go a.procs.Run(ctx)
	go a.sendHeartbeats(ctx)
	go a.trimRegularly(ctx)
	go watchPowerButton(ctx, func() { a.requestPower(guestwire.Power{}) })
	lost := make(chan error, 1)
	go func() { lost <- serve(ctx) }()
	select {
	case p := <-a.power:
		a.stopPrograms(p)
		// Send the host the last status before the channel closes.
		a.publishStatus()
		if a.systemd == nil {
			return p, nil
		}
		if err := a.systemd.requestPower(p); err != nil {
			return p, err
		}
		return p, <-lost // keep reporting to the host until the VM ends
	case err := <-lost:
		if a.isSuccessor && !errors.Is(err, io.EOF) {
			return guestwire.Power{}, err // the next successor connects to the host again
		}
		// A live move never closes the channel. So the host's process is gone, and nobody can reach
		// this guest again.
		a.stopPrograms(guestwire.Power{})
		err = fmt.Errorf("lost the connection to the host: %w", err)
		if a.systemd != nil {
			err = errors.Join(err, a.systemd.requestPower(guestwire.Power{}))
		}
		return guestwire.Power{}, err
	}
}

// sendHeartbeats repeats the status, so that the host knows that the agent is alive.
func (a *agent) sendHeartbeats(ctx context.Context) {
	for range wakeup.Every(ctx, guestwire.StatusInterval/2) {
		a.refreshStatus()
	}
}

func (a *agent) HandleControl(m guestwire.Control) {
	switch {
	case m.Config != nil && a.hasNewHost.Swap(false):
		a.followMove(*m.Config)
	case m.Config != nil:
		go a.configure(*m.Config)
	case m.Authorize != nil:
		if err := a.keys.ReplaceOwnerKeys(*m.Authorize); err != nil {
			a.log.Error("authorize keys", "err", err)
		}
		go a.services.Load().updateAccess()
	case m.Secrets != nil:
		if err := errors.Join(a.secrets.ReplaceAll(*m.Secrets), a.private.receive(*m.Secrets)); err != nil {
			a.log.Error("secrets", "err", err)
		}
		go a.services.Load().updateAccess()
	case m.Time != 0:
		if err := StepClock(time.Unix(0, m.Time)); err != nil {
			a.log.Error("set time", "err", err)
		}
	case m.Headroom != nil:
		select {
		case a.headroom <- *m.Headroom:
		default: // the host repeats it
		}
	case m.Locate != nil:
		if a.mesh != nil {
			a.mesh.Locate(*m.Locate)
		}
	case m.Statements != nil:
		if mesh, ok := a.mesh.(MeshLearner); ok {
			mesh.Learn(m.Statements)
		}
	case m.Start:
		wakeup.Send(a.mayStart)
	case m.Power != nil:
		a.requestPower(*m.Power)
	}
}

func (a *agent) ServeMesh(ctx context.Context, stream net.Conn) {
	if a.mesh == nil {
		return
	}
	if err := a.mesh.Hear(ctx, stream); err != nil && ctx.Err() == nil {
		a.log.Warn("mesh update stream ended", "err", err)
	}
}

func (a *agent) requestPower(p guestwire.Power) {
	wakeup.TryPut(a.power, p) // unless a request is already pending
}

func (a *agent) ServeLogs(ctx context.Context, w io.Writer) {
	if err := a.output.CopyTo(ctx, w); err != nil && ctx.Err() == nil {
		a.log.Warn("log stream ended", "err", err)
	}
}

// configure applies the host's configuration, once per boot.
func (a *agent) configure(cfg guestwire.Config) {
	a.mu.Lock()
	if a.cond.configured || a.cond.configErr != nil {
		a.mu.Unlock()
		a.log.Error("second configuration ignored")
		return
	}
	a.cond.configured, a.cond.applying = true, true
	a.config = cfg
	a.cond.image, a.cond.startPeriod = cfg.Image != "", time.Duration(cfg.StartPeriod)*time.Second
	a.cond.hasApp, a.cond.hold = len(cfg.Entrypoint) > 0 || a.systemd != nil, cfg.Hold
	a.mu.Unlock()
	if err := panics.Contained(panics.Guest, func() error { return a.applyConfig(cfg) })(); errors.Is(err, written.ErrFitAgain) {
		a.log.Info("rebooting", "reason", err)
		a.requestPower(guestwire.Power{Reboot: true})
		return
	} else if _, isConflict := errors.AsType[written.ConflictError](err); isConflict {
		a.updateCondition(func(c *condition) { c.configErr, c.written = codes.Conflict.Wrap(err), codes.WrittenData })
		return
	} else if err != nil {
		a.log.Error("configure", "err", err)
		a.updateCondition(func(c *condition) { c.configErr = fmt.Errorf("guest could not be configured: %w", err) })
		return
	}
	a.updateCondition(func(c *condition) { c.applying = false })
}

func (a *agent) applyConfig(cfg guestwire.Config) error {
	switch {
	case cfg.Init == "" || cfg.Init == guestwire.InitAgent || a.systemd != nil:
	case cfg.Init == guestwire.InitSystemd:
		a.log.Warn("the root file system has no systemd, so the agent is process 1")
	default:
		return fmt.Errorf("INIT %s is not supported by this agent", cfg.Init)
	}
	env, err := login.NewGuestEnvironment(cfg)
	if err != nil {
		return err
	}
	defer func() {
		if err := diskReserve.restore(); err != nil {
			a.log.Warn("disk", "err", err)
		}
	}()
	if cfg.SyncsOften {
		a.syncOften(a.appCtx, len(cfg.Services) > 0)
	}
	if a.mayStart == nil { // otherwise this is the agent of one service
		a.workers.Go(func() { a.returnFreeMemory(cfg) })
	}
	if len(cfg.Services) > 0 {
		return a.startServiceGroup(cfg)
	}
	if err := a.beginWriting(cfg); err != nil {
		return err
	}
	if err := a.private.expect(cfg.PrivateFiles); err != nil {
		return err
	}
	if !a.isSuccessor {
		if err := a.setUpVM(cfg, env); err != nil {
			return err
		}
	}
	if a.mayStart == nil {
		a.protectCommits()
	}
	if err := a.keys.ApplyConfig(cfg); err != nil {
		return err
	}
	a.mu.Lock()
	a.environment = env
	a.mu.Unlock()
	switch {
	case cfg.Mesh == nil || a.mesh == nil:
	case cfg.Image != "":
		a.joinMeshFirst(cfg)
	case behindGate: // the gate denies the mesh's names, so programs must not ask it first
		LoadModules("/", "wireguard")
		a.joinMesh(cfg)
	default:
		a.workers.Go(func() { a.joinMesh(cfg) })
	}
	a.workers.Go(func() { a.joinBridge(cfg) })
	if err := a.startSSH(cfg, env); err != nil {
		a.log.Warn("SSH server not started", "reason", err)
	}
	if a.systemd != nil && !a.isSuccessor {
		if err := a.systemd.handOver(cfg, env); err != nil {
			return err
		}
	}
	return a.startApp(cfg, env)
}

func (a *agent) returnFreeMemory(cfg guestwire.Config) {
	root := "/"
	if cfg.Image != "" || len(cfg.Services) > 0 {
		root = toolboxRoot
	}
	if err := freemem.Return(a.appCtx, a.headroom, func(module string) { LoadModules(root, module) }); err != nil {
		a.log.Warn("cannot return all free memory to the host", "err", err)
	}
}

// setUpVM runs the steps that are needed only once per boot.
func (a *agent) setUpVM(cfg guestwire.Config, env login.Environment) error {
	for _, step := range []func() error{
		func() error { return claimDisk(guestwire.DiskHome, "/", cfg) },
		func() error { return applyHostname(cfg) },
		applyMachineID,
		func() error { return applySysctls("/proc/sys", cfg.Sysctls) },
		func() error { return a.mountVolumes(cfg) },
		func() error { return applyUsers(cfg) },
		a.makeRuntimeFiles,
		func() error { return applyEnvironment(cfg, env) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// joinMesh makes the guest a mesh peer. If that fails, the guest runs on and reports why.
func (a *agent) joinMesh(cfg guestwire.Config) {
	problem := func(text string) {
		if text != "" {
			a.log.Warn("mesh", "problem", text)
		}
		a.mu.Lock()
		a.meshProblem = guestwire.ClipReason(text)
		a.mu.Unlock()
		a.publishStatus()
	}
	defer panics.Contain(panics.Guest, func(err error) { problem(err.Error()) })
	// Programs that are stopping still need their peers and names, so the mesh ends with the VM.
	key, err := a.mesh.Start(context.WithoutCancel(a.appCtx), cfg, problem)
	if err != nil {
		problem(err.Error())
		return
	}
	a.mu.Lock()
	a.meshKey = key
	a.mu.Unlock()
	a.publishStatus()
}

// updateCondition applies change under the lock, and publishes the resulting status.
func (a *agent) updateCondition(change func(*condition)) {
	a.mu.Lock()
	change(&a.cond)
	a.mu.Unlock()
	a.publishStatus()
}

// publishStatus queues the current status for the host. It replaces an unsent older status.
func (a *agent) publishStatus() {
	a.mu.Lock()
	defer a.mu.Unlock()
	s, recheck := a.cond.computeStatus(time.Now())
	if s.Phase == guestwire.PhaseReady {
		if !a.cond.wasReady {
			wakeup.TryPut(a.firstReady, time.Now())
		}
		a.cond.wasReady = true
		wakeup.Send(a.ready)
	}
	s.SSHHostKey, s.MeshKey, s.MeshProblem, s.MeshFollows = a.hostKey, a.meshKey, a.meshProblem, true
	s.Prepared, s.Started = a.cond.prepared, a.cond.prepared && a.cond.app != appEvent{}
	s.Reason = guestwire.ClipReason(s.Reason)
	s.Disk, s.Volumes = measureDiskUse(guestwire.DiskHome), measureDiskUse(volumesHome)
	s.Written, s.HasWrittenAll = a.cond.written, a.cond.hasWrittenAll
	s.UnsyncedSeconds = int(a.unsyncedSeconds.Load())
	if a.recheck != nil {
		a.recheck.Stop()
	}
	if recheck > 0 {
		a.recheck = time.AfterFunc(recheck, a.publishStatus)
	}
	select {
	case <-a.statuses:
	default:
	}
	a.statuses <- s // never blocks: only this function sends, under the lock
}

// stopPrograms stops the application (as process 1, every program), and syncs the disks.
func (a *agent) stopPrograms(p guestwire.Power) {
	a.updateCondition(func(c *condition) {
		c.stopping = true
		if seconds := cmp.Or(p.GraceSeconds, a.config.StopTimeout); seconds > 0 {
			a.grace = time.Duration(seconds) * time.Second
		}
	})
	a.stopApp()
	a.workers.Wait()
	switch {
	case a.systemd != nil:
	case behindGate && a.mayStart == nil:
		endAllButGate(2 * time.Second)
	default:
		endAllProcesses(2 * time.Second)
	}
	a.endWriting()
	unix.Sync()
	if a.mayStart == nil { // else the VM's agent does
		a.trimBeforeShutdown()
	}
}

func openPort(limit time.Duration) (*os.File, error) {
	deadline := time.Now().Add(limit)
	for {
		names, _ := filepath.Glob("/sys/class/virtio-ports/*/name") // fails only for a bad pattern
		for _, n := range names {
			data, err := os.ReadFile(n)
			if err == nil && strings.TrimSpace(string(data)) == guestwire.PortName {
				return os.OpenFile("/dev/"+filepath.Base(filepath.Dir(n)), os.O_RDWR, 0)
			}
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("no virtio-serial port %s after %s", guestwire.PortName, limit)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

var _ guestwire.MovingHandler = (*agent)(nil)
