package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/unitfiles"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	systemdPath = "/lib/systemd/systemd"
	systemdRun  = "/run/systemd"
	unitGroups  = "/sys/fs/cgroup/system.slice"
	oldRoot     = "/oldroot" // where systemd moves the root before it starts unitfiles.ShutdownProgram
)

// Commands from the agent to process 1, which waits for one of them.
const (
	commandSystemd  = 's'
	commandPowerOff = 'p'
	commandReboot   = 'r'
)

// becomeSystemd starts the agent as a separate process, and executes systemd as process 1 once the
// agent is configured. It returns only if the VM must power off or reboot instead.
func becomeSystemd(log *slog.Logger) (guestwire.Power, error) {
	if err := copyProgram(unitfiles.ShutdownProgram); err != nil {
		return guestwire.Power{}, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return guestwire.Power{}, err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return guestwire.Power{}, err
	}
	if _, err := syscall.ForkExec(unitfiles.ShutdownProgram, []string{BesideProcessName}, &syscall.ProcAttr{
		Dir: "/", Env: []string{"PATH=" + login.DefaultPath}, Files: []uintptr{null.Fd(), 1, 2, w.Fd()},
		Sys: &syscall.SysProcAttr{Setsid: true},
	}); err != nil {
		return guestwire.Power{}, fmt.Errorf("start the agent: %w", err)
	}
	if err := errors.Join(w.Close(), null.Close()); err != nil {
		return guestwire.Power{}, err
	}
	var code [1]byte
	if _, err := io.ReadFull(r, code[:]); err != nil {
		return guestwire.Power{Reboot: true}, fmt.Errorf("the agent has ended: %w", err)
	}
	if code[0] != commandSystemd {
		return guestwire.Power{Reboot: code[0] == commandReboot}, nil
	}
	if err := diskReserve.restore(); err != nil { // this process released it, not the agent
		log.Warn("disk", "err", err)
	}
	err = syscall.Exec(systemdPath, []string{"/sbin/init"}, []string{"PATH=" + login.DefaultPath, "TERM=linux"})
	return guestwire.Power{Reboot: true}, fmt.Errorf("start systemd: %w", err)
}

func copyProgram(to string) error {
	from, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer from.Close()
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, from)
	return errors.Join(err, out.Close())
}

// RunBesideSystemd is the main function of the agent when systemd is process 1. It does not return.
func RunBesideSystemd(mesh func(dir string, log *slog.Logger) Mesh) {
	runBesideSystemd(mesh, linkByPort)
}

func runBesideSystemd(mesh func(dir string, log *slog.Logger) Mesh, link hostLink) {
	log := consoleLogger()
	a := newAgent(log, mesh(meshHome, log))
	a.systemd = &systemd{procs: a.procs, log: log}
	if a.isSuccessor = slices.Contains(os.Args, unitfiles.SuccessorArg); a.isSuccessor {
		a.systemd.commandSent.Store(true)
		fmt.Fprintln(a.output, "[the VM's agent died and was restarted; programs kept running]")
	} else {
		a.systemd.initPipe = os.NewFile(3, "process 1")
	}
	// Inherit the application's orphans, as the agent does when it is process 1.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		log.Error("orphans", "err", err)
	}
	log.Info("agent up", "uptime_ms", uptimeMillis())
	if _, err := a.run(context.Background(), link); err != nil {
		log.Error("agent", "err", err)
	}
	os.Exit(1) // systemd starts a successor
}

// systemd is the agent's handle to process 1, which becomes systemd.
type systemd struct {
	initPipe    *os.File // process 1 waits for a command on this pipe
	commandSent atomic.Bool
	mark        string   // see Info.Mark
	lockFile    *os.File // unitfiles.AgentFile, locked
	procs       *process.Reaper
	log         *slog.Logger
	failed      atomic.Pointer[string] // the reason that names the failed services
}

// handOver writes systemd's configuration, and lets it start as process 1.
func (s *systemd) handOver(cfg guestwire.Config, env login.Environment) error {
	have, err := os.ReadDir("/lib/systemd/system-generators")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	files := unitfiles.Generate(cfg, env, lists.Map(have, fs.DirEntry.Name))
	root := os.DirFS("/")
	for _, unit := range unitfiles.FindUnneededUnits(root) {
		files["system/"+unit] = ""
	}
	for _, g := range unitfiles.FindUnneededGenerators(root) {
		files["system-generators/"+g] = ""
	}
	if unitfiles.UsesDefaultSSHUnit(root) { // sshd checks its configuration anyway
		files["system/ssh.service.d/20-formation.conf"] = "[Service]\nExecStartPre=\n"
	}
	for name, text := range files {
		path := filepath.Join(systemdRun, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if text == "" {
			err = os.Symlink(os.DevNull, path)
		} else {
			err = os.WriteFile(path, []byte(text), 0o644)
		}
		if err != nil {
			return fmt.Errorf("write systemd's configuration: %w", err)
		}
	}
	if err := allowEarlyLogins(); err != nil {
		return err
	}
	if s.lockFile, err = lockAgentFile(s.mark); err != nil {
		return err
	}
	return s.sendCommand(commandSystemd)
}

// allowEarlyLogins keeps systemd from creating the file that blocks logins during the boot.
func allowEarlyLogins() error {
	const folder = "/run/tmpfiles.d"
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return err
	}
	return os.Symlink(os.DevNull, filepath.Join(folder, "systemd-nologin.conf"))
}

