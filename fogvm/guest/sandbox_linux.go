package guest

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/sandboxfiles"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/panics"
)

// sandboxEnvFile is on the disk, so that the variables outlive a reboot and a takeover. A disk without it is a new one.
var sandboxEnvFile = guestwire.DiskHome + "/sandbox-env.json"

const (
	// sandboxUser is the default account, in a guest that has it.
	sandboxUser = "user"
	// inputTimeout limits the wait for a command to read its input.
	inputTimeout = time.Minute
)

var sandboxCodes = map[syscall.Errno]sandboxwire.Code{
	syscall.ENOENT: sandboxwire.NotFound, syscall.ENOTDIR: sandboxwire.Invalid, syscall.EINVAL: sandboxwire.Invalid, syscall.ENAMETOOLONG: sandboxwire.Invalid,
	syscall.EEXIST: sandboxwire.Exists, syscall.ENOSPC: sandboxwire.Exhausted, syscall.EACCES: sandboxwire.Denied, syscall.EROFS: sandboxwire.Denied,
}

// serveSandbox answers one call of package sandboxwire.
func (a *agent) serveSandbox(ctx context.Context, stream net.Conn) {
	var call sandboxwire.Call
	var port net.Conn
	body := &sandboxwire.Body{Stream: stream}
	err := guestwire.ReadJSON(stream, &call)
	if err == nil && call.Op != sandboxwire.Write && call.Op != sandboxwire.Input {
		_, err = io.Copy(io.Discard, body)
	}
	if err == nil && call.Op != sandboxwire.Dial {
		err = a.runSandboxCall(call, body, stream)
	} else if err == nil {
		if port, err = dialLoopback(ctx, call.Number); err == nil {
			defer port.Close()
		}
	}
	_, unread := io.Copy(io.Discard, body) // the caller reads only after it has sent everything
	last := sandboxwire.Event{Done: true}
	if err = cmp.Or(err, unread); err != nil && !errors.As(err, &last.Error) {
		errno, _ := errors.AsType[syscall.Errno](err)
		last.Error = &sandboxwire.Error{Code: cmp.Or(sandboxCodes[errno], sandboxwire.Internal), Message: err.Error()}
	}
	if guestwire.WriteJSON(stream, last) == nil && port != nil {
		go func() {
			defer port.Close()
			_, _ = io.Copy(port, stream) // either side learns of an error by the end of its connection
		}()
		_, _ = io.Copy(stream, port)
	}
}

// dialLoopback also reaches the servers that listen only there, as those for development do.
func dialLoopback(ctx context.Context, port int) (conn net.Conn, err error) {
	dialer := net.Dialer{Timeout: 10 * time.Second}
	for _, host := range []string{"::1", "127.0.0.1"} {
		if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(port))); err == nil {
			return conn, nil
		}
	}
	return nil, sandboxwire.Unavailable.Errorf("the sandbox runs, but its port %d is not open: %v", port, err)
}

func (a *agent) runSandboxCall(call sandboxwire.Call, body io.Reader, stream net.Conn) (err error) {
	var env []string
	if call.Op == sandboxwire.SetEnv {
		return jsonfile.Write(sandboxEnvFile, login.EnvList(call.Command.Env))
	} else if err := jsonfile.Read(sandboxEnvFile, &env); err != nil {
		return sandboxwire.Unavailable.Errorf("the sandbox has lost its files, probably with its node; create another, with copies: %v", err)
	}
	switch call.Op {
	case sandboxwire.Commands:
		for pid, d := range a.detached.Range {
			err = cmp.Or(err, guestwire.WriteJSON(stream, sandboxwire.Event{PID: pid.(int), Command: &d.(*detachedCommand).command}))
		}
		return err
	case sandboxwire.Attach, sandboxwire.Input, sandboxwire.CloseInput, sandboxwire.Resize, sandboxwire.Signal:
		if d, ok := a.detached.Load(call.PID); ok {
			return d.(*detachedCommand).serveCall(call, body, stream)
		}
		return sandboxwire.NotFound.Errorf("no command with the pid %d runs in the sandbox", call.PID)
	}
	users, err := readAccounts()
	if err != nil {
		return err
	}
	req := guestwire.ExecRequest{Argv: append([]string{call.Command.Program}, call.Command.Args...), User: call.User}
	if req.User == "" && users.HasUser(sandboxUser) {
		req.User = sandboxUser
	}
	req.Env = append(env, login.EnvList(call.Command.Env)...)
	cmd, err := a.sessionCommand(req)
	if err != nil {
		return sandboxwire.Invalid.Errorf("%v", err)
	}
	files := sandboxfiles.Files{Accounts: users, As: cmd.As, Dir: cmp.Or(a.statedWorkdir(), cmd.Dir)}
	if call.Op != sandboxwire.Start {
		return files.Serve(call, body, stream)
	}
	cmd.Dir = files.Resolve(call.Command.Dir)
	if info, err := os.Stat(cmd.Dir); err != nil || !info.IsDir() {
		return sandboxwire.Invalid.Errorf("cwd %s is not a folder in the sandbox", cmd.Dir)
	}
	if req.TTY = call.Terminal != nil; req.TTY {
		req.Size = *call.Terminal
	}
	session, err := a.startSession(cmd, req)
	if err != nil {
		return sandboxwire.Invalid.Errorf("%v", err)
	}
	if !call.Stdin && !req.TTY {
		session.stdin.Close()
	}
	d := &detachedCommand{execSession: session, command: call.Command, ended: make(chan struct{})}
	a.detached.Store(d.pid, d)
	d.addListener(stream)
	go d.run(call.Timeout, func() { a.detached.CompareAndDelete(d.pid, d) })
	return d.awaitEnd(stream)
}

