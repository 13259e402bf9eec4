package guest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// serviceGroup runs the services that share a VM. It is the host of one agent for each of them, so
// a service has the same supervisor, checks, sessions and SSH server as an image that runs alone.
type serviceGroup struct {
	vm               *agent
	members          []*member // dependencies first
	network          *serviceNetwork
	release          string // identifies the configuration, for provenMark
	runs             endedRuns
	refusesConflicts bool // as in the VM's configuration

	prepared chan struct{} // closed once the mounts of all services and the network are ready
	sending  sync.Mutex    // orders the secrets and keys that go to the agents

	mu      sync.Mutex
	changed chan struct{}            // closed and replaced whenever a status changes
	proven  bool                     // see combineStatuses
	written map[string]codes.Written // by folder in serviceDisks
	// bootEnds limits how long a proven release waits for its backends after a boot. Their visitors would get errors.
	bootEnds time.Time
}

// member is a service while the VM runs. serviceGroup.mu protects serviceState and the last four fields.
type member struct {
	serviceState
	log        *applog.LinePrefixer
	restart    chan struct{}
	ended      chan struct{}   // closed once it has stopped for the VM's shutdown
	outcome    *runOutcome     // nil unless its one run has ended; only runAgent uses it after the boot
	conn       *guestwire.Conn // nil while it has no agent
	pid        int             // of that agent
	hasStarted bool            // so a restart does not wait for its dependencies
	isWriting  bool            // its agent has reported on the disk, but not for the last time
}

// provenMark names the release whose services have all been ready on this disk.
const provenMark = guestwire.DiskHome + "/proven"

// startServiceGroup is ApplyConfig for a VM with Config.Services.
func (a *agent) startServiceGroup(cfg guestwire.Config) error {
	text, err := json.Marshal(cfg.Services)
	if err != nil {
		return err
	}
	g := &serviceGroup{
		vm: a, refusesConflicts: cfg.RefusesConflicts, prepared: make(chan struct{}), changed: make(chan struct{}), release: fmt.Sprintf("%x", sha256.Sum256(text)),
	}
	if variables, err := guestwire.BundledVariables(a.secrets.ListAll()); err == nil {
		sum := sha256.Sum256(fmt.Append(nil, variables))
		g.release += fmt.Sprintf(" %x", sum[:2]) // too short to confirm a guessed password
	}
	g.proven, g.bootEnds = fileMatches(provenMark, g.release, 0o600), time.Now().Add(longestPortWait)
	cfg.Services = assignSeeds(cfg.Services)
	for i := range cfg.Services {
		s := &cfg.Services[i]
		g.members = append(g.members, &member{
			Service: s, status: guestwire.Status{Phase: guestwire.PhaseStarting}, log: &applog.LinePrefixer{Prefix: guestwire.LogPrefix(s.Name), Out: a.output},
			restart: make(chan struct{}, 1), ended: make(chan struct{}),
		})
	}
	if err := claimDisk(guestwire.DiskHome, "/", cfg); err != nil {
		return err
	}
	hostKey, err := installHostKey(cfg.SSHHostKeySeed)
	if err != nil {
		return err
	}
	// All services answer with the key that the VM publishes.
	if text, err = os.ReadFile(guestwire.HostKeyPath); err == nil {
		cfg.SSHHostKeySeed, err = guestwire.ParseHostKey(text)
	}
	if err != nil {
		return err
	}
	if err := errors.Join(applyHostname(cfg), a.keys.ApplyConfig(cfg), a.mountServices(cfg)); err != nil {
		return err
	}
	a.protectCommits()
	if g.written, err = readServicesWritten(serviceDisks); !a.warnOfDisk(err) {
		g.written[""] = codes.WrittenData
	}
	g.runs = endedRunsOf(cfg)
	if err := g.loadOutcomes(); err != nil {
		return err
	}
	if cfg.Mesh != nil && a.mesh != nil {
		a.joinMeshFirst(cfg)
		a.address.Store(nil) // no program listens on the VM's own addresses
	}
	a.workers.Go(func() { a.joinBridge(cfg) })
	if g.network, err = newServiceNetwork(cfg); err != nil {
		return fmt.Errorf("network of the services: %w", err)
	}
	if err := g.network.openGate(a.appCtx); err != nil {
		return err
	}
	a.mu.Lock()
	a.hostKey = hostKey
	a.mu.Unlock()
	a.services.Store(g)
	g.setStatus(g.members[0], guestwire.Status{Phase: guestwire.PhaseStarting})
	a.workers.Go(func() {
		// One at a time, because they fill the same volumes. No program runs meanwhile.
		for _, m := range g.members {
			a.workers.Go(func() { g.supervise(a.appCtx, m) })
			g.awaitChange(a.appCtx, func() bool { return m.Stopped || m.status.Prepared || m.status.Phase != guestwire.PhaseStarting })
		}
		a.awaitMesh(cfg)
		g.routePorts()
		close(g.prepared)
	})
	return nil
}

