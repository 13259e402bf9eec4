package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt/codes"
)

// processes starts children and reaps all of them, including the orphans that process 1 inherits.
// The agent must not use os/exec: two reapers would steal each other's exit statuses.
type processes struct {
	mu      sync.Mutex
	waiting map[int]chan syscall.WaitStatus
}

func newProcesses() *processes { return &processes{waiting: map[int]chan syscall.WaitStatus{}} }

// run reaps until ctx ends.
func (p *processes) run(ctx context.Context) {
	sigs := make(chan os.Signal, 1)
	signal.Notify(sigs, syscall.SIGCHLD)
	defer signal.Stop(sigs)
	for {
		p.reapChildren()
		select {
		case <-ctx.Done():
			return
		case <-sigs:
		}
	}
}

func (p *processes) reapChildren() {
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

type command struct {
	argv []string
	env  []string
	dir  string
	as   account
	// files are the child's descriptors 0, 1, 2 and up.
	files []*os.File
	// tty makes descriptor 0 the controlling terminal.
	tty bool
	// group is the control group to start in; nil means the parent's.
	group *cgroup
	// image is set for the programs of a container image.
	image bool
	// namespaces are the clone(2) flags for new namespaces.
	namespaces uintptr
}

// start runs c in a new session. The channel delivers the exit status once.
func (p *processes) start(c command) (pid int, exited <-chan syscall.WaitStatus, err error) {
	path, err := lookPath(c.argv[0], c.env, c.dir)
	if err != nil {
		return 0, nil, err
	}
	fds := make([]uintptr, len(c.files))
	for i, f := range c.files {
		if err := grantPipeAccess(f, c); err != nil {
			return 0, nil, fmt.Errorf("start %s: %w", c.argv[0], err)
		}
		fds[i] = f.Fd()
	}
	groups := make([]uint32, len(c.as.Groups))
	for i, g := range c.as.Groups {
		groups[i] = uint32(g)
	}
	attr := &syscall.ProcAttr{
		Dir: c.dir, Env: c.env, Files: fds,
		Sys: &syscall.SysProcAttr{
			Setsid: true, Setctty: c.tty, Ctty: 0, Cloneflags: c.namespaces,
			Credential: &syscall.Credential{Uid: uint32(c.as.UID), Gid: uint32(c.as.GID), Groups: groups},
		},
	}
	if c.group != nil {
		dir, err := os.Open(c.group.dir)
		if err != nil {
			return 0, nil, fmt.Errorf("start %s: %w", c.argv[0], err)
		}
		defer dir.Close()
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(dir.Fd())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	pid, err = syscall.ForkExec(path, c.argv, attr)
	if err != nil {
		return 0, nil, fmt.Errorf("start %s: %w", c.argv[0], err)
	}
	ch := make(chan syscall.WaitStatus, 1)
	p.waiting[pid] = ch
	return pid, ch, nil
}

// grantPipeAccess gives a program the permission to reopen its output pipe, as /dev/stdout.
func grantPipeAccess(f *os.File, c command) error {
	info, err := f.Stat()
	switch {
	case err != nil || info.Mode()&os.ModeNamedPipe == 0:
		return err
	case c.image && !filepath.IsAbs(f.Name()):
		// The program may change its user, as with gosu. Other users cannot reach an unnamed pipe.
		return f.Chmod(0o666)
	case c.as.UID == os.Getuid():
		return nil
	}
	return f.Chown(c.as.UID, c.as.GID)
}

// runForOutput runs c without input until it exits or ctx ends, and then kills its process group.
// It returns the end of the output of c and its children.
func (p *processes) runForOutput(ctx context.Context, c command) (output string, code int, err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return "", 0, err
	}
	defer r.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return "", 0, errors.Join(err, w.Close())
	}
	c.files = []*os.File{null, w, w}
	pid, exited, err := p.start(c)
	if err := errors.Join(err, null.Close(), w.Close()); err != nil {
		return "", 0, err
	}
	stop := context.AfterFunc(ctx, func() { killGroup(pid, syscall.SIGKILL) })
	defer stop()
	tail, copied := newOutputBuffer(tailBytes), make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(tail, r) // ends when r is closed on return
	}()
	code = exitCode(<-exited)
	killGroup(pid, syscall.SIGKILL)
	select {
	case <-copied:
	case <-time.After(200 * time.Millisecond): // a process that left the group has the pipe open
	}
	return tail.takeTail(), code, ctx.Err()
}

// watchOrphan returns a channel that delivers the exit status of an inherited child once. ok is
// false if pid is not a child of this process, or is already watched.
func (p *processes) watchOrphan(pid int) (exited <-chan syscall.WaitStatus, ok bool) {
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

// lookPath finds an executable as a shell would, by the PATH in env.
func lookPath(name string, env []string, dir string) (string, error) {
	if strings.ContainsRune(name, '/') {
		return name, nil
	}
	path := defaultPath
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

// exitCode is the shell's convention: 128 + signal for a signal.
func exitCode(s syscall.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}
