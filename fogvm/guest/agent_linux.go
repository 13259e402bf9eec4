package guest

import (
	"context"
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

	"github.com/formthefog/formation/p2p/panics"
)

// agent is process 1 of a guest after boot, or a process beside systemd.
type agent struct {
	log      *slog.Logger
	procs    *processes
	out      *ring // entrypoint output for the host
	statuses chan Status
	power    chan Power
	tasks    sync.WaitGroup // supervisors; they end when appCtx does
	keys     *keyring
	vault    *vault
	mesh     Mesh // nil: it has none
	volumes  volumes
	memory   *memoryWatch // nil: the kernel's log cannot be read
	sshd     atomic.Pointer[entrypoint]
	task     atomic.Pointer[awaitedTask] // nil: no command is awaited
	address  atomic.Pointer[hostAddress] // nil unless it is an image on the mesh
	beside   *systemd                    // nil: the agent itself is process 1
	// successor: an earlier agent has set the machine up, and has died.
	successor bool

	appCtx  context.Context
	stopApp context.CancelFunc

	mu          sync.Mutex
	cond        condition
	hostKey     string
	meshKey     string
	meshProblem string
	grace       time.Duration
	check       *check
	stopCheck   context.CancelFunc
	recheck     *time.Timer
	config      Config
	environment environment
	imageApp    *entrypoint // nil unless the agent is process 1 and runs an image's entrypoint
	evidence    *evidence   // nil: there is no application yet
	healthcheck bool        // its owner has said how it is checked
}

func newAgent(log *slog.Logger, mesh Mesh) *agent {
	a := &agent{
		log: log, mesh: mesh, volumes: volumes{home: volumesHome, root: "/", log: log}, procs: newProcesses(), out: newRing(LogBufferBytes),
		statuses: make(chan Status, 1), power: make(chan Power, 1), grace: 10 * time.Second,
		keys:  &keyring{write: applyKeys},
		vault: &vault{dir: SecretsDir},
	}
	a.appCtx, a.stopApp = context.WithCancel(context.Background())
	return a
}

// run serves the host until it asks for the end of this run, or the power
// button does.
func (a *agent) run(ctx context.Context) (Power, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	port, err := openPort(10 * time.Second)
	if err != nil {
		return Power{}, err
	}
	info := Info{Version: Version, Kernel: kernelRelease(), CPUs: runtime.NumCPU(), UptimeMillis: uptimeMillis()}
	if a.successor {
		if err := rejoinHost(port); err != nil {
			return Power{}, err
		}
	}
	if a.beside != nil {
		info.Mark = a.beside.mark
	} else {
		go a.signals(ctx)
	}
	a.watchMemory(ctx)
	go a.procs.run(ctx)
	go a.beat(ctx)
	go watchPowerButton(ctx, func() { a.requestPower(Power{}) })
	lost := make(chan error, 1)
	go func() { lost <- serve(ctx, port, info, a.statuses, a) }()
	select {
	case p := <-a.power:
		a.stop(p)
		// Give the host the last status before the channel goes down.
		a.publish()
		if a.beside == nil {
			return p, nil
		}
		if err := a.beside.end(p); err != nil {
			return p, err
		}
		return p, <-lost // the host hears of the guest until the machine has ended
	case err := <-lost:
		if a.successor && !errors.Is(err, io.EOF) {
			return Power{}, err // the next successor calls the host anew
		}
		// One host process owns the channel for the guest's life: without it
		// nobody can ever reach this guest again.
		a.stop(Power{})
		err = fmt.Errorf("host is gone: %w", err)
		if a.beside != nil {
			err = errors.Join(err, a.beside.end(Power{}))
		}
		return Power{}, err
	}
}

// beat repeats the status, which shows the host that the agent lives.
func (a *agent) beat(ctx context.Context) {
	tick := time.NewTicker(StatusInterval / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			a.survey()
		}
	}
}

// control implements handler.
func (a *agent) control(m toGuest) {
	switch {
	case m.Config != nil:
		go a.configure(*m.Config)
	case m.Authorize != nil:
		if err := a.keys.replace(*m.Authorize); err != nil {
			a.log.Error("authorize keys", "error", err)
		}
	case m.Secrets != nil:
		if err := a.vault.replace(*m.Secrets); err != nil {
			a.log.Error("secrets", "error", err)
		}
	case m.Time != 0:
		if err := stepClock(time.Unix(0, m.Time)); err != nil {
			a.log.Error("set time", "error", err)
		}
	case m.Locate != nil:
		if a.mesh != nil {
			a.mesh.Locate(*m.Locate)
		}
	case m.Power != nil:
		a.requestPower(*m.Power)
	}
}

// news implements handler.
func (a *agent) news(ctx context.Context, stream net.Conn) {
	if a.mesh == nil {
		return
	}
	if err := a.mesh.Hear(ctx, stream); err != nil && ctx.Err() == nil {
		a.log.Warn("mesh news ended", "error", err)
	}
}

func (a *agent) requestPower(p Power) {
	select {
	case a.power <- p:
	default: // one is already being carried out
	}
}

// logs implements handler.
func (a *agent) logs(ctx context.Context, w io.Writer) {
	if err := a.out.copyTo(ctx, w); err != nil && ctx.Err() == nil {
		a.log.Warn("log stream ended", "error", err)
	}
}

