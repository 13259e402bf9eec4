package shim

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/bounded"
)

// qemuProcess is one run of QEMU, which is one boot of the guest.
type qemuProcess struct {
	pid     int
	agent   net.Conn // the host's end of the control channel
	nic     net.Conn
	console net.Conn
	qmp     *qmp.Client
	exited  <-chan error // delivers QEMU's exit once
	signal  func(os.Signal) error
	stderr  *bounded.Tail

	pauses       chan struct{}       // buffered: a value after each STOP event
	monitorReady chan struct{}       // closed when the monitor accepts commands, or has failed
	checkMayRun  func() error        // returns nil while the VM may run
	from         *templates.Template // the template that it resumes; nil: it boots
	namedRAM     bool                // see machine.NamedRAM
	hasBalloon   bool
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

	marks     logged.Marks
	stoppedAt time.Time // of the last STOP event
}

// attachQEMU takes the child's sockets over, and kills the child if that fails. log, if not nil, serves
// the writable disks.
func attachQEMU(child launch.Child, spec vmspec.Spec, from *templates.Template, log *logged.Disks, stderr io.Writer) (*qemuProcess, error) {
	defer filecall.CloseFiles(child.Sockets)
	var conns []net.Conn
	for _, f := range child.Sockets {
		conn, err := net.FileConn(f)
		if err != nil {
			for _, c := range conns {
				c.Close()
			}
			return nil, errors.Join(err, child.Signal(os.Kill))
		}
		conns = append(conns, conn)
	}
	exited := make(chan error, 1)
	m := &qemuProcess{
		pid: child.PID, signal: child.Signal, exited: exited,
		stderr: &bounded.Tail{Max: tailSize}, pauses: make(chan struct{}, 1), monitorReady: make(chan struct{}),
		checkMayRun: func() error { return nil }, held: spec.VM.Leased, jobs: map[string]chan error{}, migrated: make(chan string, 1),
		disks: log, nbdNodes: map[string]string{}, namedRAM: from != nil || spec.Arrival != nil && spec.Arrival.Machine.NamedRAM,
		hasBalloon: spec.HasBalloon(from != nil),
	}
	if from != nil && !spec.MakesTemplate() {
		m.from, m.resumed = from, make(chan struct{})
	}
	m.qmp = qmp.New(conns[1], m.onEvent)
	m.console, m.agent, m.nic = conns[2], conns[3], conns[4]
	go func() {
		defer conns[0].Close()
		_, _ = io.Copy(io.MultiWriter(m.stderr, stderr), conns[0]) // ends with QEMU, whose last words may explain its exit
		exited <- <-child.Exited
	}()
	log.RefuseWaits(qemuEnds, false)
	for number, c := range conns[5:] { // logged.Root, then logged.Volumes
		m.serveDisk(c, number)
	}
	go m.initMonitor()
	return m, nil
}

// initMonitor enables QMP commands, and loads the template if there is one.
func (m *qemuProcess) initMonitor() {
	defer close(m.monitorReady)
	go m.qmp.Run()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// A failure recurs at the first command that matters.
	_ = m.qmp.Execute(ctx, "qmp_capabilities")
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

func (m *qemuProcess) close() {
	for _, c := range []net.Conn{m.agent, m.nic, m.console} {
		c.Close()
	}
	m.qmp.Close()
	m.disks.RefuseWaits(qemuEnds, true)
	m.serving.Wait()
}

// tailSize is how much of QEMU's errors and of the console is kept, to explain why a VM has ended.
const tailSize = 2 << 10
