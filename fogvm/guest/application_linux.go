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

	"github.com/formthefog/formation/store/run"
)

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
