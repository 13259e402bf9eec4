package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/p2p/panics"
	"github.com/formthefog/formation/store/run"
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

func (a *agent) startApp(cfg Config, env environment) error {
	users, err := readAccounts()
	if err != nil {
		return err
	}
	acc, err := users.runs(cfg)
	if err != nil {
		return err
	}
	if err := a.volumes.own(cfg.Volumes, acc); err != nil {
		return err
	}
	if err := a.vault.unlock(acc, secretMode(cfg)); err != nil {
		return err
	}
	if err := applyMounts(cfg.Settings, acc); err != nil {
		return err
	}
	if err := cfg.revealArguments(a.vault.env()); err != nil {
		return err
	}
	dir := cfg.Workdir
	if dir == "" {
		dir = "/"
	}
	if err := makeWorkdir(dir, acc); err != nil {
		return fmt.Errorf("workdir: %w", err)
	}
	cmd := command{argv: cfg.Entrypoint, dir: dir, as: acc, image: cfg.Image != ""}
	seen := &evidence{memory: a.memory, ports: cfg.exposedTCP(), sshd: a.sshPID, cpuAt: time.Now()}
	if cmd.image {
		seen.agentPorts = cfg.sshPorts()
	}
	var seat *unitSeat
	switch {
	case len(cfg.Entrypoint) == 0:
	case a.beside != nil:
		seat = newUnitSeat(a.log)
		seen.group = seat.group
	default:
		if seen.group, err = newGroup("/sys/fs/cgroup", "formation-app"); err != nil {
			a.log.Warn("no control group for the application", "error", err)
		}
	}
	variables := func() []string { return env.forEntrypoint(acc, cfg, a.vault.env()...) }
	if cfg.Task != nil {
		return a.prepareTask(cfg, cmd, variables)
	}
	check, err := newCheck(cfg, func(ctx context.Context, argv []string) error {
		probe := cmd
		// Outside its group, where it would pass for a daemon that the application left.
		probe.argv, probe.env, probe.group = argv, variables(), nil
		return a.runCheck(ctx, lendShell(probe))
	}, seen.serves)
	if err != nil {
		return err
	}
	if check != nil && cmd.image && cfg.Health == nil {
		public := slices.ContainsFunc(cfg.Expose, func(p Port) bool { return p.Public })
		check.probe = func(ctx context.Context) error { return seen.servesAny(ctx, !public) }
	}
	a.mu.Lock()
	a.check, a.cond.hasCheck = check, check != nil
	a.evidence, a.healthcheck = seen, cfg.Health != nil
	a.mu.Unlock()
	if a.beside != nil {
		go a.beside.watch(a.appCtx)
	}
	if len(cfg.Entrypoint) == 0 {
		a.startServices()
		return nil
	}
	cmd.group = seen.group
	var ask int
	if cfg.StopSignal != "" {
		if ask, err = run.Signal(cfg.StopSignal); err != nil {
			return fmt.Errorf("stop signal: %w", err)
		}
	}
	app := &entrypoint{
		mask:  a.vault.maskSecrets,
		stop:  syscall.Signal(ask),
		procs: a.procs, cmd: cmd, env: variables, policy: cfg.Restart, tail: newRing(tailBytes),
		report: a.onApp, why: seen.why, seat: seat,
	}
	if seat != nil {
		app.out = io.MultiWriter(seat.out, a.out)
		app.report = func(e appEvent) {
			seat.save(int(app.pid.Load()), e)
			a.onApp(e)
		}
	} else {
		log, err := openLog(cfg, "app.log")
		if err != nil {
			return err
		}
		app.out = io.MultiWriter(log, a.out)
		if cmd.image {
			if err := a.standInFor(app); err != nil {
				return err
			}
		}
	}
	a.tasks.Go(func() {
		if err := a.beside.up(a.appCtx); err != nil && a.appCtx.Err() == nil {
			a.log.Error("services", "error", err)
		}
		a.awaitMesh(cfg)
		app.run(a.appCtx, func() time.Duration {
			a.mu.Lock()
			defer a.mu.Unlock()
			return a.grace
		})
	})
	return nil
}

