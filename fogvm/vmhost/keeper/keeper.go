// Package keeper is the privileged process of one VM, and the parent of its shim and its QEMU. It opens their files.
//
// It reads nothing from the guest or from QEMU, and does not trust the shim. When it dies, the other two die too.
package keeper

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

type keeper struct {
	// dir is the replica's run directory. A VM that starts beside another gets it only later, so the
	// keeper reaches its own files by ownDir.
	dir       string
	pinnedDir string // leads to its directory also after a rename; "": dir
	pinnedFD  int    // behind pinnedDir
	spec      vmspec.Spec
	lock      int // the descriptor of LockFile
	log       *slog.Logger
	logFiles  logged.Source
	shimPID   int

	mu       sync.Mutex    // held while the run directory changes
	arrives  bool          // the run directory and the disks still belong to formd
	last     vmspec.Status // as the shim gave it
	isClosed bool

	vm    keptVM
	usage keptUsage
}

// Run keeps the VM of a run directory until its shim has ended.
func Run(ctx context.Context, dir string) (err error) {
	signals := keeperwire.NotifyOfStopSignals()
	defer signal.Stop(signals)
	ready := keeperwire.TakeReadyPipe()
	k, err := openKeeper(dir)
	if err != nil {
		return keeperwire.ReportStartup(ready, err)
	}
	calls, shim, exited, err := k.startShim(ready)
	if err != nil {
		return errors.Join(keeperwire.ReportStartup(ready, err), k.close())
	}
	ready.Close()
	go func() {
		if err := filecall.Serve(calls, k.answer); err != nil {
			k.log.Error("ending the shim", "err", err)
			_ = shim.Kill() // it may be gone already
		}
	}()
	watching, endWatch := context.WithCancel(context.WithoutCancel(ctx))
	defer endWatch()
	go k.watchFolder(watching, signals)
	go k.keepMeasuring(watching)
	for cancelled := ctx.Done(); ; {
		select {
		case exit := <-exited:
			return errors.Join(exit, k.close())
		case sig := <-signals:
			_ = shim.Signal(sig) // it may be gone already
		case <-cancelled:
			cancelled, _ = nil, shim.Signal(syscall.SIGTERM)
		}
	}
}

// NewAnswerer returns what answers a shim in this process, which no keeper has started. It starts no VM.
func NewAnswerer(dir string, log *slog.Logger) keeperwire.Client {
	k := &keeper{dir: dir, log: log, logFiles: logged.SourceOf(dir), shimPID: os.Getpid()}
	return k.answer
}

func openKeeper(dir string) (k *keeper, err error) {
	syscall.Umask(0o077)
	if err := errors.Join(NoCore(), raiseOpenFiles(), hideInheritedFiles()); err != nil {
		return nil, err
	}
	k = &keeper{dir: dir}
	if final, isNext := strings.CutSuffix(dir, disks.NextSuffix); isNext {
		if err := k.pinFolder(final); err != nil {
			return nil, err
		}
	}
	// Nothing closes this raw descriptor, so the lock is released exactly when keeper and shim are gone.
	if k.lock, err = unix.Open(k.pathOf(rundir.LockFile), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600); err != nil {
		return nil, fmt.Errorf("lock: %w", err)
	}
	if err := unix.Flock(k.lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, fmt.Errorf("another shim runs %s: %w", dir, err)
	}
	if err := durable.ReadJSON(k.pathOf(rundir.SpecFile), &k.spec); err != nil {
		return nil, err
	}
	if k.arrives = k.spec.Arrival != nil; k.arrives {
		if err := k.pinFolder(k.spec.Arrival.RunDir); err != nil {
			return nil, err
		}
	}
	if k.spec.Template {
		k.vm.from = templates.Inherit(k.spec.TemplateOf, keeperwire.KeeperMemoryFD, keeperwire.KeeperDevicesFD)
	}
	k.log = slog.New(slog.NewTextHandler(sharedLog(logfile.LogAt(k.pathOf(rundir.ShimLog))), nil))
	k.logFiles = logged.SourceOf(k.dir)
	return k, nil
}

// hideInheritedFiles keeps from the shim and QEMU what formd's own parent has left open.
func hideInheritedFiles() error {
	entries, err := os.ReadDir("/proc/self/fd")
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd >= keeperwire.ReadyFD {
			unix.CloseOnExec(fd)
		}
	}
	return err
}

