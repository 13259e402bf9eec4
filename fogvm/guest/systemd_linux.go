package guest

import (
	"context"
	"crypto/rand"
	"encoding/hex"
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
)

const (
	systemdPath = "/lib/systemd/systemd"
	systemdRun  = "/run/systemd"
	unitGroups  = "/sys/fs/cgroup/system.slice"
	leftRoot    = "/oldroot" // where systemd puts the root before it starts lastProgram
)

// What the agent tells process 1, which waits for it.
const (
	wordSystemd  = 's'
	wordPowerOff = 'p'
	wordReboot   = 'r'
)

// becomeSystemd starts the agent as a process of its own, and makes process 1 systemd
// once the agent has its configuration. It returns only what ends the machine.
func becomeSystemd(log *slog.Logger) (Power, error) {
	if err := copyProgram(lastProgram); err != nil {
		return Power{}, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return Power{}, err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return Power{}, err
	}
	if _, err := syscall.ForkExec(lastProgram, []string{Beside}, &syscall.ProcAttr{
		Dir: "/", Env: []string{"PATH=" + defaultPath}, Files: []uintptr{null.Fd(), 1, 2, w.Fd()},
		Sys: &syscall.SysProcAttr{Setsid: true},
	}); err != nil {
		return Power{}, fmt.Errorf("start the agent: %w", err)
	}
	if err := errors.Join(w.Close(), null.Close()); err != nil {
		return Power{}, err
	}
	var word [1]byte
	if _, err := io.ReadFull(r, word[:]); err != nil {
		return Power{Reboot: true}, fmt.Errorf("the agent has ended: %w", err)
	}
	if word[0] != wordSystemd {
		return Power{Reboot: word[0] == wordReboot}, nil
	}
	if err := diskReserve.close(); err != nil { // this process opened it, not the agent
		log.Warn("disk", "error", err)
	}
	err = syscall.Exec(systemdPath, []string{"/sbin/init"}, []string{"PATH=" + defaultPath, "TERM=linux"})
	return Power{Reboot: true}, fmt.Errorf("start systemd: %w", err)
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

// RunBeside is the main of form-guest beside systemd: the agent. It does not return.
func RunBeside(mesh func(dir string, log *slog.Logger) Mesh) {
	log := consoleLogger()
	a := newAgent(log, mesh(meshHome, log))
	a.beside = &systemd{procs: a.procs, log: log}
	if a.successor = slices.Contains(os.Args, Successor); a.successor {
		a.beside.handed.Store(true)
		fmt.Fprintln(a.out, "[the machine's agent had died and was started again; programs ran on]")
	} else {
		var mark [markSize]byte
		rand.Read(mark[:]) // never fails
		a.beside.one, a.beside.mark = os.NewFile(3, "process 1"), hex.EncodeToString(mark[:])
	}
	// What the application leaves behind becomes the agent's child, as it does where the
	// agent is process 1.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		log.Error("orphans", "error", err)
	}
	log.Info("agent up", "uptime_ms", uptimeMillis())
	if _, err := a.run(context.Background()); err != nil {
		log.Error("agent", "error", err)
	}
	os.Exit(1) // systemd starts a successor
}

// systemd is the agent's way to the process 1 beside it.
type systemd struct {
	one    *os.File // process 1 waits at its other end
	handed atomic.Bool
	mark   string   // see Info.Mark
	alive  *os.File // agentFile, locked
	procs  *processes
	log    *slog.Logger
	failed atomic.Pointer[string] // the services that failed, for people
}

// handOver gives systemd its files and makes it process 1.
func (s *systemd) handOver(cfg Config, env environment) error {
	var generators []string
	have, err := os.ReadDir("/lib/systemd/system-generators")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, g := range have {
		generators = append(generators, g.Name())
	}
	files := systemdFiles(cfg, env, generators)
	root := os.DirFS("/")
	for _, unit := range needless(root) {
		files["system/"+unit] = ""
	}
	for _, g := range needlessGenerators(root) {
		files["system-generators/"+g] = ""
	}
	if plainSSH(root) { // the server looks at its configuration itself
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
			return fmt.Errorf("systemd's files: %w", err)
		}
	}
	if err := openForLogins(); err != nil {
		return err
	}
	if s.alive, err = lockAgentFile(s.mark); err != nil {
		return err
	}
	return s.tell(wordSystemd)
}

