package vmhost

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/jobtable"
	"github.com/formthefog/formation/fogvm/guestwire/logfile"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// FakeClosedPort is a TCP port that is closed in every fake VM, unless Fake.Serve is set.
const FakeClosedPort = 9

// Fake is a fake hypervisor, whose VMs exist only in memory. If several Managers use
// one Fake in turn, its VMs outlive each Manager, as real VMs do. The zero value is ready to use.
type Fake struct {
	// Script, if set, is called at each start and returns how the VM behaves.
	Script func(vm vmspec.VM) FakeRun
	// Serve, if set, is the server behind every port of every VM; the default
	// answers HTTP requests with "hello from ID\n" and echoes anything else.
	Serve func(id string, port int, conn net.Conn)
	// Mesh, if set, simulates the guest of each VM on the mesh. It returns the guest's WireGuard
	// public key, and a function that serves the port until it ends and then closes it. The default
	// guest has a random public key and never answers.
	Mesh func(id string) (public [32]byte, serve func(port *MeshPort))
	// News, if set, receives the statements of each round that is sent to a guest.
	News func(id string, statements [][]byte)
	// Processor names the host's processor. A VM moves live only between equal ones.
	Processor string
	// DataFiles are the paths at which a VM has data, once it has written to its root disk.
	DataFiles []string
	// Changes, if set, returns the archive that a commit reads from a VM.
	Changes func() ([]byte, error)

	// fault, if set, is called with the VM's ID before an operation ("adopt", "watch", "authorize",
	// "secrets", "last-copy", and the steps of a move in fake_move.go). An error makes the operation fail.
	fault func(op, id string) error
	// atEnd, if set, simulates the last actions of a VM's program when it is asked to stop.
	atEnd func(id string)

	mu  sync.Mutex
	vms map[string]*fakeVM // by run directory
	// See SetMemoryUse.
	hostMemory, usedByEach uint64
}

func (f *Fake) faultOf(op, id string) error {
	if f.fault == nil {
		return nil
	}
	return f.fault(op, id)
}

// FakeRun scripts one run of a fake VM. The zero value is ready at once.
type FakeRun struct {
	StartError error         // the start fails
	ReadyAfter time.Duration // time from start to ready
	Unhealthy  string        // never ready; the reason
	DieAfter   time.Duration // crashes after this time, with DieReason; 0: never
	DieReason  string
	Restarts   int           // of the app, with Unhealthy
	StopAfter  time.Duration // time a stop takes
	Output     string        // what the entrypoint prints; the default is "ID started\n"
}

// Secrets returns the secrets of a running VM, or nil.
func (f *Fake) Secrets(id string) []guestwire.Secret {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, vm := range f.vms {
		if vm.vm.ID == id {
			vm.mu.Lock()
			defer vm.mu.Unlock()
			return vm.secrets
		}
	}
	return nil
}

// Ready returns the VMs that are ready and not paused for a move. They have the secrets that their programs would see:
// the present files, and the variables of their start.
func (f *Fake) Ready() (list []vmspec.VM) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, v := range f.vms {
		v.mu.Lock()
		vm := v.vm
		if v.status.Ready && !v.isMoving {
			vm.Secrets = slices.Concat(
				lists.Filter(v.secrets, func(s guestwire.Secret) bool { return !s.Env }),
				lists.Filter(vm.Secrets, func(s guestwire.Secret) bool { return s.Env }))
			list = append(list, vm)
		}
		v.mu.Unlock()
	}
	return list
}

// Kill ends a running VM as a crash would. It returns false if the VM is not running.
func (f *Fake) Kill(id, reason string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, vm := range f.vms {
		if vm.vm.ID == id && vm.terminate(reason) {
			return true
		}
	}
	return false
}

func (f *Fake) accelerator() (string, string) { return "fake", "" }