// awaitChange calls done, with g.mu held, after each change until it returns true. It returns false
// if ctx ends first.
func (g *serviceGroup) awaitChange(ctx context.Context, done func() bool) bool {
	for {
		g.mu.Lock()
		ok, changed := done(), g.changed
		g.mu.Unlock()
		if ok {
			return true
		}
		if !wakeup.Wait(ctx, changed) {
			return false
		}
	}
}

func (g *serviceGroup) find(name string) *member {
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.Name == name || name == "" && m.Own }); i >= 0 {
		return g.members[i]
	}
	if name == "" {
		return g.members[0]
	}
	return nil
}

// setStatus records a service's status, and publishes the VM's.
func (g *serviceGroup) setStatus(m *member, s guestwire.Status) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m.status = s
	close(g.changed)
	g.changed = make(chan struct{})
	all := lists.Map(g.members, func(m *member) serviceState { return m.serviceState })
	if !hasStartingBackend(all) {
		g.bootEnds = time.Time{}
	}
	combined, allWell := combineStatuses(all, g.proven && time.Now().After(g.bootEnds))
	if allWell && !g.proven {
		g.proven = true
		if err := writeFile(provenMark, g.release, 0o600); err != nil {
			g.vm.log.Warn("cannot record that the release is ready", "err", err)
		}
	}
	level := g.noteWritten(m, s)
	g.vm.updateCondition(func(c *condition) { c.services, c.overdue, c.written = &combined, c.overdue || s.Overdue, level })
}

// routePorts sends each port of the VM to the service that listens on it.
func (g *serviceGroup) routePorts() {
	pids := map[string]int{}
	g.mu.Lock()
	for _, m := range g.members {
		pids[m.Name] = m.pid
	}
	g.mu.Unlock()
	if err := g.network.syncRules(pids); err != nil {
		g.vm.log.Warn("cannot route the ports of the services", "err", err)
	}
}

// startProgram lets a service's program start once its dependencies allow, unless ctx ends first.
func (g *serviceGroup) startProgram(ctx context.Context, m *member, conn *guestwire.Conn) {
	if !wakeup.Wait(ctx, g.prepared) {
		return
	}
	for _, d := range m.DependsOn {
		other := g.find(d.Service)
		if !g.awaitChange(ctx, func() bool {
			if m.awaits = ""; !m.hasStarted && !other.satisfies(d) {
				m.awaits = d.Service
			}
			return m.awaits == ""
		}) {
			return
		}
	}
	g.mu.Lock()
	m.hasStarted = true
	g.mu.Unlock()
	if err := conn.StartService(); err != nil {
		g.vm.log.Warn("cannot start a service", "service", m.Name, "err", err)
	}
}

// supervise keeps an agent running for a service until ctx ends. That agent applies the restart
// rule, and ends only if it is asked to or killed.
func (g *serviceGroup) supervise(ctx context.Context, m *member) {
	defer close(m.ended)
	defer panics.Contain(panics.Guest, nil)
	if m.Stopped || ctx.Err() != nil {
		return
	}
	for failures := 1; ; failures++ {
		g.setStatus(m, guestwire.Status{Phase: guestwire.PhaseStarting})
		err := g.runAgent(ctx, m)
		m.log.Flush()
		_, delay := decideRestart(guestwire.RestartAlways, 1, failures)
		if err == nil {
			failures, delay = 0, 0
		} else if ctx.Err() == nil {
			g.setStatus(m, guestwire.Status{Phase: guestwire.PhaseUnhealthy, Why: codes.Why{Code: codes.CouldNotStart}, Reason: guestwire.ClipReason(err.Error())})
		}
		if !wakeup.Sleep(ctx, delay) || ctx.Err() != nil {
			return
		}
	}
}