// openForLogins keeps systemd from making the file that lets nobody log in before the
// services are up.
func openForLogins() error {
	const folder = "/run/tmpfiles.d"
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return err
	}
	return os.Symlink(os.DevNull, filepath.Join(folder, "systemd-nologin.conf"))
}

// tell has process 1 go on.
func (s *systemd) tell(word byte) error {
	if s.handed.Swap(true) {
		return errors.New("process 1 has had its word")
	}
	_, err := s.one.Write([]byte{word})
	return errors.Join(err, s.one.Close())
}

// end asks process 1 for the machine's end.
func (s *systemd) end(p Power) error {
	const firstRealTime = 34 // glibc's SIGRTMIN, which systemd counts from
	signal, word := syscall.Signal(firstRealTime+4), byte(wordPowerOff)
	if p.Reboot {
		signal, word = firstRealTime+5, wordReboot
	}
	if !s.handed.Load() {
		return s.tell(word)
	}
	return syscall.Kill(1, signal)
}

// up waits until systemd has started what the machine enables. A service that failed
// is told and does not hold up the rest.
func (s *systemd) up(ctx context.Context) error {
	if s == nil {
		return nil
	}
	for {
		if _, err := os.Stat(systemdRun + "/private"); err == nil {
			break
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
	}
	state, _, err := s.ask(ctx, "is-system-running", "--wait")
	if err != nil {
		return err
	}
	state = strings.TrimSpace(state)
	s.log.Info("services are up", "state", state, "uptime_ms", uptimeMillis())
	if state == "running" { // none has failed
		s.failed.Store(new(string))
	} else {
		s.survey(ctx)
	}
	return nil
}

// ask runs systemctl, whose exit code may be an answer.
func (s *systemd) ask(ctx context.Context, args ...string) (said string, code int, err error) {
	return s.procs.output(ctx, command{argv: append([]string{"systemctl"}, args...), env: []string{"PATH=" + defaultPath, "LANG=C.UTF-8"}, dir: "/"})
}

// unitsEvery is how often failed services are looked for.
const unitsEvery = 30 * time.Second

// watch keeps survey's answer new.
func (s *systemd) watch(ctx context.Context) {
	tick := time.NewTicker(unitsEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			s.survey(ctx)
		}
	}
}

// survey looks for services that failed.
func (s *systemd) survey(ctx context.Context) {
	list, code, err := s.ask(ctx, "--failed", "--no-legend", "--plain")
	if err != nil || code != 0 {
		return // it is asked again
	}
	text := failedUnits(list)
	s.failed.Store(&text)
}

// problem is what a user should know of the machine's services; "" when all is well.
func (s *systemd) problem() string {
	if s == nil {
		return ""
	}
	if text := s.failed.Load(); text != nil {
		return *text
	}
	return ""
}

// sshPID is the process of the machine's SSH server; 0: it does not run.
func (s *systemd) sshPID() int {
	if pids := (&group{filepath.Join(unitGroups, "ssh.service")}).pids(); len(pids) > 0 {
		return pids[0]
	}
	return 0
}

// unitSeat is the application's place in its unit. systemctl stops and starts it there.
type unitSeat struct {
	dir   string // for the state that a successor needs
	group *group // the application's, below the unit's own
	out   *journal
	log   *slog.Logger
}

func newUnitSeat(log *slog.Logger) *unitSeat {
	return &unitSeat{dir: filepath.Dir(agentFile), group: &group{filepath.Join(unitGroups, entrypointUnit, "app")}, out: &journal{}, log: log}
}

func (u *unitSeat) keeper() int {
	if pids := (&group{filepath.Dir(u.group.dir)}).pids(); len(pids) > 0 {
		return pids[0]
	}
	return 0
}

