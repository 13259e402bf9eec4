package shim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/confine"
	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/templates"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// shimProcess is the name that ps shows.
const shimProcess = "formd-shim"

// The descriptors that a shim inherits from its keeper, after ReadyFD.
const (
	shimCallsFD   = keeperwire.ReadyFD + 1 + iota
	shimSocketFD  // listens at shimwire.Socket
	_             // LockFile, which the shim only keeps open
	shimDevicesFD // of the template, if vmspec.Spec.Template is true
)

// Run gives up its privileges before it opens anything of the VM.
func Run(ctx context.Context, releaseMemory func()) error {
	ready := keeperwire.TakeReadyPipe()
	s := &shim{
		totalTimeout: totalBootTimeout, firstTimeout: firstBootTimeout, stop: make(chan bool, 1), ended: make(chan struct{}), watchers: map[chan struct{}]struct{}{},
	}
	s.releaseMemory = releaseMemory
	signals := keeperwire.NotifyOfStopSignals()
	listener, err := s.confine()
	if err != nil {
		return keeperwire.ReportStartup(ready, err)
	}
	closeLogs, err := s.openLogs()
	if err != nil {
		return keeperwire.ReportStartup(ready, err)
	}
	defer closeLogs()
	panics.LogTo(s.log)
	go s.stopOnSignals(signals)
	if err := s.prepare(); err != nil {
		return keeperwire.ReportStartup(ready, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	serving.Go(func() { s.serve(ctx, listener) })
	if s.disks != nil {
		serving.Go(func() { s.disks.WatchStalls(ctx, s.setStalled) })
	}
	_ = keeperwire.ReportStartup(ready, nil)
	failure := s.run(ctx)
	if err := s.closeDisks(); err != nil { // the next start is a takeover, as after a crash
		s.log.Error("cannot close the log of the disks", "err", err)
	}
	s.updateStatus(func(st *vmspec.Status) {
		st.Phase, st.Ready, st.PID, st.ShimPID, st.HeldUntil = vmspec.Stopped, false, 0, 0, 0
		st.Asleep, st.AwaitsRoom = false, false
		st.SetReason("", "")
		if failure != nil {
			st.Phase = vmspec.Failed
			st.SetReason(codes.Of(failure), failure.Error())
			if st.Why.Code == codes.SwitchedOff {
				st.Phase = vmspec.Stopped
			}
		}
	})
	close(s.ended)
	return nil
}

// confine takes over what the keeper has passed. Afterwards the process can open no file.
func (s *shim) confine() (net.Listener, error) {
	if err := json.NewDecoder(os.Stdin).Decode(&s.spec); err != nil {
		return nil, fmt.Errorf("read the VM's definition: %w", err)
	}
	_ = os.WriteFile("/proc/self/comm", []byte(shimProcess), 0) // the name is only for people
	_ = time.Local.String()                                     // loads the time zone
	if _, err := shimwire.AnyFile(); err != nil {
		return nil, err
	}
	if err := confine.Process(s.spec.UID, s.spec.GID); err != nil {
		return nil, fmt.Errorf("confine the VM's shim: %w", err)
	}
	call, err := filecall.Dial[keeperwire.Request, keeperwire.Reply](os.NewFile(shimCallsFD, "calls"))
	if err != nil {
		return nil, err
	}
	s.keeper = keeperwire.Client(call)
	socket := os.NewFile(shimSocketFD, shimwire.Socket)
	defer socket.Close()
	return net.FileListener(socket)
}

func (s *shim) openLogs() (closeAll func(), err error) {
	own, ownErr := logfile.NewRotatingFile(s.keeper.LogNamed(rundir.ShimLog), 1<<20)
	console, consoleErr := logfile.NewRotatingFile(s.keeper.LogNamed(rundir.ConsoleLog), vmlog.MaxFileBytes)
	app, appErr := vmlog.OpenWriter(s.keeper.LogNamed(rundir.AppLog), rundir.LogStartOf(s.spec.VM))
	if err := errors.Join(ownErr, consoleErr, appErr); err != nil {
		return nil, err
	}
	s.log, s.console, s.app = slog.New(slog.NewTextHandler(own, nil)), console, app
	return func() {
		for _, c := range []io.Closer{console, app, own} {
			c.Close()
		}
	}, nil
}

// prepare sets the state that the definition asks for, and opens the log of the disks.
func (s *shim) prepare() (err error) {
	s.status, s.keys = keeperwire.FirstStatus(s.spec, os.Getpid()), s.spec.VM.Guest.SSHKeys
	s.lease.on, s.lease.changed = s.spec.VM.Leased, make(chan struct{}, 1)
	s.limiter, s.refused = limits.NewLimiter(s.spec.Limits), make(chan string, 64)
	s.egress.OnRefusal = func(what string) { wakeup.TryPut(s.refused, what) }
	if err := errors.Join(s.setFence(s.spec.VM.Fence), s.setSleep(s.spec.VM.Sleep)); err != nil {
		return err
	}
	if s.spec.VM.AwaitSecrets {
		s.secretsArrived = make(chan struct{})
	}
	if s.spec.Template {
		s.from = &templates.Template{Of: s.spec.TemplateOf, Devices: os.NewFile(shimDevicesFD, "devices")} // only QEMU gets the memory
	}
	switch {
	case s.spec.Arrival != nil:
		s.prepareArrival()
		s.disks = logged.Detached(s.keeper.UseLogFiles, s.spec.Arrival.Machine.Disks)
	case s.spec.Rule != nil:
		s.disks, err = logged.Open(s.keeper.UseLogFiles, *s.spec.Rule)
	case s.spec.AwaitsLog():
		s.disks, err = s.openUnloggedDisk()
	}
	if s.disks != nil {
		s.moves = movewire.NewServer(&movingShim{shim: s}, s.disks)
	}
	return err
}

// startQEMU has the keeper launch QEMU. dhcp is nil unless the guest is on the bridge.
func (s *shim) startQEMU() (m *qemuProcess, dhcp *os.File, err error) {
	ask := keeperwire.Request{Op: keeperwire.AskLaunchVM, FromTemplate: s.from != nil}
	if g := s.saved.Load(); g != nil {
		ask.Wakes = &g.machine
	}
	reply, sockets, err := s.keeper(ask)
	if err != nil {
		return nil, nil, err
	}
	if reply.BridgeProblem != "" { // not fatal
		s.log.Warn("the guest is not on the bridge", "err", reply.BridgeProblem)
		s.updateStatus(func(st *vmspec.Status) { st.BridgeProblem = "the guest is not on the bridge: " + reply.BridgeProblem })
	} else if s.spec.Bridge != nil {
		sockets, dhcp = sockets[:len(sockets)-1], sockets[len(sockets)-1]
	}
	exited := make(chan error, 1)
	go func() { exited <- s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskAwaitVM}) }()
	child := launch.Child{PID: reply.PID, Sockets: sockets, Exited: exited, Signal: func(sig os.Signal) error {
		return s.keeper.Tell(keeperwire.Request{Op: keeperwire.AskSignalVM, Kill: sig == os.Kill})
	}}
	m, err = attachQEMU(child, s.bootSpec(), s.from, s.disks, &logLines{log: s.log, source: "qemu"})
	return m, dhcp, err
}