// runAgent starts a service's agent, and returns when it has ended. The error is nil if it was asked to end.
func (g *serviceGroup) runAgent(ctx context.Context, m *member) error {
	pid, exited, conn, err := g.startAgent(m)
	if err != nil {
		return err
	}
	defer conn.Close()
	// A command must not reach the agent before its configuration, so conn is published later.
	err = g.configureAgent(m, conn, pid)
	var logs net.Conn
	if err == nil {
		logs, err = conn.Logs()
	}
	if err != nil {
		process.KillGroup(pid, syscall.SIGKILL)
	}
	var following sync.WaitGroup
	starting, cancel := context.WithCancel(ctx)
	if err == nil {
		if m.outcome == nil {
			following.Go(func() { g.startProgram(starting, m, conn) })
		}
		following.Go(func() { _, _ = io.Copy(m.log, logs) }) // both end with the agent
		following.Go(func() {
			_ = conn.Run(context.Background(), func(s guestwire.Status, _ error) {
				g.routePorts() // a ready service must be reachable
				g.setStatus(m, g.trackOutcome(m, s))
			})
		})
	}
	isRestarted := false
	select {
	case status := <-exited:
		err = cmp.Or(err, fmt.Errorf("its agent ended with code %d", process.ExitCode(status)))
	case <-m.restart:
		isRestarted = true
		g.stopAgent(m, conn, pid, exited)
	case <-ctx.Done():
		g.awaitDependents(m)
		g.stopAgent(m, conn, pid, exited)
	}
	cancel()
	following.Wait()
	if isRestarted { // the owner has named the service
		m.outcome = nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	m.conn, m.pid = nil, 0
	return err
}

func (g *serviceGroup) startAgent(m *member) (pid int, exited <-chan syscall.WaitStatus, conn *guestwire.Conn, err error) {
	// Below the application's cgroup, which a copy of the disk freezes.
	app, err := process.NewCgroup("/sys/fs/cgroup", "formation-app")
	if err != nil {
		return 0, nil, nil, err
	}
	group, err := process.NewCgroup(app.Dir, "service-"+m.Name)
	if err != nil {
		return 0, nil, nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, nil, nil, err
	}
	err = unix.SetNonblock(pair[0], true)
	ours, theirs := os.NewFile(uintptr(pair[0]), "service"), os.NewFile(uintptr(pair[1]), "host")
	if err == nil {
		err = g.network.enter(m.Name, func() (err error) {
			pid, exited, err = g.vm.procs.Start(process.Command{
				Argv: []string{toolPath(serviceHelper), m.Name}, Env: []string{"PATH=" + login.DefaultPath}, Dir: "/", Group: group,
				Files:      []*os.File{theirs, consoleFile(), consoleFile()},
				Namespaces: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
			})
			return err
		})
	}
	theirs.Close()
	if err != nil {
		return 0, nil, nil, errors.Join(err, ours.Close())
	}
	if conn, err = guestwire.Connect(context.Background(), ours); err != nil {
		process.KillGroup(pid, syscall.SIGKILL)
		<-exited
	}
	return pid, exited, conn, err
}

func (g *serviceGroup) configureAgent(m *member, conn *guestwire.Conn, pid int) error {
	g.sending.Lock()
	defer g.sending.Unlock()
	if err := g.sendAccess(m, conn); err != nil {
		return err
	}
	cfg := g.network.configOf(m.Service)
	cfg.RefusesConflicts = g.refusesConflicts
	if err := conn.Configure(cfg); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	m.conn, m.pid = conn, pid
	return nil
}

// sendAccess gives an agent its secrets and the owner's SSH keys. g.sending is held.
func (g *serviceGroup) sendAccess(m *member, conn *guestwire.Conn) error {
	secrets, err := guestwire.SecretsOfService(g.vm.secrets.ListAll(), m.Name, m.Own, m.Config.SecretNames())
	if err != nil {
		return err
	}
	return errors.Join(conn.SetSecrets(secrets), conn.Authorize(g.vm.keys.ListOwnerKeys()))
}

// updateAccess passes changed secrets or keys on. A nil group does nothing.
func (g *serviceGroup) updateAccess() {
	if g == nil {
		return
	}
	g.sending.Lock()
	defer g.sending.Unlock()
	for _, m := range g.members {
		g.mu.Lock()
		conn := m.conn
		g.mu.Unlock()
		if conn == nil {
			continue
		}
		if err := g.sendAccess(m, conn); err != nil {
			g.vm.log.Error("cannot update the secrets and keys", "service", m.Name, "err", err)
		}
	}
}

// stopSeconds returns a service's own stop timeout, or else half of the VM's time.
func (g *serviceGroup) stopSeconds(m *member) int {
	return cmp.Or(m.Config.StopTimeout, max(int(g.vm.stopTime().Seconds())/2, 10))
}

// awaitDependents lets the services that need m stop first. It leaves m its stop timeout of the VM's time, or half if that is less.
func (g *serviceGroup) awaitDependents(m *member) {
	whole := g.vm.stopTime()
	limit := time.After(max(whole/2, whole-time.Duration(g.stopSeconds(m))*time.Second))
	for _, other := range g.listDependents(m) {
		select {
		case <-other.ended:
		case <-limit:
			return
		}
	}
}

// listDependents includes the services that need m through another one, because that one may be stopped already.
func (g *serviceGroup) listDependents(m *member) (all []*member) {
	needed := []string{m.Name}
	for _, other := range g.members {
		if slices.ContainsFunc(other.DependsOn, func(d run.Dependency) bool { return slices.Contains(needed, d.Service) }) {
			all, needed = append(all, other), append(needed, other.Name)
		}
	}
	return all
}

// stopAgent ends a service.
func (g *serviceGroup) stopAgent(m *member, conn *guestwire.Conn, pid int, exited <-chan syscall.WaitStatus) {
	seconds := g.stopSeconds(m)
	if err := conn.Power(guestwire.Power{GraceSeconds: seconds}); err != nil {
		g.vm.log.Warn("cannot ask a service to stop", "service", m.Name, "err", err)
	}
	const agentTime = 10 * time.Second
	process.AwaitExit(pid, exited, time.Duration(seconds)*time.Second+agentTime)
}

func (a *agent) stopTime() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.grace
}