// startServices is the start of a guest without an entrypoint: what systemd starts is
// all that runs.
func (a *agent) startServices() {
	if a.beside == nil {
		a.onApp(appEvent{running: true, since: time.Now()})
		return
	}
	a.tasks.Go(func() {
		if err := a.beside.up(a.appCtx); err != nil {
			if a.appCtx.Err() == nil {
				a.onApp(appEvent{reason: "the machine's services did not start: " + err.Error()})
			}
			return
		}
		a.survey()
		// systemd has waited for them: there is nothing more to wait for.
		a.onApp(appEvent{running: true, since: time.Now().Add(-settleTime)})
	})
}

func openLog(cfg Config, name string) (*RotatingFile, error) {
	dir := "/var/log/formation"
	if cfg.Image != "" {
		dir = diskHome + "/log" // the image's /var/log may be missing, or a volume
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	return OpenRotatingFile(filepath.Join(dir, name), 1<<20)
}

// runCheck runs a HEALTHCHECK CMD to its end or the context's.
func (a *agent) runCheck(ctx context.Context, cmd command) error {
	said, code, err := a.procs.output(ctx, cmd)
	switch {
	case err != nil && ctx.Err() != nil:
		return errors.New("health check timed out")
	case err != nil:
		return fmt.Errorf("health check: %w", err)
	case code != 0:
		return errors.New(strings.TrimSuffix(fmt.Sprintf("health check exited with code %d: %s", code, telling(a.vault.maskSecrets(said), MaxReason/2)), ": "))
	}
	return nil
}

// onApp takes the supervisor's news. The check runs only while the application
// does, and starts from scratch with it.
func (a *agent) onApp(e appEvent) {
	a.update(func(c *condition) {
		c.app = e
		c.checked, c.passed, c.checkErr = false, false, nil
		if !e.running {
			c.lastExit = e.why + " (it was started again)"
		}
		if a.stopCheck != nil {
			a.stopCheck()
			a.stopCheck = nil
		}
		if !e.running || a.check == nil {
			return
		}
		ctx, cancel := context.WithCancel(a.appCtx)
		a.stopCheck = cancel
		check, syncOnce := a.check, sync.OnceFunc(a.syncAddress) // the node must reach a ready program
		a.tasks.Go(func() {
			watchHealth(ctx, check, func(err error) {
				if err == nil {
					syncOnce()
				}
				a.update(func(c *condition) {
					if ctx.Err() == nil && !sameButTimes(c.checkErr, err) {
						c.checkErr = err
					}
					c.checked = c.checked || ctx.Err() == nil
					c.passed = c.passed || ctx.Err() == nil && err == nil
				})
			})
		})
	})
}

// survey looks at what changes without an event, and publishes what follows.
func (a *agent) survey() {
	a.syncAddress()
	a.mu.Lock()
	seen, healthcheck := a.evidence, a.healthcheck
	a.mu.Unlock()
	note := ""
	if a.memory != nil {
		note = a.memory.latest(time.Now().Add(-remembered))
	}
	if note == "" {
		note = a.beside.problem()
	}
	if note == "" && seen != nil && healthcheck {
		note = seen.unreached()
	}
	disk, busy := cmp.Or(diskFault(diskHome, "disk", "DISK"), diskFault(volumesHome, "disk of volumes", "VOLUME")), seen != nil && seen.busy(time.Now())
	a.update(func(c *condition) { c.disk, c.note, c.busy = disk, note, busy })
}

// remembered is how long the status of a guest that is well tells of a program that
// was ended for want of memory.
const remembered = 10 * time.Minute

// watchMemory tells in the application's output of programs that the kernel ends.
func (a *agent) watchMemory(ctx context.Context) {
	log, err := os.OpenFile("/dev/kmsg", os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		a.log.Warn("the kernel's log cannot be read", "error", err)
		return
	}
	areas, err := os.Open("/proc/iomem")
	if err != nil {
		a.log.Warn("the memory's size is not known", "error", errors.Join(err, log.Close()))
		return
	}
	defer areas.Close()
	a.memory = newMemoryWatch(installedMemory(areas), memoryKills, func(text string) { fmt.Fprintf(a.out, "[%s]\n", text) })
	go a.memory.run(ctx, log)
}

// sshPID is the process of the machine's own SSH server; 0: it does not run.
func (a *agent) sshPID() int {
	if a.beside != nil {
		return a.beside.sshPID()
	}
	if d := a.sshd.Load(); d != nil {
		return int(d.pid.Load())
	}
	return 0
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
