package copies_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	trialID       = "app"
	trialVotes    = "/votes"
	trialLog      = "/data/log"
	trialDiskSize = 12 << 20
)

var trialDisks = [disklog.Disks]string{"/data/root.raw", "/data/volumes.raw"}

// trialNode is a machine. Its formd and its VM are processes that die on their own.
type trialNode struct {
	*trial
	index int
	key   stmt.Key

	mu        sync.Mutex
	fs        *memfs.FS
	daemon    *trialDaemon // the last one; it may be dead
	vm        *trialVM     // likewise
	downUntil time.Time
	slowUntil time.Time // its disk hangs
	countdown int       // changes of files until trap runs; 0: no trap
	trap      func()
}

func (n *trialNode) String() string { return string(rune('A' + n.index)) }

func (n *trialNode) disk() *memfs.FS {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.fs
}

// processes returns those that are alive, or nil.
func (n *trialNode) processes() (d *trialDaemon, vm *trialVM) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.daemon != nil && n.daemon.isAlive() {
		d = n.daemon
	}
	if n.vm != nil && n.vm.isAlive() {
		vm = n.vm
	}
	return d, vm
}

// beforeChange makes syncs take time, and springs the trap.
func (n *trialNode) beforeChange(op, path string) bool {
	n.mu.Lock()
	pause, trap := max(time.Until(n.slowUntil), n.syncTime), n.trap
	if n.countdown--; n.countdown != 0 {
		trap = nil
	}
	n.mu.Unlock()
	// Votes are stored under a mutex, and virtual time stands still while a goroutine waits for one.
	if op == "sync" && strings.HasPrefix(path, "/data") {
		time.Sleep(pause)
	}
	if trap != nil {
		trap()
	}
	return op != "sync" || n.omitsSync == nil || !n.omitsSync(path)
}

// crash kills processes at one moment. formd then stays away for a while.
func (n *trialNode) crash(daemon, vm bool, away time.Duration, afterwards func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if daemon && n.daemon != nil {
		n.daemon.kill()
		n.downUntil = time.Now().Add(away)
	}
	if vm && n.vm != nil {
		n.vm.kill()
	}
	if afterwards != nil {
		afterwards()
	}
}

func (n *trialNode) cutPower(away time.Duration) {
	n.crash(true, true, away, func() {
		n.net.change(func() { n.net.off[n.index] = true })
		n.fs.PowerCut()
	})
}

// restartIfDue starts formd, as the host's service manager does.
func (n *trialNode) restartIfDue() {
	n.mu.Lock()
	if n.daemon != nil && n.daemon.isAlive() || time.Now().Before(n.downUntil) {
		n.mu.Unlock()
		return
	}
	d := &trialDaemon{process: newProcess(n.fs, n.beforeChange), node: n, wake: make(chan struct{}, 1)}
	n.daemon = d
	n.net.change(func() { n.net.off[n.index] = false })
	n.mu.Unlock()

	service, err := copies.New(copies.Config{
		Self: n.key, Dir: trialVotes, FS: d.process, Host: d, Dial: d.dial, Speed: n.speed, Logger: n.logger(d),
		IsDead: func(k stmt.Key) bool { return n.isDeadFor(n.index, n.nodeOf(k).index) },
		Admit:  func(string, stmt.Key, bool) (string, error) { return "owner", nil },
	})
	if err != nil {
		if d.isAlive() {
			n.fail("formd on %v does not start: %v", n, err)
		}
		d.kill()
		return
	}
	n.note("formd starts on %v", n)
	d.service.Store(service)
	n.tasks.Go(func() { service.Run(d.ctx) })
	n.tasks.Go(func() { d.work(service) })
}

// trialDaemon is one run of formd: a Service, its Host, and the VM's worker.
type trialDaemon struct {
	*process
	node            *trialNode
	service         atomic.Pointer[copies.Service]
	wake            chan struct{}
	planned, runsVM atomic.Bool
}