// configure applies the host's configuration, once per boot.
func (a *agent) configure(cfg Config) {
	a.mu.Lock()
	if a.cond.configured || a.cond.configErr != nil {
		a.mu.Unlock()
		a.log.Error("second configuration ignored")
		return
	}
	a.cond.configured, a.cond.applying = true, true
	a.config = cfg
	a.cond.image, a.cond.startPeriod = cfg.Image != "", time.Duration(cfg.StartPeriod)*time.Second
	a.cond.hasApp = len(cfg.Entrypoint) > 0 || a.beside != nil
	a.mu.Unlock()
	if err := panics.Contained(panics.Guest, func() error { return a.apply(cfg) })(); err != nil {
		a.log.Error("configure", "error", err)
		a.update(func(c *condition) { c.configErr = fmt.Errorf("guest could not be configured: %w", err) })
		return
	}
	a.update(func(c *condition) { c.applying = false })
}

func (a *agent) apply(cfg Config) error {
	switch {
	case cfg.Init == "" || cfg.Init == InitAgent || a.beside != nil:
	case cfg.Init == InitSystemd:
		a.log.Warn("the root has no systemd, so the agent is process 1")
	default:
		return fmt.Errorf("INIT %s is not supported by this agent", cfg.Init)
	}
	env, err := newGuestEnvironment(cfg)
	if err != nil {
		return err
	}
	defer func() {
		if err := diskReserve.close(); err != nil {
			a.log.Warn("disk", "error", err)
		}
	}()
	if !a.successor {
		if err := a.setUpMachine(cfg, env); err != nil {
			return err
		}
	}
	if err := a.keys.configure(cfg); err != nil {
		return err
	}
	a.mu.Lock()
	a.environment = env
	a.mu.Unlock()
	switch {
	case cfg.Mesh == nil || a.mesh == nil:
	case cfg.Image != "":
		a.joinMeshFirst(cfg)
	default:
		a.tasks.Go(func() { a.joinMesh(cfg) })
	}
	a.tasks.Go(func() { a.joinBridge(cfg) })
	if err := a.startSSH(cfg, env); err != nil {
		a.log.Warn("no ssh", "reason", err)
	}
	if a.beside != nil && !a.successor {
		if err := a.beside.handOver(cfg, env); err != nil {
			return err
		}
	}
	return a.startApp(cfg, env)
}

// setUpMachine takes the steps that are due once in a boot.
func (a *agent) setUpMachine(cfg Config, env environment) error {
	for _, step := range []func() error{
		func() error { return applyHostname(cfg) },
		applyMachineID,
		func() error { return a.volumes.mount(cfg.Volumes) },
		func() error { return applyUsers(cfg) },
		a.makeWanted,
		func() error { return applyEnvironment(cfg, env) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// joinMesh makes the guest a peer. Without the mesh it runs all the same, and says
// why it has none.
func (a *agent) joinMesh(cfg Config) {
	problem := func(text string) {
		if text != "" {
			a.log.Warn("mesh", "problem", text)
		}
		a.mu.Lock()
		a.meshProblem = ClipReason(text)
		a.mu.Unlock()
		a.publish()
	}
	defer panics.Contain(panics.Guest, func(err error) { problem(err.Error()) })
	key, err := a.mesh.Start(a.appCtx, cfg, problem)
	if err != nil {
		problem(err.Error())
		return
	}
	a.mu.Lock()
	a.meshKey = key
	a.mu.Unlock()
	a.publish()
}

// update changes the condition and publishes what follows.
func (a *agent) update(change func(*condition)) {
	a.mu.Lock()
	change(&a.cond)
	a.mu.Unlock()
	a.publish()
}

// publish puts the current status into the channel; an unsent older one is
// replaced.
func (a *agent) publish() {
	a.mu.Lock()
	defer a.mu.Unlock()
	s, recheck := a.cond.verdict(time.Now())
	if s.Phase == PhaseReady {
		a.cond.wasReady = true
	}
	s.SSHHostKey, s.MeshKey, s.MeshProblem = a.hostKey, a.meshKey, a.meshProblem
	s.Reason = ClipReason(s.Reason)
	s.Disk, s.Volumes = usedDisk(diskHome), usedDisk(volumesHome)
	if a.recheck != nil {
		a.recheck.Stop()
	}
	if recheck > 0 {
		a.recheck = time.AfterFunc(recheck, a.publish)
	}
	select {
	case <-a.statuses:
	default:
	}
	a.statuses <- s // has room: only this function sends, under the lock
}

// stop ends the application and everything else, and puts the disk in order.
func (a *agent) stop(p Power) {
	a.update(func(c *condition) {
		c.stopping = true
		if p.GraceSeconds > 0 {
			a.grace = time.Duration(p.GraceSeconds) * time.Second
		}
	})
	a.stopApp()
	a.tasks.Wait()
	if a.beside == nil {
		endAllProcesses(2 * time.Second)
	}
	unix.Sync()
}

// openPort finds the control channel's device and opens it.
func openPort(limit time.Duration) (io.ReadWriteCloser, error) {
	deadline := time.Now().Add(limit)
	for {
		names, err := filepath.Glob("/sys/class/virtio-ports/*/name")
		if err != nil {
			return nil, err
		}
		for _, n := range names {
			data, err := os.ReadFile(n)
			if err == nil && strings.TrimSpace(string(data)) == PortName {
				f, err := os.OpenFile("/dev/"+filepath.Base(filepath.Dir(n)), os.O_RDWR, 0)
				if err != nil {
					return nil, err
				}
				return f, nil
			}
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("no virtio-serial port %s after %s", PortName, limit)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

var _ handler = (*agent)(nil)
