package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/fogvm/internal/logged"
)

// qemuProcess is one run of QEMU, which is one boot of the guest.
type qemuProcess struct {
	pid     int
	agent   net.Conn // the host's end of the control channel
	nic     net.Conn
	console net.Conn
	qmp     *qmpClient
	exited  <-chan error // delivers QEMU's exit once
	stderr  *tailWriter

	pauses       chan struct{} // buffered: a value after each STOP event
	monitorReady chan struct{} // closed when the monitor accepts commands, or has failed
	checkMayRun  func() error  // returns nil while the VM may run
	from         *template     // the template that it resumes; nil: it boots
	namedRAM     bool          // see machine.NamedRAM
	resumed      chan struct{} // closed when a VM from a template first runs; nil: it boots
	migrated     chan string   // buffered: the result of QEMU's last migration

	disks   *logged.Disks  // nil: QEMU uses the files of the disks
	serving sync.WaitGroup // of the connections to disks

	mu       sync.Mutex
	shutdown string                // reason of QMP's SHUTDOWN event
	paused   string                // the reason; empty while it runs
	held     bool                  // started paused, and has not run yet
	halted   chan struct{}         // closed when the guest has shut down and QEMU stays; nil: QEMU exits too
	frozen   bool                  // keepRunning must not resume it: it has shut down, or it moves
	killed   string                // why the shim killed it
	ioError  string                // the last BLOCK_IO_ERROR event since the last resume
	refused  bool                  // a write has failed since the last resume, because its wait for a standby was refused
	nbdNodes map[string]string     // by serial: the node that growServedDisk has added
	copies   int                   // counts the disk copies
	jobs     map[string]chan error // running copy jobs; buffered

	// bitmapMarks has, for each disk with a bitmap, the mark of the copy at which the bitmap starts;
	// empty: unknown.
	bitmapMarks map[string]string
	repairs     logged.Repairs // at the start of the last copy; the bitmaps miss later ones
	stoppedAt   time.Time      // of the last STOP event
}

// startQEMU launches QEMU, which gets SIGKILL when the calling process ends. It takes ownership of
// the tap file of bridge, which may be nil. The VM resumes the template from, or boots if from is
// nil. If spec has no disk, the VM boots in order to fill that template. log, if not nil, serves the
// writable disks.
func startQEMU(dir string, spec shimSpec, bridge *guestnet.OpenCard, from *template, log *logged.Disks, stderr io.Writer) (*qemuProcess, error) {
	var inherited, ours []*os.File
	closeFiles := func(files []*os.File) {
		for _, f := range files {
			f.Close()
		}
	}
	defer func() { closeFiles(inherited) }()
	// QEMU's descriptors are 3, 4, … in the order of inherit.
	inherit := func(f *os.File) int {
		inherited = append(inherited, f)
		return 2 + len(inherited)
	}
	var fd descriptors
	if bridge != nil {
		fd.bridge, fd.bridgeMAC = inherit(bridge.Tap), bridge.GuestMAC()
	}
	for _, into := range []*int{&fd.qmp, &fd.console, &fd.agent, &fd.nic} {
		mine, theirs, err := socketPair()
		if err != nil {
			closeFiles(ours)
			return nil, err
		}
		ours = append(ours, mine)
		*into = inherit(theirs)
	}
	defer func() { closeFiles(ours) }()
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
		if fd.byNBD = log != nil; !fd.byNBD {
			return open(into, filepath.Join(dir, diskFile), os.O_RDWR, false)
		}
		mine, theirs, err := socketPair()
		if err == nil {
			ours, *into = append(ours, mine), inherit(theirs)
		}
		return err
	}
	fd.lowers = make([]int, len(spec.VM.Lowers))
	err := errors.Join(
		open(&fd.kernel, spec.VM.Kernel, os.O_RDONLY, true),
		open(&fd.initrd, spec.Initramfs, os.O_RDONLY, true),
	)
	if fd.template = spec.makesTemplate(); !fd.template {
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
	for i, path := range spec.VM.Lowers {
		err = errors.Join(err, open(&fd.lowers[i], path, os.O_RDONLY, false))
	}
	if err != nil {
		return nil, err
	}
	m := &qemuProcess{
		stderr: &tailWriter{to: stderr}, pauses: make(chan struct{}, 1), monitorReady: make(chan struct{}),
		checkMayRun: func() error { return nil }, held: spec.VM.Fenced, jobs: map[string]chan error{}, migrated: make(chan string, 1),
		disks: log, nbdNodes: map[string]string{}, namedRAM: from != nil || spec.Arrival != nil && spec.Arrival.Machine.NamedRAM,
	}
	if from != nil && !fd.template {
		m.from, m.resumed = from, make(chan struct{})
	}
	conns := make([]net.Conn, len(ours))
	for i, f := range ours {
		if conns[i], err = net.FileConn(f); err != nil {
			return nil, err
		}
	}
	m.qmp = newQMP(conns[0], m.onEvent)
	m.console, m.agent, m.nic = conns[1], conns[2], conns[3]
	argv := qemuArgv(spec, fd)
	if err := m.start(argv, inherited, spec); err != nil {
		m.close()
		for _, c := range conns[4:] {
			c.Close()
		}
		return nil, err
	}
	log.RefuseWaits(qemuEnds, false)
	for number, c := range conns[4:] { // logged.Root, then logged.Volumes
		m.serveDisk(c, number)
	}
	go m.initMonitor()
	return m, nil
}