// statedWorkdir returns the pack's WORKDIR, or "" if it has none or the folder is gone.
func (a *agent) statedWorkdir() string {
	a.mu.Lock()
	dir := a.config.Workdir
	a.mu.Unlock()
	if info, err := os.Stat(dir); dir == "/" || err != nil || !info.IsDir() {
		return ""
	}
	return dir
}

// detachedCommand outlives the stream that has started it. While no stream listens, its output is dropped.
type detachedCommand struct {
	*execSession
	command   sandboxwire.Command
	listeners sync.Map   // of net.Conn
	feeding   sync.Mutex // keeps each input in one piece

	ended    chan struct{} // closed when the fields below are set
	exit     int
	timedOut bool
}

func (d *detachedCommand) run(timeout time.Duration, forget func()) {
	defer panics.Contain(panics.Guest, nil)
	var limit *time.Timer
	if timeout > 0 {
		limit = time.AfterFunc(timeout, func() { process.KillSession(d.pid, syscall.SIGKILL) })
	}
	d.exit = d.copyOutput(context.Background(), guestwire.NewFrameWriter(d), nil)
	d.timedOut = limit != nil && !limit.Stop()
	forget()
	close(d.ended)
	d.stdin.Close()
	for _, f := range d.outputs {
		go func() { // a child in the background would die of a closed pipe
			defer f.Close()
			if f.SetReadDeadline(time.Time{}) == nil {
				_, _ = io.Copy(io.Discard, f)
			}
		}()
	}
}

// Write passes one frame to all listeners. The slowest one sets the command's pace.
func (d *detachedCommand) Write(frame []byte) (int, error) {
	for stream := range d.listeners.Range {
		if _, err := stream.(net.Conn).Write(frame); err != nil {
			d.listeners.Delete(stream)
		}
	}
	return len(frame), nil
}

func (d *detachedCommand) addListener(stream net.Conn) {
	if guestwire.WriteJSON(stream, sandboxwire.Event{PID: d.pid, Terminal: d.tty}) == nil { // otherwise awaitEnd returns at once
		d.listeners.Store(stream, nil)
	}
}

func (d *detachedCommand) awaitEnd(stream net.Conn) error {
	defer d.listeners.Delete(stream)
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		_, _ = io.Copy(io.Discard, stream) // any end means the same
	}()
	select {
	case <-gone:
		return errors.Join(net.ErrClosed, stream.SetWriteDeadline(time.Now()), stream.Close()) // ends a Write that waits for this listener
	case <-d.ended:
	}
	if d.timedOut {
		return sandboxwire.TimedOut.Errorf("the command was killed at the end of its time")
	}
	return guestwire.WriteJSON(stream, sandboxwire.Event{Exit: &d.exit})
}

func (d *detachedCommand) serveCall(call sandboxwire.Call, body io.Reader, stream net.Conn) error {
	switch {
	case call.Op == sandboxwire.Attach:
		d.addListener(stream)
		return d.awaitEnd(stream)
	case call.Op == sandboxwire.Signal:
		process.KillSession(d.pid, syscall.Signal(call.Number))
	case call.Op == sandboxwire.Resize && d.tty && call.Terminal != nil:
		return setWindow(d.stdin, *call.Terminal)
	case call.Op == sandboxwire.Resize:
		return sandboxwire.Invalid.Errorf("command %d has no terminal, or the call has no size", d.pid)
	case call.Op == sandboxwire.CloseInput && d.tty:
		return sandboxwire.Invalid.Errorf("command %d has a terminal; send Ctrl-D instead", d.pid)
	case call.Op == sandboxwire.CloseInput:
		d.stdin.Close() // fails only if it is closed already
	default:
		d.feeding.Lock()
		defer d.feeding.Unlock()
		if d.stdin.SetWriteDeadline(time.Now().Add(inputTimeout)) != nil {
			return sandboxwire.Invalid.Errorf("the input of command %d is closed; start it with the option stdin", d.pid)
		} else if n, err := io.Copy(d.stdin, body); err != nil {
			return sandboxwire.Internal.Errorf("command %d took only %d bytes of this input: %v", d.pid, n, err)
		}
	}
	return nil
}
