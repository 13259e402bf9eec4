package guest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/unitfiles"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// behindGate is true in every process of a confidential guest. Only BehindGate.Main sets it. It describes
// the disks and the network, but not whom the agent obeys: a hostLink decides that.
var behindGate bool

// BehindGate is the agent of a confidential guest, with the parts that other packages supply.
type BehindGate struct {
	RunGate func() // the main function of the gate's process
	Mesh    func(dir string, log *slog.Logger) Mesh
	EndVM   func(guestwire.Power) error // returns only if it fails
}

// Main is the main function of every process of form-guest-confidential. It returns only outside a guest,
// and if a successor cannot start.
func (b BehindGate) Main() error {
	behindGate = true
	RunHelper()
	switch {
	case os.Args[0] == guestwire.GateProcessName && os.Getppid() == 1:
		b.RunGate()
	case os.Args[0] == BesideProcessName:
		runBesideSystemd(b.Mesh, linkToGate)
	case len(os.Args) == 2 && os.Args[1] == unitfiles.SuccessorArg:
		return BecomeSuccessor()
	case os.Getpid() != 1:
	case os.Args[0] == "/shutdown" && len(os.Args) > 1: // systemd's last step
		signalAllButGate(unix.SIGKILL)
		awaitLastStatus()
		finishShutdown(os.Args[1], b.EndVM)
	default:
		power, err := b.runInit()
		if err != nil {
			consoleLogger().Error("init", "err", err)
		}
		awaitLastStatus()
		return b.EndVM(power) // when process 1 exits, the kernel panics, which also ends the VM
	}
	return errors.New("runs as process 1 of a confidential guest (see ARCHITECTURE.md); nothing to do here")
}

// runInit is Init behind a gate. It returns when the VM must end.
func (b BehindGate) runInit() (guestwire.Power, error) {
	if err := errors.Join(mountKernel(), replaceConsole()); err != nil {
		return guestwire.Power{}, err
	}
	log := consoleLogger()
	if err := prepareInit(log); err != nil {
		return guestwire.Power{}, err
	}
	gate, err := startGate()
	if err != nil {
		return guestwire.Power{}, fmt.Errorf("start the gate: %w", err)
	}
	var order guestwire.GateOrder
	if err := json.NewDecoder(gate).Decode(&order); err != nil { // a key keeper waits here for good
		return guestwire.Power{}, fmt.Errorf("the gate has ended: %w", err)
	}
	found, err := findDisks("/sys")
	if err == nil {
		err = enterRoot(found, layerMounts{}, log)
	}
	var result guestwire.GateResult
	if err != nil {
		result.Failure = "its root file system cannot be set up"
		if errno, ok := errors.AsType[syscall.Errno](err); ok {
			result.Failure += ": " + errno.Error()
		}
		if isDiskFull(err) {
			result.Failure += "; ship with a larger DISK"
		}
	}
	if err := errors.Join(err, json.NewEncoder(gate).Encode(result)); err != nil {
		_, _ = io.Copy(io.Discard, gate) // the gate tells the host, and ends the VM
		return guestwire.Power{}, err
	}
	gate.Close()
	if order.Init == guestwire.InitSystemd && isProgram(systemdPath) {
		return becomeSystemd(log)
	}
	return newAgent(log, b.Mesh(meshHome, log)).run(context.Background(), linkToGate)
}

// replaceConsole makes /dev/console a null device, whatever the host has attached. The agent's own messages
// go to the kernel's log, which only root in the guest reads.
func replaceConsole() error {
	const console = "/dev/console"
	if err := errors.Join(os.RemoveAll(console), unix.Mknod(console, unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3)))); err != nil {
		return err
	}
	null, err1 := os.Open(os.DevNull)
	log, err2 := os.OpenFile("/dev/kmsg", os.O_WRONLY, 0)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	return errors.Join(unix.Dup3(int(null.Fd()), 0, 0), unix.Dup3(int(log.Fd()), 1, 0), unix.Dup3(int(log.Fd()), 2, 0), null.Close(), log.Close())
}

// startGate returns a connection to the gate's descriptor 3. The gate has its own mounts, so it stays in the
// initramfs, and no program's file can take the place of one that it opens.
func startGate() (*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])
	_, err = syscall.ForkExec("/init", []string{guestwire.GateProcessName}, &syscall.ProcAttr{
		Dir: "/", Files: []uintptr{0, 1, 2, uintptr(pair[1])}, Sys: &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWNS},
	})
	return os.NewFile(uintptr(pair[0]), "gate"), err
}

// linkToGate is the hostLink of a confidential guest. A gate that is gone counts as a host that is gone, so
// the agent ends the VM.
func linkToGate(a *agent) (func(context.Context) error, error) {
	if mesh, ok := a.mesh.(MeshLearner); ok {
		mesh.LogRefusals(a.output)
	}
	return func(ctx context.Context) error {
		gate, err := dialGate(guestwire.GateSocket)
		if err != nil {
			return errors.Join(io.EOF, err)
		}
		return errors.Join(io.EOF, guestwire.ServeSession(ctx, gate, SystemInfo(), a.statuses, a, new(sync.WaitGroup)))
	}, nil
}

func dialGate(name string) (*net.UnixConn, error) {
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: name})
	if err != nil {
		return nil, err
	}
	if err := CheckRootPeer(c); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// CheckRootPeer returns an error unless root has made the other end of c.
func CheckRootPeer(c *net.UnixConn) error {
	return withDescriptor(c, func(fd int) error {
		peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil && peer.Uid != 0 {
			err = fmt.Errorf("user %d has the other end of the gate's socket", peer.Uid)
		}
		return err
	})
}

// awaitLastStatus lets the gate flush the disks and report that the VM ends. The VM also ends without that.
func awaitLastStatus() {
	const limit = 30 * time.Second
	if gate, err := dialGate(guestwire.GateEndSocket); err == nil {
		defer time.AfterFunc(limit, func() { gate.Close() }).Stop()
		_, _ = io.Copy(io.Discard, gate)
		gate.Close()
	}
}

// endAllButGate is endAllProcesses for a confidential guest.
func endAllButGate(grace time.Duration) {
	signalAllButGate(unix.SIGTERM)
	for end := time.Now().Add(grace); signalAllButGate(0) && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
	signalAllButGate(unix.SIGKILL)
}

// signalAllButGate signals all programs except process 1 and the gate, and reports whether there are any.
func signalAllButGate(sig syscall.Signal) (found bool) {
	entries, _ := os.ReadDir("/proc") // without it, the programs end with the VM
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == 1 {
			continue
		}
		// The kernel's threads and ended processes have no command line.
		if line, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline"); len(line) > 0 && string(line) != guestwire.GateProcessName+"\x00" {
			found = unix.Kill(pid, sig) == nil || found
		}
	}
	return found
}