// pinFolder keeps the present folder as ownDir, and notes the run directory that it will become.
func (k *keeper) pinFolder(final string) (err error) {
	if k.pinnedFD, err = unix.Open(k.dir, unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err != nil { // stays open while the process lives
		return &os.PathError{Op: "open", Path: k.dir, Err: err}
	}
	k.dir, k.pinnedDir = final, fmt.Sprintf("/proc/self/fd/%d", k.pinnedFD)
	return nil
}

func (k *keeper) ownDir() string { return cmp.Or(k.pinnedDir, k.dir) }

func (k *keeper) pathOf(name string) string { return filepath.Join(k.ownDir(), name) }

// sharedLog appends to a log that another process rotates.
type sharedLog logfile.LogOpener

func (open sharedLog) Write(p []byte) (int, error) {
	f, err := open(false)
	if err != nil {
		return 0, err
	}
	n, err := f.Write(p)
	return n, errors.Join(err, f.Close())
}

// qemuFiles is QEMU's limit of open files. Each disk needs two per vCPU.
const qemuFiles = 64 << 10

// raiseOpenFiles raises the limit of open files, which QEMU inherits. 27 vCPUs and 15 layers
// already reach the usual 1024, and QEMU then falls back to slower disk I/O.
func raiseOpenFiles() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	limit.Cur = min(limit.Max, qemuFiles)
	// Go raises the limit for itself, but children inherit it only after an explicit Setrlimit.
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	return nil
}

// startShim starts the shim in the VM's cgroup. The shim waits until the caller serves calls.
func (k *keeper) startShim(ready *os.File) (calls *net.UnixConn, shim *os.Process, exited <-chan error, err error) {
	definition, err := json.Marshal(k.spec)
	if err != nil {
		return nil, nil, nil, err
	}
	listener, err := shimwire.ListenIn(k.ownDir(), shimwire.Socket)
	if err != nil {
		return nil, nil, nil, err
	}
	defer listener.Close()
	socket, socketErr := listener.(*net.UnixListener).File()
	calls, theirCalls, callsErr := filecall.Pair()
	lockFD, lockErr := unix.FcntlInt(uintptr(k.lock), unix.F_DUPFD_CLOEXEC, 0)
	files := []*os.File{theirCalls, socket, os.NewFile(uintptr(lockFD), rundir.LockFile)} // from shimCallsFD on
	defer filecall.CloseFiles(files)
	if err := errors.Join(socketErr, callsErr, lockErr); err != nil {
		return nil, nil, nil, err
	}
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: os.Args, Env: keeperwire.ShimEnvironment("vm", k.spec.VM), Dir: "/",
		Stdin: bytes.NewReader(definition), Stdout: os.Stdout, Stderr: os.Stderr,
		ExtraFiles: append([]*os.File{ready}, files...), SysProcAttr: &syscall.SysProcAttr{}}
	if k.vm.from != nil {
		cmd.ExtraFiles = append(cmd.ExtraFiles, k.vm.from.Devices)
	}
	if exited, err = launch.StartChild(cmd, k.spec.UID != 0, nil); err != nil {
		return nil, nil, nil, fmt.Errorf("start the shim: %w", err)
	}
	k.shimPID = cmd.Process.Pid
	k.makeCgroup()
	if err := k.vm.group.AddProcess(k.shimPID); err != nil {
		k.log.Warn("the shim runs outside the VM's cgroup", "err", err)
	}
	if err := k.saveStatus(keeperwire.FirstStatus(k.spec, k.shimPID)); err != nil {
		k.log.Error("cannot save the state", "err", err)
	}
	return calls, cmd.Process, exited, nil
}

// close cleans up after the shim has ended, in whatever way.
func (k *keeper) close() error {
	err := k.endVM()
	k.endMeasuring()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isClosed = true; k.shimPID != 0 && k.last.ShimPID == 0 { // the shim has said why the VM ended
		k.last.PID = 0
		if err := durable.WriteJSON(k.pathOf(rundir.StateFile), k.last); err != nil {
			k.log.Error("cannot save the state", "err", err)
		}
	}
	if failure := os.Remove(k.pathOf(shimwire.Socket)); !errors.Is(failure, os.ErrNotExist) {
		err = errors.Join(err, failure)
	}
	return err
}

const folderInterval = 5 * time.Second

// watchFolder stops a VM whose run directory was deleted. No Manager could find that VM again, and
// its disk is gone.
func (k *keeper) watchFolder(ctx context.Context, stop chan<- os.Signal) {
	for range wakeup.Every(ctx, folderInterval) {
		k.mu.Lock() // see AdoptRunDir
		_, err := os.Lstat(k.pathOf(rundir.LockFile))
		k.mu.Unlock()
		if errors.Is(err, os.ErrNotExist) {
			stop <- syscall.SIGINT
			return
		}
	}
}

// NoCore disables core files for this process and its children, whose memory contains secrets.
func NoCore() error {
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{}); err != nil {
		return fmt.Errorf("forbid core files: %w", os.NewSyscallError("setrlimit", err))
	}
	return nil
}