// free says that the unit does not run: the application has no place, and is not wanted.
func (u *unitSeat) free() bool { return u.keeper() == 0 }

// take waits until the unit runs; false when ctx ended before. waiting is called when
// it has to wait.
func (u *unitSeat) take(ctx context.Context, waiting func(reason string)) bool {
	told, begun := false, time.Now()
	for {
		if pid := u.keeper(); pid != 0 {
			if err := os.Mkdir(u.group.dir, 0o755); err == nil || errors.Is(err, fs.ErrExist) {
				if err := u.out.open(pid); err != nil {
					u.log.Warn("the journal does not get what the application says; form logs does", "error", err)
				}
				return true
			}
		}
		if !told && time.Since(begun) > 2*time.Second { // a start takes its time too
			told = true
			waiting("the entrypoint is stopped in the machine (there: systemctl start entrypoint)")
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// journal passes the application's output to the machine's journal. It never holds the
// application up: what the journal does not take in time is left out of it.
type journal struct{ way atomic.Pointer[journalWay] }

type journalWay struct {
	conn   *net.UnixConn
	sender []byte // the unit's own process, whose unit the journal takes the lines for
}

// open takes the way into the journal that systemd gave the unit's own process.
func (j *journal) open(pid int) error {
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
	way, ok := conn.(*net.UnixConn)
	if !ok {
		return errors.Join(errors.New("it is no socket of the journal's"), conn.Close())
	}
	if old := j.way.Swap(&journalWay{way, unix.UnixCredentials(&unix.Ucred{Pid: int32(pid)})}); old != nil {
		return old.conn.Close()
	}
	return nil
}

func (j *journal) Write(p []byte) (int, error) {
	w := j.way.Load()
	if w == nil {
		return len(p), nil
	}
	err := w.conn.SetWriteDeadline(time.Now().Add(time.Second))
	for rest := p; err == nil && len(rest) > 0; {
		n := 0
		n, _, err = w.conn.WriteMsgUnix(rest, w.sender, nil)
		rest = rest[max(n, 0):] // -1 with an error
	}
	if err != nil && j.way.CompareAndSwap(w, nil) {
		w.conn.Close() // the next start of the unit opens it again
	}
	return len(p), nil
}

// Finish is the main of form-guest as process 1 for the second time: systemd has
// stopped everything but the agent. It ends that, unmounts the disk and ends the machine.
func Finish(verb string) {
	log := consoleLogger()
	endAgent(2 * time.Second)
	unix.Sync()
	if err := unmountDisks(); err != nil {
		log.Warn("the disk's journal will be replayed at the next start", "error", err)
	}
	if err := powerOff(Power{Reboot: verb == "reboot" || verb == "kexec"}); err != nil {
		log.Error("power off", "error", err)
	}
	os.Exit(1)
}

// unmountDisks leaves the disks clean.
func unmountDisks() error {
	for tries := 5; ; tries-- { // what is mounted on another has to go first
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

// endAgent ends whoever is left, and takes their ends, within limit.
func endAgent(limit time.Duration) {
	_ = unix.Kill(-1, unix.SIGKILL) // nobody being left is fine
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		for {
			if _, err := unix.Wait4(-1, nil, 0, nil); err != nil && err != unix.EINTR {
				return
			}
		}
	}()
	select {
	case <-gone:
	case <-time.After(limit):
	}
}

// diskMounts are the mounts that keep a disk in use, the latest first: those of file
// systems on disks, and all below the root that systemd has left.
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
		at, err := strconv.Unquote(`"` + strings.ReplaceAll(fields[4], `"`, `\"`) + `"`) // blanks are \040
		if err != nil {
			return nil, fmt.Errorf("mount %q: %w", fields[4], err)
		}
		onDisk := slices.Contains([]string{"overlay", "ext4", "xfs", "btrfs", "vfat"}, kind[0])
		if onDisk || at == leftRoot || strings.HasPrefix(at, leftRoot+"/") {
			out = append([]string{at}, out...)
		}
	}
	return out, nil
}