func (f *Fake) start(_ context.Context, dir string, vm vmspec.VM, rule *copyrules.Rule) (runningVM, error) {
	run := FakeRunOf(vm.Guest.Entrypoint)
	if f.Script != nil {
		run = f.Script(vm)
	}
	if run.StartError != nil {
		return nil, run.StartError
	}
	if vm.VolumeBytes > 0 {
		if err := fakeDisk(filepath.Join(disks.VolumeDir(dir), rundir.DiskFile), vm.VolumeBytes); err != nil {
			return nil, err
		}
	}
	disk, err := os.OpenFile(filepath.Join(dir, rundir.DiskFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	durable.CrashPoint("disk there")
	output := cmp.Or(run.Output, vm.ID+" started\n")
	if vm.Confidential != nil {
		output = "" // only the owner gets it
	}
	if err := errors.Join(disk.Truncate(int64(vm.DiskBytes)), disk.Close(), writeFakeLog(dir, vm, output),
		durable.WriteJSON(filepath.Join(dir, rundir.SpecFile), vmspec.Spec{VM: vm, Rule: rule})); err != nil {
		return nil, err
	}
	durable.CrashPoint("defined")
	v, err := f.newVM(dir, vm, run)
	if err == nil {
		err = v.openLog(rule)
	}
	if err != nil {
		return nil, err
	}
	if err := v.reportWritten(false); err != nil {
		return nil, err
	}
	f.register(dir, v)
	v.playScript()
	return v, nil
}

func (f *Fake) newVM(dir string, vm vmspec.VM, run FakeRun) (*fakeVM, error) {
	key, err := guestwire.NewHostKey()
	if err != nil {
		return nil, err
	}
	key = cmp.Or(vm.Guest.SSHHostKeySeed.Public(), key)
	mesh, meshKey := f.meshOf(vm)
	own, beside := strings.CutSuffix(dir, disks.NextSuffix)
	v := &fakeVM{f: f, mesh: mesh, vm: vm, dir: own, run: run, meter: rundir.NewMeter(vm, meter.Fake), memory: rand.Text(), changed: make(chan struct{}),
		status: vmspec.Status{ID: vm.ID, Incarnation: vm.Incarnation, Restart: vm.Restart, Phase: vmspec.Launching, Accel: "fake",
			PID: os.Getpid(), ShimPID: os.Getpid(), StartedAt: time.Now(), AgentAt: time.Now(), SSHHostKey: key, MeshKey: meshKey, StartedBeside: beside}}
	v.running, v.end = context.WithCancel(context.Background())
	v.isNext.Store(beside)
	if vm.Confidential != nil {
		v.addGate()
	}
	return v, nil
}

func (f *Fake) register(dir string, v *fakeVM) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.vms == nil {
		f.vms = map[string]*fakeVM{}
	}
	f.vms[dir] = v
}

func (f *Fake) forget(v *fakeVM) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.vms, func(_ string, o *fakeVM) bool { return o == v })
}

func writeFakeLog(dir string, vm vmspec.VM, output string) error {
	log, err := vmlog.OpenWriter(logfile.LogAt(filepath.Join(dir, rundir.AppLog)), rundir.LogStartOf(vm))
	if err != nil {
		return err
	}
	_, err = io.WriteString(log, output)
	return errors.Join(err, log.Close())
}

func fakeDisk(path string, size uint64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(size)), f.Close())
}

func (f *Fake) adopt(_ context.Context, dir string) (runningVM, error) {
	if err := f.faultOf("adopt", filepath.Base(dir)); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if v, old := f.vms[NextID(dir)], f.vms[dir]; v != nil && (old == nil || old.running.Err() != nil) {
		if _, err := os.Lstat(NextID(dir)); err != nil { // its directory has been renamed
			delete(f.vms, NextID(dir))
			f.vms[dir] = v
			v.isNext.Store(false)
		}
	}
	if v := f.vms[dir]; v != nil && v.running.Err() == nil {
		return v, nil
	}
	return nil, ErrNotRunning
}

type fakeVM struct {
	dir   string
	f     *Fake
	vm    vmspec.VM
	run   FakeRun
	mesh  func(*MeshPort)
	disks *logged.Disks    // nil: it has no log
	moves *movewire.Server // nil without disks
	meter *meter.Meter
	jobs  jobtable.Table
	sleep sleep.Gate
	gate  *fakeGate // nil unless it is confidential

	isNext    atomic.Bool // its folder is not dir yet
	reporting sync.Mutex  // held by reportWritten

	running context.Context // ends with the VM
	end     context.CancelFunc

	mu       sync.Mutex
	memory   string
	isMoving bool // it is paused for a move
	stalled  bool
	status   vmspec.Status
	secrets  []guestwire.Secret
	held     vmspec.Status // the status to restore on resume; Phase is empty unless the VM is paused
	changed  chan struct{} // closed and renewed at each change
	once     sync.Once
	sleeps   sync.Once
}

