package meshagent

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/formthefog/formation/crdt/stmt"
)

// maxSocketPath limits a socket's path, in bytes. Some systems allow 104 with the final zero.
const maxSocketPath = 103

// Location is the location of a device's mesh agent: its files in a folder that only the user can access.
type Location struct {
	dir  string
	name string
}

// DefaultLocation returns the location of a device's mesh agent, under $XDG_RUNTIME_DIR or else the temporary
// folder. It creates the folder, and rejects one that other users can access.
func DefaultLocation(id Identity, getenv func(string) string) (Location, error) {
	p := Location{name: id.fileStem()}
	private := fmt.Sprintf("form-%d", os.Getuid())
	for _, dir := range []string{filepath.Join(getenv("XDG_RUNTIME_DIR"), "form"), filepath.Join(os.TempDir(), private), filepath.Join("/tmp", private)} {
		p.dir = dir
		if filepath.IsAbs(dir) && len(p.Socket()) <= maxSocketPath {
			return p, p.ensurePrivateDir()
		}
	}
	return p, fmt.Errorf("agent: the path of its socket would be too long: %s", p.Socket())
}

// PrivateDir returns the folder of [DefaultLocation], which also suits the user's other sockets.
func PrivateDir(getenv func(string) string) (string, error) {
	p, err := DefaultLocation(Identity{}, getenv)
	return p.dir, err
}

// FindRunning returns the locations of a device's running mesh agents, one for each network, in the folder
// of [DefaultLocation]. It omits mesh agents of other protocol versions.
func FindRunning(ctx context.Context, device stmt.Key, getenv func(string) string) ([]Location, error) {
	p, err := DefaultLocation(Identity{Device: device}, getenv)
	if err != nil {
		return nil, err
	}
	files, err := os.ReadDir(p.dir)
	if err != nil {
		return nil, fmt.Errorf("agent: %w", err)
	}
	var found []Location
	for _, f := range files {
		var isSocket bool
		if p.name, isSocket = strings.CutSuffix(f.Name(), ".sock"); !isSocket {
			continue
		}
		if s, err := StatusOf(ctx, p.Socket()); err == nil && s.Device == device {
			found = append(found, p)
		}
	}
	return found, nil
}

// LocationIn returns the location of a device's mesh agent in dir.
func LocationIn(dir string, id Identity) (Location, error) {
	p := Location{dir: dir, name: id.fileStem()}
	return p, p.ensurePrivateDir()
}

// fileStem returns a file name that is unique to the device.
func (i Identity) fileStem() string {
	sum := sha256.Sum256(append(append([]byte("formation/agent/1"), i.Network[:]...), i.addressSeed()...))
	return hex.EncodeToString(sum[:8])
}

// ensurePrivateDir creates the folder, and checks that only this user can access it.
func (p Location) ensurePrivateDir() error {
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	info, err := os.Lstat(p.dir)
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !info.IsDir() || info.Mode().Perm()&0o077 != 0 || ok && int(owner.Uid) != os.Getuid() {
		return fmt.Errorf("agent: %s must be a folder that only this user can access (mode %v)", p.dir, info.Mode())
	}
	return nil
}

// Socket returns the path of the mesh agent's socket.
func (p Location) Socket() string { return p.File("sock") }

// File returns the path of the mesh agent's file with the extension end.
func (p Location) File(end string) string { return filepath.Join(p.dir, p.name+"."+end) }

// Listen locks the location for this process and opens the socket. The error wraps ErrAlreadyRunning if
// another process is the device's mesh agent.
func (p Location) Listen() (net.Listener, error) {
	lock, err := os.OpenFile(p.File("lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("agent: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", ErrAlreadyRunning, err), lock.Close())
	}
	// With the lock held, an existing socket belongs to a dead mesh agent.
	if err := os.Remove(p.Socket()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(fmt.Errorf("agent: %w", err), lock.Close())
	}
	l, err := net.Listen("unix", p.Socket())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("agent: %w", err), lock.Close())
	}
	if err := os.Chmod(p.Socket(), 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("agent: %w", err), l.Close(), lock.Close())
	}
	return lockedListener{l, lock}, nil
}

// WaitForExit waits until no process is the device's mesh agent.
func (p Location) WaitForExit(ctx context.Context) error {
	unlock, err := p.Lock(ctx, "lock")
	if err != nil {
		return err
	}
	unlock()
	return nil
}

