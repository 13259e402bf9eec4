// Package launch starts QEMU for a VM: it chooses the accelerator, prepares the boot files, and builds the
// command line. QEMU gets the VM's files as descriptors, cannot gain privileges, and dies with the calling
// process. The package reads nothing from a VM's QEMU; the shim does.
package launch

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/vmhost/internal/confine"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/memfile"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// Child is a QEMU that has started, and from which nothing has been read.
type Child struct {
	PID    int
	Exited <-chan error          // delivers QEMU's exit once, as DescribeExit explains it
	Signal func(os.Signal) error // succeeds if QEMU is gone
	// Sockets are our ends of its output, monitor, console, agent channel and network card. Those of
	// the writable disks follow, if it gets them by NBD.
	Sockets []*os.File
}

// QEMU starts QEMU, which gets SIGKILL when the calling process ends. It takes ownership of
// the tap file of bridge, which may be nil. The VM resumes the template from, or boots if from is
// nil. If spec has no disk, the VM boots in order to fill that template.
func QEMU(dir string, spec vmspec.Spec, bridge *guestnet.OpenCard, from *templates.Template, byNBD bool) (child Child, err error) {
	ours, output, err := filecall.SocketPair()
	if err != nil {
		return child, err
	}
	defer output.Close()
	child.Sockets = []*os.File{ours}
	var inherited []*os.File
	defer func() {
		filecall.CloseFiles(inherited)
		if err != nil {
			filecall.CloseFiles(child.Sockets)
		}
	}()
	// QEMU's descriptors are 3, 4, … in the order of inherit.
	inherit := func(f *os.File) int {
		inherited = append(inherited, f)
		return 2 + len(inherited)
	}
	connect := func(into *int) error {
		mine, theirs, err := filecall.SocketPair()
		if err == nil {
			child.Sockets, *into = append(child.Sockets, mine), inherit(theirs)
		}
		return err
	}
	open := func(into *int, path string, flag int, readable bool) error {
		f, err := os.OpenFile(path, flag, 0)
		if err == nil && readable && spec.UID != 0 {
			f, err = memfile.ReadableByAll(f)
		}
		if err != nil {
			return fmt.Errorf("open for QEMU: %w", err)
		}
		*into = inherit(f)
		return nil
	}
	openDisk := func(into *int, dir string) error {
		if byNBD {
			return connect(into)
		}
		return open(into, filepath.Join(dir, disks.DiskFile), os.O_RDWR, false)
	}
	fd := descriptors{byNBD: byNBD, lowers: make([]int, len(spec.VM.Lowers))}
	if bridge != nil {
		fd.bridge, fd.bridgeMAC = inherit(bridge.Tap), bridge.GuestMAC()
	}
	err = errors.Join(
		connect(&fd.qmp), connect(&fd.console), connect(&fd.agent), connect(&fd.nic),
		open(&fd.kernel, spec.VM.Kernel, os.O_RDONLY, true),
		open(&fd.initrd, spec.Initramfs, os.O_RDONLY, true),
	)
	if fd.template = spec.MakesTemplate(); !fd.template && !spec.VM.IsKeyKeeper() {
		err = errors.Join(err, openDisk(&fd.disk, dir))
	}
	if from != nil && err == nil {
		var ram *os.File
		if ram, err = from.OpenMemory(); err == nil {
			fd.ram = inherit(ram)
		}
	}
	if spec.VM.VolumeBytes > 0 && !fd.template {
		err = errors.Join(err, openDisk(&fd.volumes, disks.VolumeDir(dir)))
	}
	if c := spec.VM.Confidential; c != nil {
		if err = errors.Join(err, open(&fd.firmware, c.Firmware, os.O_RDONLY, true)); err == nil && c.Simulated {
			var table *os.File
			if table, err = newHashTable(c); err == nil {
				fd.hashes = inherit(table)
			}
		}
	}
	if spec.Trees != "" {
		err = errors.Join(err, open(&fd.trees, filepath.Join(dir, spec.Trees), os.O_RDONLY, false))
	}
	for i, path := range spec.VM.Lowers {
		err = errors.Join(err, open(&fd.lowers[i], path, os.O_RDONLY, false))
	}
	if err != nil {
		return child, err
	}
	err = child.start(qemuArgv(spec, fd), inherited, output, spec)
	return child, err
}