func (v *fakeVM) playScript() {
	v.meter.SetState(true, false)
	v.setSleep(v.vm.Sleep)
	if v.vm.Leased {
		v.setLease(0)
	}
	if v.gate != nil {
		go v.gate.follow()
	} else {
		v.playApp()
	}
}

func (v *fakeVM) playApp() {
	switch {
	case v.vm.Guest.Hold != nil:
		v.updateStatus(func(s *vmspec.Status) { s.Why.Code, s.Reason = v.vm.Guest.Hold.Code, v.vm.Guest.Hold.Reason })
	case v.run.Unhealthy != "":
		v.updateStatus(func(s *vmspec.Status) {
			s.Phase, s.Reason, s.Restarts = vmspec.Unhealthy, v.run.Unhealthy, v.run.Restarts
		})
	case v.run.ReadyAfter == 0:
		v.becomeReady()
	default:
		time.AfterFunc(v.run.ReadyAfter, v.becomeReady)
	}
	if v.run.DieAfter > 0 {
		time.AfterFunc(v.run.DieAfter, func() { v.terminate(v.run.DieReason) })
	}
}

func (v *fakeVM) becomeReady() {
	v.updateStatus(func(s *vmspec.Status) {
		if v.held.Phase != "" {
			s = &v.held
		}
		if s.Phase == vmspec.Launching {
			s.Phase, s.Ready, s.ReadyAt = vmspec.Running, true, time.Now()
		}
	})
}

func (v *fakeVM) updateStatus(change func(*vmspec.Status)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change(&v.status)
	v.meter.SetState(!v.isMoving, v.status.Ready)
	close(v.changed)
	v.changed = make(chan struct{})
}

// terminate reports whether this call ended the VM. An empty reason means a requested stop.
func (v *fakeVM) terminate(reason string) (ended bool) {
	v.once.Do(func() {
		ended = true
		if v.f.atEnd != nil && reason == "" {
			v.f.atEnd(v.vm.ID)
		}
		if v.disks != nil {
			if err := v.disks.Close(); err != nil {
				reason = cmp.Or(reason, err.Error())
			}
		}
		if err := v.reportWritten(reason == ""); err != nil {
			reason = cmp.Or(reason, err.Error())
		}
		if err := v.meter.End(rundir.UsageDirOf(v.dir)); err != nil {
			reason = cmp.Or(reason, err.Error())
		}
		v.updateStatus(func(s *vmspec.Status) {
			s.Phase, s.Ready, s.Reason, s.PID, s.ShimPID, s.HeldUntil = vmspec.Stopped, false, reason, 0, 0, 0
			if reason != "" {
				s.Phase = vmspec.Failed
			}
		})
		v.end()
		go v.f.forget(v)
	})
	return ended
}

func (v *fakeVM) watch(ctx context.Context) <-chan vmspec.Status {
	out := make(chan vmspec.Status)
	go func() {
		defer close(out)
		for {
			v.mu.Lock()
			s, changed := shimwire.ShowStall(v.status, v.stalled), v.changed
			v.mu.Unlock()
			if !wakeup.Put(ctx, out, s) {
				return
			}
			if s.ShimPID == 0 {
				return
			}
			if !wakeup.Wait(ctx, changed) {
				return
			}
			// A watch that has ended must not use up the fault that is meant for the next.
			if ctx.Err() != nil || v.f.faultOf("watch", v.vm.ID) != nil {
				return // the connection breaks
			}
		}
	}()
	return out
}

