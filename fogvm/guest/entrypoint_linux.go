package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/secretstore"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/run"
)

func (a *agent) startApp(cfg guestwire.Config, env login.Environment) error {
	users, err := readAccounts()
	if err != nil {
		return err
	}
	acc, err := users.EntrypointAccount(cfg)
	if err != nil {
		return err
	}
	if err := a.volumes.chownNew(listOwnedVolumes(cfg, listVolumes(cfg)), acc); err != nil {
		return err
	}
	if err := a.secrets.SetReader(acc, secretstore.FileMode(cfg)); err != nil {
		return err
	}
	mounts, err := a.mergeSeeds(cfg, acc)
	if err != nil {
		return err
	}
	if err := applyMounts(mounts, acc); err != nil {
		return err
	}
	if err := revealArguments(&cfg, a.secrets.EnvVariables()); err != nil {
		return err
	}
	dir := cmp.Or(cfg.Workdir, "/")
	if err := makeWorkdir(dir, acc); err != nil {
		return fmt.Errorf("workdir: %w", err)
	}
	if err := a.volumes.allowLinks(); err != nil {
		return fmt.Errorf("allow links in the volumes: %w", err)
	}
	if err := raiseHardLimits(cfg.Ulimits); err != nil {
		return err
	}
	cmd := process.Command{Argv: cfg.Entrypoint, Dir: dir, As: acc, Image: cfg.Image != "", Launcher: limitsLauncher(cfg.Settings)}
	diag := &diagnoser{memory: a.memory, ports: cfg.ExposedTCP(), sshPID: a.sshPID, cpuAt: time.Now()}
	if cmd.Image {
		diag.agentPorts = sshPorts(cfg)
	}
	var unit *appUnit
	switch {
	case len(cfg.Entrypoint) == 0:
	case a.systemd != nil:
		unit = newAppUnit(a.log)
		diag.group = unit.group
	default:
		if diag.group, err = process.NewCgroup("/sys/fs/cgroup", "formation-app"); err != nil {
			a.log.Warn("no control group for the application", "err", err)
		}
	}
	variables := func() []string { return env.ForEntrypoint(acc, cfg, a.secrets.EnvVariables()...) }
	if cfg.Task != nil {
		return a.prepareTask(cfg, cmd, variables)
	}
	check, err := health.NewCheck(cfg, func(ctx context.Context, argv []string) error {
		probe := cmd
		// Run outside the application's cgroup, where the check would look like a daemon.
		probe.Argv, probe.Env, probe.Group = argv, variables(), nil
		return a.runCheck(ctx, withToolboxShell(probe))
	}, diag.checkPort)
	if err != nil {
		return err
	}
	if check != nil && cmd.Image && cfg.Health == nil {
		public := slices.ContainsFunc(cfg.Expose, func(p guestwire.Port) bool { return p.Public })
		check.Probe = func(ctx context.Context) error { return diag.checkAnyPort(ctx, !public) }
	}
	a.mu.Lock()
	a.check, a.cond.hasCheck = check, check != nil
	if check == nil && len(cfg.ImagePorts) > 0 {
		a.check, a.cond.awaitsPort = health.AnyPortOf(cfg.ImagePorts), true
	}
	a.appCommand = func() process.Command {
		return process.Command{Dir: dir, As: acc, Image: cfg.Image != "", Env: variables(), Launcher: limitsLauncher(cfg.Settings)}
	}
	a.diagnoser, a.hasHealthcheck = diag, cfg.Health != nil
	a.mu.Unlock()
	a.followWriting(acc)
	if a.systemd != nil {
		go a.systemd.watchUnits(a.appCtx)
	}
	if len(cfg.Entrypoint) == 0 {
		a.startServices()
		return nil
	}
	cmd.Group = diag.group
	var stopSignal int
	if cfg.StopSignal != "" {
		if stopSignal, err = run.Signal(cfg.StopSignal); err != nil {
			return fmt.Errorf("stop signal: %w", err)
		}
	}
	app := &supervisor{
		mask:       a.secrets.MaskSecrets,
		stopSignal: syscall.Signal(stopSignal),
		procs:      a.procs, cmd: cmd, env: variables, restartRule: cfg.Restart,
		report: a.onAppEvent, explain: diag.explainExit, unit: unit,
		overdue: func() { a.updateCondition(func(c *condition) { c.overdue = true }) },
	}
	app.cmd.OpenInput, app.cmd.OwnTerminal = cfg.Input == run.InputOpen, cfg.Input == run.InputTerminal
	if unit != nil {
		app.out = io.MultiWriter(unit.out, a.output)
		app.report = func(e appEvent) {
			unit.saveRun(int(app.pid.Load()), e)
			a.onAppEvent(e)
		}
	} else {
		app.out = a.output
		if !cfg.IsLocked() { // /var/log may be a volume, which the owner can read and fill with links
			log, err := openLog(cfg, "app.log")
			if err != nil {
				return err
			}
			app.out = io.MultiWriter(log, a.output)
		}
		if cmd.Image {
			if err := a.forwardPID1ToApp(app); err != nil {
				return err
			}
		}
	}
	ended, err := a.limitToOneRun(app, cfg)
	if err != nil {
		return err
	} else if ended != nil {
		a.onAppEvent(ended.asEvent())
		return nil
	}
	a.workers.Go(func() {
		if err := a.systemd.awaitServices(a.appCtx); err != nil && a.appCtx.Err() == nil {
			a.log.Error("services", "err", err)
		}
		a.awaitMesh(cfg)
		if !a.awaitTurn() {
			return
		}
		a.runApp(app, cfg)
	})
	return nil
}