// ServeExec serves a request for a service. It returns false for a command of the VM itself, and
// if g is nil.
func (g *serviceGroup) ServeExec(req guestwire.ExecRequest, stream net.Conn) bool {
	if g == nil || req.Service == "" && slices.Contains(req.Env, guestwire.MaintenanceEnv) && req.Argv[0] != guestwire.ServiceStatusName {
		return false
	}
	out := guestwire.NewFrameWriter(stream)
	if err := g.runCommand(req, stream, out); err != nil {
		_ = out.SendError(err) // the client may be gone
	}
	return true
}

func (g *serviceGroup) runCommand(req guestwire.ExecRequest, stream net.Conn, out *guestwire.FrameWriter) error {
	if req.Argv[0] == guestwire.ServiceStatusName {
		text, err := json.Marshal(g.listStatuses())
		if err != nil {
			return err
		}
		return errors.Join(out.Send(guestwire.FrameStdout, text), out.SendExit(0))
	}
	m := g.find(req.Service)
	if m == nil {
		return fmt.Errorf("this VM does not run the service %.80q", req.Service)
	}
	g.mu.Lock()
	conn, status := m.conn, m.describe()
	g.mu.Unlock()
	if conn == nil {
		return fmt.Errorf("the service %s does not run: %s", m.Name, status.Reason)
	}
	if req.Argv[0] == guestwire.RestartServiceName {
		wakeup.Send(m.restart)
		if !g.awaitChange(g.vm.appCtx, func() bool {
			return m.conn != conn && m.conn != nil || m.conn == nil && m.status.Phase == guestwire.PhaseUnhealthy
		}) {
			return errors.New("the VM is stopping")
		}
		return out.SendExit(0)
	}
	inner, err := conn.Exec(req)
	if err != nil {
		return err
	}
	go func() {
		defer inner.Close() // ends the command, as the client's end does
		_, _ = io.Copy(inner, stream)
	}()
	_, _ = io.Copy(stream, inner) // the client reports a stream that ends early
	return nil
}

func (g *serviceGroup) listStatuses() (all []guestwire.ServiceStatus) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		s := m.describe()
		all = append(all, guestwire.ServiceStatus{Name: m.Name, Phase: s.Phase, Why: s.Why, Reason: s.Reason, Restarts: s.Restarts})
	}
	return all
}
