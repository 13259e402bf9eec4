// Package process starts, reaps and stops the programs of a guest. A Reaper collects the exit status of every
// child of this process, so nothing else in the process may wait for one.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// Reaper starts children and reaps all of them, including the orphans that process 1 inherits.
// The agent must not use os/exec: two reapers would steal each other's exit statuses.
type Reaper struct {
	mu      sync.Mutex
	waiting map[int]chan syscall.WaitStatus
}

// NewReaper returns a Reaper, which delivers exit statuses only during Run.
func NewReaper() *Reaper { return &Reaper{waiting: map[int]chan syscall.WaitStatus{}} }

// Run reaps until ctx ends.
func (p *Reaper) Run(ctx context.Context) {
	sigs := make(chan os.Signal, 1)
	signal.Notify(sigs, syscall.SIGCHLD)
	defer signal.Stop(sigs)
	for {
		p.reapChildren()
		if !wakeup.Wait(ctx, sigs) {
			return
		}
	}
}

func (p *Reaper) reapChildren() {
	for {
		// start keeps the lock from fork to registration, so every status here finds its receiver.
		p.mu.Lock()
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if err == syscall.EINTR {
			p.mu.Unlock()
			continue
		}
		if err != nil || pid <= 0 {
			p.mu.Unlock()
			return
		}
		if ch, ok := p.waiting[pid]; ok && (status.Exited() || status.Signaled()) {
			delete(p.waiting, pid)
			ch <- status
		}
		p.mu.Unlock()
	}
}

// Command is a program, with all that it needs to start.
type Command struct {
	Argv []string
	Env  []string
	Dir  string
	As   login.Account
	// Files are the child's descriptors 0, 1, 2 and up. A nil file stands for /dev/null.
	Files []*os.File
	// TTY makes descriptor 0 the controlling terminal.
	TTY bool
	// Group is the control group to start in; nil means the parent's.
	Group *Cgroup
	// Image is set for the programs of a container image.
	Image bool
	// Namespaces are the clone(2) flags for new namespaces.
	Namespaces uintptr
	// Launcher, if set, is the argv of a program that starts instead. It also gets the path of Argv[0], and Argv.
	Launcher []string
	// OpenInput replaces descriptor 0 with a pipe that never ends.
	OpenInput bool
	// OwnTerminal replaces descriptors 0, 1 and 2 with a new terminal, whose output goes to Files[1].
	OwnTerminal bool
}

// Start runs c in a new session. The channel delivers the exit status once.
func (p *Reaper) Start(c Command) (pid int, exited <-chan syscall.WaitStatus, err error) {
	path, err := LookPath(c.Argv[0], c.Env, c.Dir)
	if err != nil {
		return 0, nil, err
	}
	switch {
	case c.OwnTerminal:
		terminal, err := openLoggedTerminal(c.Files[1])
		if err != nil {
			return 0, nil, fmt.Errorf("open a terminal for %s: %w", c.Argv[0], err)
		}
		defer terminal.Close()
		c.Files, c.TTY = slices.Concat([]*os.File{terminal, terminal, terminal}, c.Files[3:]), true
	case c.OpenInput:
		input, err := openEndlessInput()
		if err != nil {
			return 0, nil, fmt.Errorf("open an input for %s: %w", c.Argv[0], err)
		}
		defer input.Close()
		c.Files = slices.Concat([]*os.File{input}, c.Files[1:])
	}
	fds := make([]uintptr, len(c.Files))
	for i, f := range c.Files {
		if f == nil {
			if f, err = os.Open(os.DevNull); err != nil {
				return 0, nil, err
			}
			defer f.Close()
		}
		if err := grantPipeAccess(f, c); err != nil {
			return 0, nil, fmt.Errorf("start %s: %w", c.Argv[0], err)
		}
		fds[i] = f.Fd()
	}
	groups := lists.Map(c.As.Groups, func(g int) uint32 { return uint32(g) })
	attr := &syscall.ProcAttr{
		Dir: c.Dir, Env: c.Env, Files: fds,
		Sys: &syscall.SysProcAttr{
			Setsid: true, Setctty: c.TTY, Ctty: 0, Cloneflags: c.Namespaces,
			Credential: &syscall.Credential{Uid: uint32(c.As.UID), Gid: uint32(c.As.GID), Groups: groups},
		},
	}
	if c.Group != nil {
		dir, err := os.Open(c.Group.Dir)
		if err != nil {
			return 0, nil, fmt.Errorf("start %s: %w", c.Argv[0], err)
		}
		defer dir.Close()
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(dir.Fd())
	}
	argv := c.Argv
	if len(c.Launcher) > 0 {
		path, argv = c.Launcher[0], slices.Concat(c.Launcher, []string{path}, c.Argv)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	pid, err = syscall.ForkExec(path, argv, attr)
	if err != nil {
		return 0, nil, fmt.Errorf("start %s: %w", c.Argv[0], err)
	}
	ch := make(chan syscall.WaitStatus, 1)
	p.waiting[pid] = ch
	return pid, ch, nil
}

// grantPipeAccess gives a program the permission to reopen its output pipe, as /dev/stdout.
func grantPipeAccess(f *os.File, c Command) error {
	info, err := f.Stat()
	switch {
	case err != nil || info.Mode()&os.ModeNamedPipe == 0:
		return err
	case c.Image && !filepath.IsAbs(f.Name()):
		// The program may change its user, as with gosu. Other users cannot reach an unnamed pipe.
		return f.Chmod(0o666)
	case c.As.UID == os.Getuid():
		return nil
	}
	return f.Chown(c.As.UID, c.As.GID)
}

// RunForOutput runs c without input until it exits or ctx ends, and then kills its process group.
// It returns the end of the output of c and its children.
func (p *Reaper) RunForOutput(ctx context.Context, c Command) (output string, code int, err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return "", 0, err
	}
	defer r.Close()
	c.Files = []*os.File{nil, w, w}
	pid, exited, err := p.Start(c)
	if err := errors.Join(err, w.Close()); err != nil {
		return "", 0, err
	}
	stop := context.AfterFunc(ctx, func() { KillGroup(pid, syscall.SIGKILL) })
	defer stop()
	finishCopy := CopyOutput(io.Discard, r, LastOutputTime)
	code = ExitCode(<-exited)
	KillGroup(pid, syscall.SIGKILL)
	return finishCopy(), code, ctx.Err()
}