// sendCommand sends process 1 its only command.
func (s *systemd) sendCommand(code byte) error {
	if s.commandSent.Swap(true) {
		return errors.New("process 1 has already received its command")
	}
	_, err := s.initPipe.Write([]byte{code})
	return errors.Join(err, s.initPipe.Close())
}

func (s *systemd) requestPower(p guestwire.Power) error {
	const firstRealTime = 34 // glibc's SIGRTMIN, which systemd counts from
	signal, code := syscall.Signal(firstRealTime+4), byte(commandPowerOff)
	if p.Reboot {
		signal, code = firstRealTime+5, commandReboot
	}
	if !s.commandSent.Load() {
		return s.sendCommand(code)
	}
	return syscall.Kill(1, signal)
}

// awaitServices waits until systemd has started the enabled services. A failed service is reported
// in the status, and is not an error.
func (s *systemd) awaitServices(ctx context.Context) error {
	if s == nil {
		return nil
	}
	for {
		if _, err := os.Stat(systemdRun + "/private"); err == nil {
			break
		}
		if !wakeup.Sleep(ctx, 50*time.Millisecond) {
			return ctx.Err()
		}
	}
	state, _, err := s.runSystemctl(ctx, "is-system-running", "--wait")
	if err != nil {
		return err
	}
	state = strings.TrimSpace(state)
	s.log.Info("services are up", "state", state, "uptime_ms", uptimeMillis())
	if state == "running" { // none has failed
		s.failed.Store(new(string))
	} else {
		s.pollFailedUnits(ctx)
	}
	return nil
}

// runSystemctl returns a non-zero exit code without an error, since the code may be the answer.
func (s *systemd) runSystemctl(ctx context.Context, args ...string) (output string, code int, err error) {
	return s.procs.RunForOutput(ctx, process.Command{
		Argv: append([]string{"systemctl"}, args...), Env: []string{"PATH=" + login.DefaultPath, "LANG=C.UTF-8"}, Dir: "/",
	})
}

const unitPollInterval = 30 * time.Second

func (s *systemd) watchUnits(ctx context.Context) {
	for range wakeup.Every(ctx, unitPollInterval) {
		s.pollFailedUnits(ctx)
	}
}

func (s *systemd) pollFailedUnits(ctx context.Context) {
	list, code, err := s.runSystemctl(ctx, "--failed", "--no-legend", "--plain")
	if err != nil || code != 0 {
		return // the next poll tries again
	}
	text := unitfiles.DescribeFailedUnits(list)
	s.failed.Store(&text)
}

// failedUnitsReason returns the reason from the latest poll, or "" if no service has failed.
func (s *systemd) failedUnitsReason() string {
	if s == nil {
		return ""
	}
	if text := s.failed.Load(); text != nil {
		return *text
	}
	return ""
}

// sshPID returns the PID of the VM's SSH server, or 0 if it does not run.
func (s *systemd) sshPID() int {
	return firstPID(filepath.Join(unitGroups, "ssh.service"))
}

// firstPID returns the first process of the control group at dir, or 0 if it is empty.
func firstPID(dir string) int { return cmp.Or((&process.Cgroup{Dir: dir}).ListPIDs()...) }

// appUnit ties the application to unitfiles.EntrypointUnit, so that systemctl can stop and start it.
type appUnit struct {
	dir   string          // for the state that a successor needs
	group *process.Cgroup // the application's, below the unit's own
	out   *journal
	log   *slog.Logger
}

func newAppUnit(log *slog.Logger) *appUnit {
	return &appUnit{
		dir: filepath.Dir(unitfiles.AgentFile), group: &process.Cgroup{Dir: filepath.Join(unitGroups, unitfiles.EntrypointUnit, "app")}, out: &journal{}, log: log,
	}
}

func (u *appUnit) placeholderPID() int {
	return firstPID(filepath.Dir(u.group.Dir))
}

func (u *appUnit) isStopped() bool { return u.placeholderPID() == 0 }