func (v *fakeVM) stop(ctx context.Context, force bool) error {
	if v.run.StopAfter > 0 && !force {
		select {
		case <-time.After(v.run.StopAfter):
		case <-v.running.Done():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	v.terminate("")
	return nil
}

func (v *fakeVM) call(ctx context.Context, req shimwire.Request) error {
	if err := v.f.faultOf(req.Op, v.vm.ID); err != nil {
		return err
	}
	if req.Op == shimwire.OpGrow {
		return v.growDisks(req.Grow)
	}
	if req.Op == shimwire.OpBeginLog {
		return v.openLog(req.Rule)
	}
	if req.Op == shimwire.OpStop {
		return v.stop(ctx, req.Force)
	}
	if req.Op == shimwire.OpHold {
		v.setLease(req.Until)
		return nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	switch req.Op {
	case shimwire.OpAuthorize:
		v.vm.Guest.SSHKeys = req.Keys
	case shimwire.OpFence:
		v.vm.Fence = req.Fence
	case shimwire.OpSleep:
		v.vm.Sleep = req.Sleep
		v.setSleep(req.Sleep)
	case shimwire.OpSecrets:
		v.secrets = req.Secrets
	}
	return nil
}

func (v *fakeVM) growDisks(to shimwire.Growth) error {
	err := v.growDisk(logged.Root, to.DiskBytes)
	if err == nil && to.VolumeBytes > 0 {
		err = v.growDisk(logged.Volumes, to.VolumeBytes)
	}
	if err == nil {
		v.updateStatus(func(s *vmspec.Status) { s.Restart = to.Restart })
	}
	return err
}

func (v *fakeVM) open(ctx context.Context, req shimwire.Request) (net.Conn, error) {
	if v.running.Err() != nil {
		return nil, ErrNotRunning
	}
	if req.Op == shimwire.OpDial && req.Port == FakeClosedPort && v.f.Serve == nil {
		return nil, ErrPortClosed
	}
	leave, err := shimwire.EnterFor(ctx, &v.sleep, req)
	if err != nil {
		return nil, err
	}
	ours, theirs := net.Pipe()
	go func() {
		defer leave()
		defer theirs.Close()
		switch {
		case v.gate != nil && v.gate.serve(req, theirs):
		case req.Op == shimwire.OpCopy:
			_ = shimwire.NewConn(theirs).WriteLine(v.copyVolumes(req)) // the client may be gone
		case req.Op == shimwire.OpStop:
			if v.stop(context.Background(), req.Force) == nil && v.f.faultOf("last-copy", v.vm.ID) == nil {
				_ = shimwire.NewConn(theirs).WriteLine(v.copyVolumes(req))
			}
		case req.Op == shimwire.OpUsage:
			_ = shimwire.NewConn(theirs).WriteLine(v.meter.Reading()) // the client may be gone
		case req.Op == shimwire.OpLog:
			if v.disks != nil {
				v.disks.ServeControl(context.Background(), theirs) // it ends with the log
			}
		case req.Op == shimwire.OpMove && v.moves != nil:
			v.moves.Serve(context.Background(), req.Move, theirs)
		case req.Op == shimwire.OpExec:
			v.runCommand(*req.Exec, theirs)
		case req.Op == shimwire.OpMesh:
			v.mesh(NewMeshPort(theirs))
		case req.Op == shimwire.OpMeshNews:
			v.serveNews(theirs)
		default:
			v.servePort(req.Port, theirs)
		}
	}()
	return ours, nil
}

func (v *fakeVM) copyVolumes(req shimwire.Request) shimwire.Reply {
	dir, reply := disks.VolumeDir(v.dir), shimwire.Reply{Whole: true, Raw: true, DiskWhole: true}
	from := map[string]string{req.Name: filepath.Join(dir, rundir.DiskFile), req.DiskName: filepath.Join(v.dir, rundir.DiskFile)}
	delete(from, "")
	err := disks.CheckCopiesFit(slices.Collect(maps.Values(from)), req.Room)
	for name, disk := range from {
		if err == nil {
			err = durable.CopyFile(filepath.Join(dir, name), disk)
		}
	}
	if err != nil {
		reply.Error = err.Error()
	}
	return reply
}

// meshOf returns the guest's mesh handler and key. The key is empty if the VM is not on the mesh.
func (f *Fake) meshOf(vm vmspec.VM) (serve func(*MeshPort), key string) {
	var public [32]byte
	serve = func(p *MeshPort) {
		for err := error(nil); err == nil; {
			_, _, err = p.Receive()
		}
	}
	switch {
	case vm.Guest.Mesh == nil:
		return serve, ""
	case f.Mesh != nil:
		public, serve = f.Mesh(vm.ID)
	default:
		rand.Read(public[:])
	}
	return serve, guestnet.KeyText(public)
}

// serveNews receives rounds of statements without verifying them.
func (v *fakeVM) serveNews(c net.Conn) {
	var received [][]byte
	for {
		n, err := guestwire.ReadNews(c)
		if err != nil {
			return
		}
		received = append(received, n.Statements...)
		if !n.End {
			continue
		}
		if v.f.News != nil {
			v.f.News(v.vm.ID, received)
		}
		if guestwire.WriteMeshReport(c, guestwire.MeshReport{Held: len(received)}) != nil {
			return
		}
		received = nil
	}
}