const (
	// LastOutputTime is the usual limit for CopyOutput.
	LastOutputTime = 200 * time.Millisecond
	// tailBytes is enough for the last messages of a failing program, including a stack trace.
	tailBytes = 4 << 10
)

// CopyOutput copies a program's output from the pipe r to w, which must never fail, or the program would block.
// finish closes r, and returns the end of the output. Children that outlive the program may keep the pipe
// open, so finish waits at most limit for them.
func CopyOutput(w io.Writer, r *os.File, limit time.Duration) (finish func() string) {
	tail, copied := &bounded.Tail{Max: tailBytes}, make(chan struct{})
	go func() {
		defer close(copied)
		both := io.MultiWriter(w, tail)
		if _, err := io.Copy(both, r); errors.Is(err, os.ErrDeadlineExceeded) {
			_, _ = both.Write(readRest(r)) // on a busy host, this goroutine may not have run for all that time
		}
	}()
	return func() string {
		wakeup.WaitAtMost(limit, copied)
		defer r.Close()
		if r.SetReadDeadline(time.Now()) != nil {
			r.Close()
		}
		<-copied
		return tail.String()
	}
}

// readRest returns what a pipe in the poller has now, whatever its deadline.
func readRest(r *os.File) []byte {
	rest, n := make([]byte, 64<<10), 0
	if raw, err := r.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // after any error, there is no rest
			if waiting, err := unix.IoctlGetInt(int(fd), unix.TIOCINQ); err == nil && waiting > 0 {
				n, _ = unix.Read(int(fd), rest)
			}
		})
	}
	return rest[:max(n, 0)]
}

// WatchOrphan returns a channel that delivers the exit status of an inherited child once. ok is
// false if pid is not a child of this process, or is already watched.
func (p *Reaper) WatchOrphan(pid int) (exited <-chan syscall.WaitStatus, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, known := p.waiting[pid]; known || parentOf(pid) != os.Getpid() {
		return nil, false
	}
	ch := make(chan syscall.WaitStatus, 1)
	p.waiting[pid] = ch
	return ch, true
}

// parentOf returns the parent PID of a process, or 0 if the process is gone.
func parentOf(pid int) int {
	data, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0
	}
	// The process name before these fields may contain parentheses and spaces.
	var state string
	var parent int
	if _, err := fmt.Sscan(string(data[bytes.LastIndexByte(data, ')')+1:]), &state, &parent); err != nil {
		return 0
	}
	return parent
}

// LookPath finds an executable as a shell would, by the PATH in env.
func LookPath(name string, env []string, dir string) (string, error) {
	if strings.ContainsRune(name, '/') {
		return name, nil
	}
	path := login.DefaultPath
	for _, kv := range env {
		if v, ok := strings.CutPrefix(kv, "PATH="); ok {
			path = v
		}
	}
	for _, d := range filepath.SplitList(path) {
		if !filepath.IsAbs(d) {
			d = filepath.Join(dir, d)
		}
		file := filepath.Join(d, name)
		if info, err := os.Stat(file); err == nil && !info.IsDir() && info.Mode()&0o111 != 0 {
			return file, nil
		}
	}
	return "", codes.NoProgram.Wrap(fmt.Errorf("%s: not found in PATH (%s)", name, path))
}

// ExitCode is the shell's convention: 128 + signal for a signal.
func ExitCode(s syscall.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}

// StopGroup sends a signal to a process group, and SIGKILL after the grace time.
func StopGroup(pid int, exited <-chan syscall.WaitStatus, ask syscall.Signal, grace time.Duration) syscall.WaitStatus {
	KillGroup(pid, ask)
	return AwaitExit(pid, exited, grace)
}

// AwaitExit waits for a process, and kills its group after the grace time.
func AwaitExit(pid int, exited <-chan syscall.WaitStatus, grace time.Duration) syscall.WaitStatus {
	select {
	case s := <-exited:
		return s
	case <-time.After(grace):
		KillGroup(pid, syscall.SIGKILL)
		return <-exited
	}
}

// KillGroup signals a session's process group, which may already be gone.
func KillGroup(pid int, sig syscall.Signal) { _ = syscall.Kill(-pid, sig) }

// KillSession also signals the further groups of a command, such as those that timeout and a shell's jobs make.
func KillSession(pid int, sig syscall.Signal) {
	KillGroup(pid, sig) // first, so that a shell does not go on with its next command
	groups := map[int]bool{}
	entries, _ := os.ReadDir("/proc") // without it, only the command's own group is known
	for _, e := range entries {
		other, notPID := strconv.Atoi(e.Name())
		if session, err := unix.Getsid(other); notPID == nil && err == nil && session == pid {
			if group, err := unix.Getpgid(other); err == nil && group != pid {
				groups[group] = true
			}
		}
	}
	for group := range groups { // any order: independent
		KillGroup(group, sig)
	}
}