// initMonitor enables QMP commands, and loads the template if there is one.
func (m *qemuProcess) initMonitor() {
	defer close(m.monitorReady)
	go m.qmp.run()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// A failure recurs at the first command that matters.
	_ = m.qmp.execute(ctx, "qmp_capabilities")
	if m.from == nil {
		return
	}
	if err := m.resumeTemplate(ctx, m.from); err != nil {
		m.kill("the VM did not resume from its template: " + err.Error())
	}
}

// shutdownReason returns QEMU's reason for ending, such as "guest-reset", "guest-shutdown" or
// "host-signal". It is empty if QEMU gave none.
func (m *qemuProcess) shutdownReason() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.shutdown
}

func (m *qemuProcess) start(argv []string, files []*os.File, spec shimSpec) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	if spec.makesTemplate() {
		cmd.Args[0] = templateProcess
	}
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "LC_ALL=C"}
	cmd.ExtraFiles = files
	cmd.Stdout, cmd.Stderr = m.stderr, m.stderr
	cmd.SysProcAttr = qemuUser(spec.UID, spec.GID, spec.Accel)
	cmd.SysProcAttr.Pdeathsig, cmd.SysProcAttr.Setpgid = syscall.SIGKILL, true
	started := make(chan error, 1)
	exited := make(chan error, 1)
	go func() {
		// The parent-death signal follows the *thread* that forked, so that
		// thread must live exactly as long as QEMU.
		runtime.LockOSThread()
		err := blockShutdownSignals()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			started <- fmt.Errorf("start QEMU: %w", err)
			return
		}
		started <- nil
		exited <- cmd.Wait()
	}()
	if err := <-started; err != nil {
		return err
	}
	m.pid, m.exited = cmd.Process.Pid, exited
	return nil
}

func (m *qemuProcess) sendSignal(sig syscall.Signal) error {
	err := syscall.Kill(m.pid, sig)
	if errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}

func (m *qemuProcess) close() {
	for _, c := range []net.Conn{m.agent, m.nic, m.console} {
		c.Close()
	}
	m.qmp.conn.Close()
	m.disks.RefuseWaits(qemuEnds, true)
	m.serving.Wait()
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

type tailWriter struct {
	mu   sync.Mutex
	to   io.Writer
	tail []byte
}

const tailSize = 2 << 10

func (t *tailWriter) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tail = append(t.tail, p...)
	if over := len(t.tail) - tailSize; over > 0 {
		t.tail = append(t.tail[:0], t.tail[over:]...)
	}
	return t.to.Write(p)
}

func (t *tailWriter) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.tail)
}
