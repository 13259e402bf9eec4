package fogvm

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/internal/confine"
	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/filecall"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
)

// qemuChild is a QEMU that has started, and from which nothing has been read.
type qemuChild struct {
	pid    int
	exited <-chan error          // delivers QEMU's exit once, as describeExit explains it
	signal func(os.Signal) error // succeeds if QEMU is gone
	// sockets are our ends of its output, monitor, console, agent channel and network card. Those of
	// the writable disks follow, if it gets them by NBD.
	sockets []*os.File
}

// launchQEMU starts QEMU, which gets SIGKILL when the calling process ends. It takes ownership of
// the tap file of bridge, which may be nil. The VM resumes the template from, or boots if from is
// nil. If spec has no disk, the VM boots in order to fill that template.
func launchQEMU(dir string, spec shimSpec, bridge *guestnet.OpenCard, from *template, byNBD bool) (child qemuChild, err error) {
	ours, output, err := socketPair()
	if err != nil {
		return child, err
	}
	defer output.Close()
	child.sockets = []*os.File{ours}
	var inherited []*os.File
	defer func() {
		if filecall.CloseFiles(inherited); err != nil {
			filecall.CloseFiles(child.sockets)
		}
	}()
	// QEMU's descriptors are 3, 4, … in the order of inherit.
	inherit := func(f *os.File) int {
		inherited = append(inherited, f)
		return 2 + len(inherited)
	}
	connect := func(into *int) error {
		mine, theirs, err := socketPair()
		if err == nil {
			child.sockets, *into = append(child.sockets, mine), inherit(theirs)
		}
		return err
	}
	open := func(into *int, path string, flag int, readable bool) error {
		f, err := os.OpenFile(path, flag, 0)
		if err == nil && readable && spec.UID != 0 {
			f, err = readableByAll(f)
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
		return open(into, filepath.Join(dir, diskFile), os.O_RDWR, false)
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
	if fd.template = spec.makesTemplate(); !fd.template && !spec.VM.isKeyKeeper() {
		err = errors.Join(err, openDisk(&fd.disk, dir))
	}
	if from != nil && err == nil {
		var ram *os.File
		if ram, err = from.openMemory(); err == nil {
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

func (c *qemuChild) start(argv []string, files []*os.File, output *os.File, spec shimSpec) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	if spec.makesTemplate() {
		cmd.Args[0] = templateProcess
	}
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "LC_ALL=C"}
	cmd.ExtraFiles = files
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = qemuUser(spec.UID, spec.GID, spec.Accel)
	waited, err := startChild(cmd, spec.UID != 0, blockShutdownSignals)
	if err != nil {
		return fmt.Errorf("start QEMU: %w", err)
	}
	exited := make(chan error, 1)
	go func() {
		exit := <-waited
		if exit != nil {
			exit = describeExit(exit)
		}
		exited <- exit
	}()
	c.pid, c.exited = cmd.Process.Pid, exited
	c.signal = func(sig os.Signal) error {
		if err := cmd.Process.Signal(sig); !errors.Is(err, os.ErrProcessDone) {
			return err
		}
		return nil
	}
	return nil
}

// startChild starts a process that dies with this one, and cannot gain privileges; see
// confine.Children. prepareThread, if not nil, runs first on the thread that forks.
func startChild(cmd *exec.Cmd, changesUser bool, prepareThread func() error) (<-chan error, error) {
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
		if started <- err; err == nil {
			exited <- cmd.Wait()
		}
	}()
	return exited, <-started
}

func socketPair() (mine, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socketpair: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "shim"), os.NewFile(uintptr(fds[1]), "qemu"), nil
}

// readableByAll returns f, or an in-memory copy if other users may not read f. QEMU reopens the
// kernel and the initramfs through /proc, as its own user. readableByAll takes ownership of f.
func readableByAll(f *os.File) (*os.File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if info.Mode()&0o004 != 0 {
		return f, nil
	}
	defer f.Close()
	out, err := newMemoryFile("boot", 0)
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(out, f); err != nil {
		return nil, errors.Join(err, out.Close())
	}
	return out, nil
}
