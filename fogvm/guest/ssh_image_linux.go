package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/internal/sshd"
	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/panics"
)

// In the guest of an image, the agent accepts SSH connections but never reads from them. An
// unprivileged child serves each connection, and asks the agent to check keys and start programs.
// The agent trusts the child to verify the client's signature.

const (
	sshUID = 1<<31 - 2 // the child's user and group: USER cannot name a number this large
	// At most maxLogins clients log in at once, each within loginTime. Further clients wait.
	maxLogins = 8
	loginTime = time.Minute
)

// sshRequest is the first message on each stream that the child opens. The agent answers Run with
// exec frames, and Key with whether the key is authorised.
type sshRequest struct {
	User   string
	Key    []byte
	Proved bool // the client has signed with Key
	Run    *sshd.Program
}

func (a *agent) startImageSSH(cfg guestwire.Config) error {
	public, err := installHostKey(cfg.SSHHostKeySeed)
	if err != nil {
		return err
	}
	a.mu.Lock()
	a.hostKey = public
	a.mu.Unlock()
	for _, port := range sshPorts(cfg) {
		if err := a.listenSSH(port); err != nil {
			return err
		}
	}
	return nil
}

// listenSSH serves SSH on a port until the application stops.
func (a *agent) listenSSH(port int) error {
	logins := make(chan struct{}, maxLogins)
	warn := func(err error) { a.log.Warn("ssh", "err", err) }
	return listenTCP(a.appCtx, port, warn, func(client *net.TCPConn) {
		logins <- struct{}{}
		go func() {
			defer panics.Contain(panics.Guest, nil)
			release := sync.OnceFunc(func() { <-logins })
			defer release()
			if err := a.runSSHChild(client, release); err != nil {
				warn(err)
			}
		}()
	})
}

// listenTCP opens a port until ctx ends. It passes on one connection, or failure to accept one, at a time.
func listenTCP(ctx context.Context, port int, failed func(error), accepted func(*net.TCPConn)) error {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		for {
			switch client, err := l.AcceptTCP(); {
			case errors.Is(err, net.ErrClosed):
				return
			case err != nil:
				failed(err)
				time.Sleep(time.Second) // until memory or descriptors are free again
			default:
				accepted(client)
			}
		}
	}()
	return nil
}

// runSSHChild hands a client to a new child, and serves the child until it ends.
func (a *agent) runSSHChild(client *net.TCPConn, loggedIn func()) error {
	socket, err := client.File()
	client.Close()
	if err != nil {
		return err
	}
	defer socket.Close()
	private, err := os.ReadFile(guestwire.HostKeyPath)
	if err != nil {
		return err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "ssh child"), os.NewFile(uintptr(pair[1]), "agent")
	defer ours.Close()
	pid, _, err := a.procs.Start(process.Command{Argv: []string{toolPath(sshHelper)}, Dir: "/", As: login.Account{UID: sshUID, GID: sshUID},
		Files: []*os.File{nil, consoleFile(), consoleFile(), socket, theirs}})
	theirs.Close()
	if err != nil {
		return err
	}
	late := time.AfterFunc(loginTime, func() { process.KillGroup(pid, syscall.SIGKILL) })
	defer late.Stop()
	return a.serveSSHChild(ours, private, func() {
		late.Stop()
		loggedIn()
	})
}

func (a *agent) serveSSHChild(child io.ReadWriteCloser, hostKey []byte, loggedIn func()) error {
	if err := guestwire.WriteJSON(child, hostKey); err != nil {
		return err
	}
	session, err := yamux.Server(child, guestwire.MuxConfig())
	if err != nil {
		return err
	}
	defer session.Close()
	login := &sshLogin{agent: a, loggedIn: loggedIn}
	for {
		stream, err := session.Accept()
		if err != nil {
			return nil // the child has ended
		}
		go func() {
			defer panics.Contain(panics.Guest, nil)
			defer stream.Close()
			if err := login.serveRequest(stream); err != nil {
				a.log.Warn("ssh", "err", err)
			}
		}()
	}
}

type sshLogin struct {
	agent    *agent
	loggedIn func()
	user     atomic.Pointer[login.Account] // nil until the client has logged in
}

func (l *sshLogin) serveRequest(stream net.Conn) error {
	var r sshRequest
	if err := guestwire.ReadJSON(stream, &r); err != nil {
		return err
	}
	if r.Run != nil {
		acc := l.user.Load()
		if acc == nil {
			return errors.New("a program was requested before the login")
		}
		l.agent.ServeExec(l.agent.appCtx, newLoginRequest(*acc, *r.Run), stream)
		return nil
	}
	users, err := readAccounts()
	if err != nil {
		return fmt.Errorf("accounts: %w", err)
	}
	acc, err := users.EntrypointAccount(guestwire.Config{User: r.User})
	granted := err == nil && l.agent.keys.IsAuthorized(acc, r.Key)
	if granted && r.Proved && l.user.CompareAndSwap(nil, &acc) {
		l.loggedIn()
	}
	return guestwire.WriteJSON(stream, granted)
}

// newLoginRequest starts the program of an SSH session in the user's home. The shell is no
// login shell, because /etc/profile would replace the image's PATH.
func newLoginRequest(acc login.Account, p sshd.Program) guestwire.ExecRequest {
	shell := findShell(acc)
	req := guestwire.ExecRequest{Argv: []string{shell}, User: acc.Name, Workdir: "/", TTY: p.TTY, Size: p.Size,
		Env: append(slices.Clone(p.Env), "SHELL="+shell, "USER="+acc.Name, "LOGNAME="+acc.Name)}
	if isFolder(acc.Home+"/") && (acc.UID == 0 || diagnose.FirstDeniedPath(acc.Home, acc) == "") {
		req.Workdir = acc.Home
	}
	switch {
	case p.SFTP:
		req.Argv = []string{toolPath(sftpHelper)}
	case p.Command != "":
		req.Argv = append(req.Argv, "-c", p.Command)
	}
	return req
}

// findShell returns a usable shell, even for a service account that has none.
func findShell(acc login.Account) string {
	for _, shell := range []string{acc.Shell, "/bin/bash", "/bin/sh"} {
		if name := filepath.Base(shell); name != "nologin" && name != "false" && isProgram(shell) {
			return shell
		}
	}
	return toolPath("bash")
}

func sshPorts(c guestwire.Config) []int {
	if c.Member != nil {
		return []int{c.Member.SSHPort}
	}
	if slices.Contains(c.ExposedTCP(), 22) {
		return []int{guestwire.SpareSSHPort}
	}
	return []int{guestwire.SpareSSHPort, 22}
}