// awaitRunning waits until the unit runs, and returns false if ctx ends first. It calls waiting
// once if the wait is long.
func (u *appUnit) awaitRunning(ctx context.Context, waiting func(reason string)) bool {
	reported, begun := false, time.Now()
	for {
		if pid := u.placeholderPID(); pid != 0 {
			if err := os.Mkdir(u.group.Dir, 0o755); err == nil || errors.Is(err, fs.ErrExist) {
				if err := u.out.connectAs(pid); err != nil {
					u.log.Warn("cannot send the application's output to the journal; form logs still shows it", "err", err)
				}
				return true
			}
		}
		if !reported && time.Since(begun) > 2*time.Second { // a normal start also takes a moment
			reported = true
			waiting("the entrypoint is stopped; in the VM, run: systemctl start entrypoint")
		}
		if !wakeup.Sleep(ctx, 200*time.Millisecond) {
			return false
		}
	}
}

// journal passes the application's output to the VM's journal. It never blocks the application for
// long: it drops output that the journal does not accept in time.
type journal struct{ socket atomic.Pointer[journalSocket] }

type journalSocket struct {
	conn   *net.UnixConn
	sender []byte // credentials of the placeholder, so that the lines belong to its unit
}

// connectAs duplicates the journal socket that systemd gave to the unit's placeholder process.
func (j *journal) connectAs(pid int) error {
	of, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(of)
	fd, err := unix.PidfdGetfd(of, 1, 0)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "journal")
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		return err
	}
	socket, ok := conn.(*net.UnixConn)
	if !ok {
		return errors.Join(errors.New("the unit's output is not a journal socket"), conn.Close())
	}
	if old := j.socket.Swap(&journalSocket{socket, unix.UnixCredentials(&unix.Ucred{Pid: int32(pid)})}); old != nil {
		return old.conn.Close()
	}
	return nil
}

func (j *journal) Write(p []byte) (int, error) {
	w := j.socket.Load()
	if w == nil {
		return len(p), nil
	}
	err := w.conn.SetWriteDeadline(time.Now().Add(time.Second))
	for rest := p; err == nil && len(rest) > 0; {
		n := 0
		n, _, err = w.conn.WriteMsgUnix(rest, w.sender, nil)
		rest = rest[max(n, 0):] // -1 with an error
	}
	if err != nil && j.socket.CompareAndSwap(w, nil) {
		w.conn.Close() // the next start of the unit opens it again
	}
	return len(p), nil
}

// FinishShutdown is the main function of form-guest when systemd has stopped everything except the agent,
// and hands process 1 back. It kills the agent, unmounts the disks, and powers off or reboots.
func FinishShutdown(verb string) { finishShutdown(verb, powerOff) }

func finishShutdown(verb string, powerOff func(guestwire.Power) error) {
	log := consoleLogger()
	killRemaining(2 * time.Second)
	unix.Sync()
	if err := unmountDisks(); err != nil {
		log.Warn("the disk's journal will be replayed at the next start", "err", err)
	}
	if err := powerOff(guestwire.Power{Reboot: verb == "reboot" || verb == "kexec"}); err != nil {
		log.Error("power off", "err", err)
	}
	os.Exit(1)
}

func unmountDisks() error {
	for tries := 5; ; tries-- { // a nested mount must be unmounted first
		left, err := diskMounts("/proc/self/mountinfo")
		if err != nil || len(left) == 0 {
			return err
		}
		var errs []error
		for _, at := range left {
			if err := unix.Unmount(at, 0); err != nil {
				errs = append(errs, fmt.Errorf("unmount %s: %w", at, err))
			}
		}
		if tries == 0 {
			return errors.Join(errs...)
		}
	}
}

// killRemaining kills all other processes, and reaps them for at most limit.
func killRemaining(limit time.Duration) {
	_ = unix.Kill(-1, unix.SIGKILL) // fails if no process is left, which is fine
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		for {
			if _, err := unix.Wait4(-1, nil, 0, nil); err != nil && err != unix.EINTR {
				return
			}
		}
	}()
	wakeup.WaitAtMost(limit, gone)
}

// diskMounts returns the mounts that keep a disk in use, the latest first: file systems on disks,
// and all mounts below oldRoot.
func diskMounts(table string) ([]string, error) {
	text, err := os.ReadFile(table)
	if err != nil {
		return nil, err
	}
	var out []string
	for line := range strings.Lines(string(text)) {
		mount, source, _ := strings.Cut(line, " - ")
		fields, kind := strings.Fields(mount), strings.Fields(source)
		if len(fields) < 5 || len(kind) == 0 {
			continue
		}
		at, err := strconv.Unquote(`"` + strings.ReplaceAll(fields[4], `"`, `\"`) + `"`) // spaces are \040
		if err != nil {
			return nil, fmt.Errorf("mount %q: %w", fields[4], err)
		}
		onDisk := slices.Contains([]string{"overlay", "ext4", "xfs", "btrfs", "vfat"}, kind[0])
		if onDisk || at == oldRoot || strings.HasPrefix(at, oldRoot+"/") {
			out = append([]string{at}, out...)
		}
	}
	return out, nil
}