// Lock creates the mesh agent's file with the extension end, and waits for an exclusive lock on it.
func (p Location) Lock(ctx context.Context, end string) (unlock func(), err error) {
	f, err := os.OpenFile(p.File(end), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("agent: %w", err)
	}
	got := make(chan error, 1)
	go func() { got <- syscall.Flock(int(f.Fd()), syscall.LOCK_EX) }()
	select {
	case err := <-got:
		if err != nil {
			return nil, errors.Join(fmt.Errorf("agent: lock: %w", err), f.Close())
		}
		return func() { f.Close() }, nil
	case <-ctx.Done():
		go func() { <-got; f.Close() }() // Flock cannot be cancelled; process exit ends it at the latest
		return nil, ctx.Err()
	}
}

// ErrAlreadyRunning means that another process is the device's mesh agent.
var ErrAlreadyRunning = errors.New("agent: another agent is already running")

// lockedListener releases the mesh agent's lock when it is closed.
type lockedListener struct {
	net.Listener
	lock *os.File
}

func (l lockedListener) Close() error { return errors.Join(l.Listener.Close(), l.lock.Close()) }

// EnsureRunning returns nil once a mesh agent of this version answers. It stops a mesh agent of another version,
// and calls start if needed. Of several concurrent callers, only one calls start.
func (p Location) EnsureRunning(ctx context.Context, start func(context.Context) error) error {
	if _, err := StatusOf(ctx, p.Socket()); err == nil {
		return nil
	}
	unlock, err := p.Lock(ctx, "start") // only one process starts a mesh agent
	if err != nil {
		return err
	}
	defer unlock()
	_, err = StatusOf(ctx, p.Socket())
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, ErrVersion):
		if err := Stop(ctx, p.Socket()); err != nil {
			return err
		}
	}
	return start(ctx)
}

// maxLaunch limits a mesh agent's launch parameters, in bytes.
const maxLaunch = 256 << 10

// Start runs argv as a mesh agent, detached from this process and its terminal. The mesh agent reads launch
// as JSON on stdin, and logs to logFile. Start returns when the mesh agent has called [ReportReady].
func Start(ctx context.Context, argv []string, launch any, logFile string) error {
	b, err := json.Marshal(launch)
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(logFile), 0o700); err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	defer log.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	defer r.Close()
	in, tell, err := os.Pipe()
	if err != nil {
		return errors.Join(fmt.Errorf("agent: %w", err), w.Close())
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, w, log
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	err = errors.Join(err, w.Close(), in.Close())
	if err != nil {
		return errors.Join(fmt.Errorf("agent: start: %w", err), tell.Close())
	}
	go func() { _ = cmd.Wait() }() // reap the child while this process lives
	_, err = tell.Write(b)
	if errors.Is(err, syscall.EPIPE) {
		err = nil // the mesh agent has exited; its output gives the reason
	}
	if err = errors.Join(err, tell.Close()); err != nil {
		return fmt.Errorf("agent: start: %w", err)
	}
	said := make(chan error, 1)
	go func() { said <- awaitReady(r, logFile) }()
	select {
	case err := <-said:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitReady waits for the line that ReportReady writes.
func awaitReady(r io.Reader, logFile string) error {
	line, err := bufio.NewReader(io.LimitReader(r, maxLine)).ReadString('\n')
	switch word := strings.TrimSpace(line); {
	case word == "ready":
		return nil
	case word != "":
		return fmt.Errorf("agent: %s", word)
	case errors.Is(err, io.EOF):
		return fmt.Errorf("agent: the process exited right after it started; see %s", logFile)
	default:
		return fmt.Errorf("agent: start: %w", err)
	}
}

// ReadLaunch decodes the launch parameters that [Start] has sent to this program.
func ReadLaunch(in io.Reader, launch any) error {
	b, err := io.ReadAll(io.LimitReader(in, maxLaunch+1))
	if err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	if len(b) > maxLaunch {
		return fmt.Errorf("agent: the launch parameters are over %d bytes", maxLaunch)
	}
	if err := json.Unmarshal(b, launch); err != nil {
		return fmt.Errorf("agent: %w", err)
	}
	return nil
}

// ReportReady reports to [Start] that this program is serving, or the error that prevents it.
func ReportReady(out io.Writer, err error) error {
	word := "ready"
	if err != nil {
		word = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	_, werr := fmt.Fprintln(out, word)
	return werr
}