func (c *Child) start(argv []string, files []*os.File, output *os.File, spec vmspec.Spec) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	if spec.MakesTemplate() {
		cmd.Args[0] = templateProcess
	}
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "LC_ALL=C"}
	cmd.ExtraFiles = files
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = qemuUser(spec.UID, spec.GID, spec.Accel)
	waited, err := StartChild(cmd, spec.UID != 0, blockShutdownSignals)
	if err != nil {
		return fmt.Errorf("start QEMU: %w", err)
	}
	exited := make(chan error, 1)
	go func() {
		exit := <-waited
		if exit != nil {
			exit = DescribeExit(exit)
		}
		exited <- exit
	}()
	c.PID, c.Exited = cmd.Process.Pid, exited
	c.Signal = func(sig os.Signal) error {
		if err := cmd.Process.Signal(sig); !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		return nil
	}
	return nil
}

// StartChild starts a process that dies with this one, and cannot gain privileges; see
// confine.Children. prepareThread, if not nil, runs first on the thread that forks.
func StartChild(cmd *exec.Cmd, changesUser bool, prepareThread func() error) (<-chan error, error) {
	cmd.SysProcAttr.Pdeathsig, cmd.SysProcAttr.Setpgid = syscall.SIGKILL, true
	started, exited := make(chan error, 1), make(chan error, 1)
	go func() {
		// The parent-death signal follows the *thread* that forked, so that
		// thread must live exactly as long as the child.
		runtime.LockOSThread()
		err := confine.Children(changesUser)
		if err == nil && prepareThread != nil {
			err = prepareThread()
		}
		if err == nil {
			err = cmd.Start()
		}
		started <- err
		if err == nil {
			exited <- cmd.Wait()
		}
	}()
	return exited, <-started
}

// Prefixes of the errors from DescribeExit. codes.FromText matches on them.
const (
	endedBySignal = "QEMU ended by "
	EndedQEMU     = "QEMU ended"
)

// DescribeExit explains the error with which QEMU's process ended.
func DescribeExit(exit error) error {
	if e, ok := errors.AsType[*exec.ExitError](exit); ok {
		if s, ok := e.Sys().(syscall.WaitStatus); ok && s.Signaled() {
			return codes.VMKilled.Wrap(errors.New(endedBySignal + unix.SignalName(s.Signal())))
		}
	}
	return codes.QEMUEnded.Wrap(fmt.Errorf("%s: %w", EndedQEMU, exit))
}

// blockShutdownSignals blocks SIGTERM and SIGHUP in the calling thread and the processes that it
// starts. Otherwise QEMU would exit at once when the host shuts down, which for the guest is a
// power cut. The shim ends QEMU with SIGINT and SIGKILL.
func blockShutdownSignals() error {
	var set unix.Sigset_t
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		set.Val[0] |= 1 << (uint(sig) - 1)
	}
	return unix.PthreadSigmask(unix.SIG_BLOCK, &set, nil)
}

// templateProcess is the process name of a template's VM, so that it is not mistaken for a replica's QEMU.
const templateProcess = "form-template"

// AskVersion returns QEMU's major version.
func AskVersion(qemu string) (major int, err error) {
	output, err := exec.Command(qemu, "-version").Output()
	if err == nil {
		_, err = fmt.Sscanf(string(output), "QEMU emulator version %d.", &major)
	}
	if err != nil {
		return 0, fmt.Errorf("ask QEMU for its version: %w", err)
	}
	return major, nil
}
