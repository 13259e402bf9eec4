package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
)

// firstProcessVariable in an image's environment ("1" or "0") decides whether its entrypoint is
// process 1 of a PID namespace. By default only init systems are, because the kernel drops the stop
// signal of a process 1 that does not handle it.
const firstProcessVariable = "FORMATION_PID1"

func adaptEntrypoint(c process.Command) process.Command {
	if wantsFirstProcess("/", c) {
		ids := strings.Trim(fmt.Sprint(append([]int{c.As.UID, c.As.GID}, c.As.Groups...)), "[]")
		c.Argv = append([]string{toolPath(initHelper), ids}, c.Argv...)
		c.As, c.Namespaces = login.Account{}, unix.CLONE_NEWPID|unix.CLONE_NEWNS
	} else if strings.HasPrefix(filepath.Base(c.Argv[0]), "tini") {
		c.Env = append(slices.Clone(c.Env), "TINI_SUBREAPER=1") // else it warns that it is not process 1
	}
	return c
}

func wantsFirstProcess(root string, c process.Command) bool {
	if choice, err := strconv.ParseBool(login.LookupVariable(c.Env, firstProcessVariable)); err == nil {
		return choice
	}
	if slices.Contains([]string{"init", "systemd", "my_init", "runit-init", "openrc-init"}, filepath.Base(c.Argv[0])) {
		return true
	}
	// Images with s6-overlay often start its /init from a script.
	_, err := os.Lstat(filepath.Join(root, "package/admin/s6-overlay"))
	return err == nil && (strings.HasSuffix(c.Argv[0], "sh") || strings.Contains(c.Argv[0], "entrypoint"))
}

// becomeFirstProcess runs as root in the namespaces of adaptEntrypoint. args[0] has the UID and
// GIDs, separated by spaces; the rest is the entrypoint. It returns only on error.
func becomeFirstProcess(args []string) error {
	if os.Getpid() != 1 || len(args) < 2 || len(strings.Fields(args[0])) < 2 {
		return errors.New("only the agent starts this program")
	}
	var ids []int
	for word := range strings.FieldsSeq(args[0]) {
		id, err := strconv.Atoi(word)
		if err != nil {
			return err
		}
		ids = append(ids, id)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("separate the mounts: %w", err)
	}
	if err := mountAt("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	if err := errors.Join(syscall.Setgroups(ids[2:]), syscall.Setgid(ids[1]), syscall.Setuid(ids[0])); err != nil {
		return fmt.Errorf("become user %d: %w", ids[0], err)
	}
	path, err := process.LookPath(args[1], os.Environ(), ".")
	if err != nil {
		return err
	}
	return fmt.Errorf("start %s: %w", path, syscall.Exec(path, args[1:], os.Environ()))
}

// withToolboxShell gives a command the toolbox's shell and tools if it names a shell that the image lacks.
func withToolboxShell(c process.Command) process.Command {
	if name := c.Argv[0]; c.Image && (name == "/bin/sh" || name == "/bin/bash") && !isProgram(name) {
		c.Argv, c.Env = append([]string{toolPath(filepath.Base(name))}, c.Argv[1:]...), appendTools(c.Env)
	}
	return c
}

func appendTools(env []string) []string {
	env = slices.Clone(env)
	for i, kv := range env {
		if strings.HasPrefix(kv, "PATH=") && !strings.HasSuffix(kv, toolsDir) {
			env[i] += ":" + toolsDir
		}
	}
	return env
}

// forwardPID1ToApp passes signals for process 1 to an image's entrypoint, and adds output that is
// written to process 1 to the entrypoint's log.
func (a *agent) forwardPID1ToApp(app *supervisor) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.imageApp = app
	return captureOwnOutput(app.out)
}

// captureOwnOutput sends to out whatever is written to /proc/1/fd/1 and /proc/1/fd/2: in a
// container that is the log. The agent's own messages stay on the console.
func captureOwnOutput(out io.Writer) error {
	if err := debug.SetCrashOutput(os.Stderr, debug.CrashOptions{}); err != nil {
		return err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	go func() { _, _ = io.Copy(out, r) }() // neither end fails while the agent lives
	return errors.Join(unix.Dup3(int(w.Fd()), 1, 0), unix.Dup3(int(w.Fd()), 2, 0), w.Close())
}

// forwardSignal passes a signal for process 1 to an image's entrypoint, so that `kill -HUP 1` works
// as in a container. It returns false if there is no such entrypoint.
func (a *agent) forwardSignal(s os.Signal) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if sig, ok := s.(syscall.Signal); ok && a.imageApp != nil && a.cond.app.running {
		_ = syscall.Kill(int(a.imageApp.pid.Load()), sig) // it may just have ended
	}
	return a.imageApp != nil
}

// checkAnyPort is the check for an image without a HEALTHCHECK. Images often expose ports that they
// never open, so one open port is enough. If optional is set, the image need not open any.
func (d *diagnoser) checkAnyPort(ctx context.Context, optional bool) error {
	all, err := health.FindTCPListeners()
	if err != nil {
		return err
	}
	for _, port := range health.PortsOf(all) {
		if !slices.Contains(d.ports, port) {
			continue
		}
		if err = d.checkPortAmong(ctx, port, all); err == nil {
			d.served.Store(true)
			return nil
		}
	}
	if err != nil {
		return err
	}
	text := fmt.Sprintf("nothing listens on an exposed port (%s)", health.JoinPorts(d.ports))
	const resolverPort = 53 // the agent's own
	others := slices.DeleteFunc(all, func(l health.Listener) bool {
		return l.At.Addr().IsLoopback() || d.isSSH(l) || l.At.Port() == resolverPort
	})
	if len(others) > 0 {
		text += ", but the app listens on " + health.JoinPorts(health.PortsOf(others))
	}
	if optional && !d.served.Load() {
		return health.NoOpenPortError{Text: text, OtherPort: len(others) > 0}
	}
	return errors.New(text)
}