// work is the VM's worker.
func (d *trialDaemon) work(service *copies.Service) {
	for d.isAlive() {
		_, vm := d.node.processes()
		switch wanted := d.runsVM.Load(); {
		case vm != nil && !wanted && d.planned.Load():
			vm.shutDown()
			continue
		case vm == nil:
			service.Return(trialID)
			if wanted && !d.startVM(service) {
				service.Return(trialID)
			}
		}
		select {
		case <-d.wake:
		case <-d.ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

func (d *trialDaemon) startVM(service *copies.Service) bool {
	rule, err := service.Borrow(d.ctx, trialID)
	if err != nil || rule == nil {
		return false
	}
	n := d.node
	wakeup.Sleep(d.ctx, n.startTime)
	for _, path := range trialDisks {
		if err := d.createDisk(path); err != nil {
			return false
		}
	}
	n.mu.Lock()
	if !d.isAlive() {
		n.mu.Unlock()
		return false
	}
	vm := &trialVM{process: newProcess(n.fs, n.beforeChange), node: n, opened: make(chan struct{})}
	n.vm = vm
	n.mu.Unlock()
	n.tasks.Go(func() { vm.run(*rule) })
	<-vm.opened
	return vm.log != nil
}

// createDisk makes an empty disk where none is, as at the first start.
func (d *trialDaemon) createDisk(path string) error {
	f, err := d.Open(path, true)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Size > 0 {
		return err
	}
	return errors.Join(f.Truncate(trialDiskSize), f.Sync(), d.SyncDir(filepath.Dir(path)))
}

func (d *trialDaemon) dial(ctx context.Context, to stmt.Key) (net.Conn, error) {
	from, target := d.node, d.node.nodeOf(to)
	if !from.net.await(ctx, from.index, target.index) || !d.isAlive() {
		return nil, errRefused
	}
	listener, _ := target.processes()
	if listener == nil || listener.service.Load() == nil {
		return nil, errRefused
	}
	near, far := from.net.connect(from.index, target.index, d.process, listener.process)
	from.tasks.Go(func() { listener.service.Load().Serve(listener.ctx, from.key, far) })
	return near, nil
}

func trialFiles(p *process) disklog.Files {
	return disklog.Files{FS: p, Dir: trialLog, Disks: trialDisks}
}

func (d *trialDaemon) CopyFiles(string, string, bool) (disklog.Files, error) {
	if _, vm := d.node.processes(); vm != nil {
		if d.isAlive() {
			d.node.fail("the service on %v opens the copy while a VM runs on it", d.node)
		}
		return disklog.Files{}, disklog.ErrBusy
	}
	return trialFiles(d.process), nil
}

func (d *trialDaemon) RetireCopy(id string) error { return d.RemoveCopy(id, true) }

func (d *trialDaemon) RemoveCopy(_ string, keep bool) error {
	names, err := d.List(trialLog)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	for _, name := range names {
		err = errors.Join(err, disklog.RemoveFile(d.process, filepath.Join(trialLog, name)))
	}
	for _, path := range trialDisks {
		if !keep && err == nil {
			err = disklog.RemoveFile(d.process, path)
		}
	}
	return err
}

func (d *trialDaemon) RunningLog(ctx context.Context, _ string) (disklog.Control, error) {
	_, vm := d.node.processes()
	if vm == nil {
		return nil, nil
	}
	select {
	case <-vm.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if vm.log == nil {
		return nil, nil
	}
	return shimSocket{d, vm}, nil
}

func (d *trialDaemon) KillVM(context.Context, string) error {
	if _, vm := d.node.processes(); vm != nil && d.isAlive() {
		d.node.note("the service on %v kills the VM", d.node)
		vm.kill()
	}
	d.WakeVM(trialID)
	return nil
}

func (d *trialDaemon) WakeVM(string)                                  { wakeup.Send(d.wake) }
func (d *trialDaemon) SaveCopy(context.Context, string, string) error { return nil }

// The trial has no checkpoints.
func (*trialDaemon) CheckpointsStamp(string) (string, error)                             { return "", nil }
func (*trialDaemon) SendCheckpoints(context.Context, string, io.ReadWriter, int64) error { return nil }
func (*trialDaemon) ReceiveCheckpoints(context.Context, string, io.ReadWriter) error     { return nil }

// shimSocket reaches the log of a VM while both processes live.
type shimSocket struct {
	d  *trialDaemon
	vm *trialVM
}

func (s shimSocket) call(do func() (disklog.Status, error)) (disklog.Status, error) {
	if !s.d.isAlive() || !s.vm.isAlive() {
		return disklog.Status{}, net.ErrClosed
	}
	status, err := do()
	if !s.vm.isAlive() {
		return disklog.Status{}, net.ErrClosed
	}
	return status, err
}

func (s shimSocket) Status(ctx context.Context) (disklog.Status, error) {
	return s.call(func() (disklog.Status, error) { return s.vm.log.Status(ctx) })
}

func (s shimSocket) SetRule(ctx context.Context, rule rules.Rule) (disklog.Status, error) {
	return s.call(func() (disklog.Status, error) {
		s.d.node.note("the VM on %v obeys %s", s.d.node, describeRule(rule))
		s.d.node.history.enterEra(s.vm.boot, rule.Epoch.Era())
		return s.vm.log.SetRule(ctx, rule)
	})
}

func (s shimSocket) Feed(ctx context.Context, to rules.Member, conn io.ReadWriteCloser, speed int64) error {
	defer conn.Close()
	defer context.AfterFunc(s.vm.ctx, func() { conn.Close() })()
	_, err := s.call(func() (disklog.Status, error) { return disklog.Status{}, s.vm.log.Feed(ctx, to, conn, speed) })
	return err
}