// startServices starts a guest without an entrypoint. Only the services of systemd run in it.
func (a *agent) startServices() {
	if a.systemd == nil {
		a.workers.Go(func() {
			if a.awaitTurn() {
				a.onAppEvent(appEvent{running: true, since: time.Now()})
			}
		})
		return
	}
	a.workers.Go(func() {
		if err := a.systemd.awaitServices(a.appCtx); err != nil {
			if a.appCtx.Err() == nil {
				a.onAppEvent(appEvent{why: codes.Why{Code: codes.CouldNotStart}, reason: "the VM's services did not start: " + err.Error()})
			}
			return
		}
		a.refreshStatus()
		// systemd has already waited for the services, so skip settleTime.
		a.onAppEvent(appEvent{running: true, since: time.Now().Add(-settleTime)})
	})
}

func openLog(cfg guestwire.Config, name string) (*logfile.RotatingFile, error) {
	dir := "/var/log/formation"
	if cfg.Image != "" {
		dir = guestwire.DiskHome + "/log" // the image's /var/log may be missing, or a volume
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	return logfile.OpenRotatingFile(filepath.Join(dir, name), 1<<20)
}

func (a *agent) runCheck(ctx context.Context, cmd process.Command) error {
	output, code, err := a.procs.RunForOutput(ctx, cmd)
	switch {
	case err != nil && ctx.Err() != nil:
		return errors.New("health check timed out")
	case err != nil:
		return fmt.Errorf("health check: %w", err)
	case code != 0:
		return errors.New(strings.TrimSuffix(fmt.Sprintf("health check exited with code %d: %s",
			code, applog.Summarize(a.secrets.MaskSecrets(output), guestwire.MaxReason/2)), ": "))
	}
	return nil
}

// onAppEvent records an event of the supervisor. The health check runs only while the application
// runs, and starts over at each restart.
func (a *agent) onAppEvent(e appEvent) {
	a.updateCondition(func(c *condition) {
		c.app = e
		c.checked, c.passed, c.checkErr = false, false, nil
		if !e.running {
			c.lastWhy, c.lastExit = e.why, e.cause+" (restarted)"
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
		check, syncOnce := a.check, sync.OnceFunc(a.syncAddress) // the node must be able to reach a ready program
		a.workers.Go(func() {
			health.Watch(ctx, check, func(err error) {
				if err == nil {
					syncOnce()
				}
				a.updateCondition(func(c *condition) {
					if ctx.Err() == nil && !health.EqualExceptDurations(c.checkErr, err) {
						c.checkErr = err
					}
					c.checked = c.checked || ctx.Err() == nil
					c.passed = c.passed || ctx.Err() == nil && err == nil
				})
			})
		})
	})
}

// refreshStatus polls the state that changes without an event, and publishes the status.
func (a *agent) refreshStatus() {
	a.syncAddress()
	a.mu.Lock()
	diag, healthcheck := a.diagnoser, a.hasHealthcheck
	a.mu.Unlock()
	code, note := codes.OutOfMemory, ""
	if a.memory != nil {
		note = a.memory.LastKillSince(time.Now().Add(-oomNoticeTime))
	}
	if note == "" && a.private.areMissing() {
		code, note = codes.Other, reasonNoPrivateFiles
	}
	if note == "" {
		code, note = codes.Other, a.systemd.failedUnitsReason()
	}
	if note == "" && diag != nil && healthcheck {
		code, note = codes.PortUnreachable, diag.explainLoopbackPort()
	}
	disk := cmp.Or(diagnose.DescribeFullDisk(guestwire.DiskHome, "disk", "DISK"), diagnose.DescribeFullDisk(volumesHome, "volume disk", "VOLUME"))
	a.updateCondition(func(c *condition) {
		c.diskProblem, c.noteCode, c.note = disk, code, note
		if diag != nil {
			c.noteLoad(time.Now(), diag.measureLoad(time.Now()))
		}
	})
}

// oomNoticeTime is how long the status of a healthy guest mentions an out-of-memory kill.
const oomNoticeTime = 10 * time.Minute

// watchMemory reports the kernel's out-of-memory kills in the application's output.
func (a *agent) watchMemory(ctx context.Context) {
	log, err := os.OpenFile("/dev/kmsg", os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		a.log.Warn("cannot read the kernel log", "err", err)
		return
	}
	areas, err := os.Open("/proc/iomem")
	if err != nil {
		a.log.Warn("cannot read the memory size", "err", errors.Join(err, log.Close()))
		return
	}
	defer areas.Close()
	a.memory = diagnose.NewMemoryWatch(diagnose.InstalledMemory(areas), diagnose.CountOOMKills, func(text string) { fmt.Fprintf(a.output, "[%s]\n", text) })
	go a.memory.Run(ctx, log)
}

// sshPID returns the PID of the VM's SSH server, or 0 if it does not run.
func (a *agent) sshPID() int {
	if a.systemd != nil {
		return a.systemd.sshPID()
	}
	if d := a.sshd.Load(); d != nil {
		return int(d.pid.Load())
	}
	return 0
}

// awaitMesh delays the program of a project or task until it can reach its peers by name. Many such
// programs exit when their first lookup fails. If the wait fails, the program starts anyway, and
// its log explains why names may not work.
func (a *agent) awaitMesh(cfg guestwire.Config) {
	waiter, ok := a.mesh.(MeshWaiter)
	if !ok || cfg.Mesh == nil || a.isSuccessor || cfg.Project == "" && cfg.Task == nil {
		return
	}
	if err := waiter.Await(a.appCtx); err != nil && a.appCtx.Err() == nil {
		fmt.Fprintf(a.output, "[starting although other instances may be unreachable: %v]\n", err)
	}
}
