package vmhost

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/lists"
)

// The Manager is the livemove.Host of the service for copies.

// arrivalsDir has a folder for each VM whose memory arrives. Its shim moves into the replica's run
// directory when it gets the disks, and ends if its Manager goes before that.
const arrivalsDir = ".arrivals"

func offerOf(vm vmspec.VM, m vmspec.Machine) offer {
	return offer{Machine: m, Incarnation: vm.Incarnation, Restart: vm.Restart, VCPU: vm.VCPU, MemoryBytes: vm.MemoryBytes,
		Lowers: lists.Map(vm.Lowers, filepath.Base)}
}

// checkMayMove returns why this node cannot be an end of a live move of vm.
func (m *Manager) checkMayMove(vm vmspec.VM) error {
	switch {
	case vm.Confidential != nil:
		return livemove.Impossible.Because("it is confidential")
	case vm.Leased:
		return livemove.Impossible.Because("it has PARTITION fence")
	case m.cfg.Bridge != nil:
		return livemove.Impossible.Because("one of the two nodes puts its guests on a bridge")
	}
	return nil
}

type departure struct {
	ctx    context.Context
	w      *worker
	inst   runningVM
	shim   *livemove.Stream
	offer  json.RawMessage
	unlock func() // of the checkpoints
}

// BeginDeparture is for the service that moves a VM to another node. ctx limits the whole move.
func (m *Manager) BeginDeparture(ctx context.Context, id string) (_ livemove.Departure, err error) {
	w, err := m.findWorker(id)
	if err != nil {
		return nil, err
	}
	d := &departure{ctx: ctx, w: w}
	var have vmspec.VM
	if err := w.runInLoop(ctx, func(context.Context) error {
		if d.inst = w.currentVM(); d.inst == nil || w.have == nil || w.have.Rule == nil {
			return ErrNotRunning
		}
		have = w.have.VM
		return m.checkMayMove(have)
	}); err != nil {
		return nil, err
	}
	unlock, ok := m.disks.TryLock(id) // QEMU cannot give its disks up while it copies them
	if !ok {
		return nil, livemove.TooEarly.Because("a checkpoint of it is being made")
	}
	d.unlock = sync.OnceFunc(unlock)
	if d.shim, err = openMove(ctx, d.inst, movewire.StepSend); err != nil {
		d.unlock()
		return nil, err
	}
	var own vmspec.Machine
	if err = d.shim.Receive(&own); err == nil {
		d.offer, err = json.Marshal(offerOf(have, own))
	}
	if err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func (d *departure) Offer() json.RawMessage { return d.offer }

func (d *departure) SendMemory(to *livemove.Stream) error {
	if err := d.shim.Send(nil); err != nil {
		return err
	}
	err := d.shim.RelayMemory(to)
	if err != nil {
		to.Close() // the target would wait for more
	}
	return err
}

func (d *departure) Freeze() (frozen livemove.Frozen, err error) {
	defer d.unlock()
	err = d.w.runInLoop(d.ctx, func(ctx context.Context) error {
		if d.w.currentVM() != d.inst {
			return ErrNotRunning
		}
		err := d.shim.Send(nil)
		if err == nil {
			err = d.shim.Receive(&frozen)
		}
		d.shim.Close()
		if err == nil {
			d.w.setFrozen(d.inst)
		} else { // only the shim knows whether it has frozen the VM
			d.w.setMayRun(true)
			d.w.setCurrentVM(nil)
			d.w.unsure = true
			err = errors.Join(err, d.w.adoptVM(ctx))
		}
		d.w.returnDisks(ctx)
		return err
	})
	return frozen, err
}

func (d *departure) Discard() error { return callMove(d.ctx, d.inst, movewire.StepDiscard, nil, nil) }

func (d *departure) Close() {
	defer d.unlock()
	d.shim.Close()
	// The shim answers when it has resumed the VM. The worker deals with a shim that has ended.
	_ = callMove(context.WithoutCancel(d.ctx), d.inst, movewire.StepState, nil, nil)
}

type arrival struct {
	ctx  context.Context
	w    *worker
	dir  string
	inst runningVM
	shim *livemove.Stream
}

// BeginArrival is for the service that moves a VM to this node. Sync must list the VM. ctx limits the
// whole move.
func (m *Manager) BeginArrival(ctx context.Context, id string, offered json.RawMessage) (_ livemove.Arrival, err error) {
	want, listed, _ := m.desiredVM(id)
	w, err := m.findWorker(id)
	if err != nil || !listed || !want.Run || !want.Copied {
		return nil, livemove.TooEarly.Because("the other node has not defined its VM")
	}
	if err := m.checkMayMove(want); err != nil {
		return nil, err
	}
	accel, _ := m.hyp.accelerator()
	o, err := parseOffer(offered, want, accel)
	if err != nil {
		return nil, err
	}
	a := &arrival{ctx: ctx, w: w, dir: filepath.Join(m.cfg.Dir, arrivalsDir, rand.Text())}
	if !w.tryExpect() {
		return nil, livemove.TooEarly.Because("the other node still has an earlier VM of it")
	}
	defer func() {
		if err != nil {
			a.Close()
		}
	}()
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return nil, err
	}
	want.DiskBytes, want.VolumeBytes = uint64(o.Machine.Disks[logged.Root]), uint64(o.Machine.Disks[logged.Volumes])
	if a.inst, err = m.hyp.receive(ctx, a.dir, want, vmspec.Arrival{Machine: o.Machine, RunDir: w.dir, Name: filepath.Base(a.dir)}); err != nil {
		return nil, fmt.Errorf("the other node cannot start a VM: %w", err)
	}
	var own vmspec.Machine
	if a.shim, err = openMove(ctx, a.inst, movewire.StepReceive); err == nil {
		err = a.shim.WithPatience(livemove.StartLimit).Receive(&own)
	}
	if err != nil && ctx.Err() == nil {
		m.log.Warn("the VM for a live move did not start", "instance", id, "err", err, "status", m.lastStatus(id, a.dir).Reason)
		return nil, errOtherQEMU
	}
	if err = errors.Join(err, o.Machine.CheckFits(own)); err != nil {
		return nil, err
	}
	return a, nil
}

func (a *arrival) ReceiveMemory(from *livemove.Stream) error {
	if err := from.RelayMemory(a.shim); err != nil {
		return err
	}
	return a.shim.Receive(nil)
}

func (a *arrival) Resume(frozen livemove.Frozen) error {
	w := a.w
	return w.runInLoop(a.ctx, func(ctx context.Context) error {
		want, listed, _ := w.m.desiredVM(w.id)
		if !listed || !want.Run {
			return errors.New("the other node no longer wants to run it")
		}
		defer w.returnDisks(ctx)
		err := w.borrowDisks(ctx, want)
		if err != nil && !errors.Is(err, errDisksMoved) || !w.loan.ready || w.loan.rule == nil {
			return errors.Join(errors.New("the other node cannot use its disks"), err)
		}
		w.setMayRun(true)
		if err = a.shim.Send(movewire.Thaw{Rule: *w.loan.rule, Guest: frozen.Guest}); err == nil {
			err = a.shim.Receive(nil)
		}
		pause := time.Since(frozen.PausedAt)
		a.shim.Close()
		w.unsure = true // the run directory now tells whether the VM runs
		if err := errors.Join(err, w.inspectRunDir(ctx)); err != nil {
			return err
		}
		w.resetBackoff()
		w.updateStatus(func(st *vmspec.Status) { st.Launches++ })
		w.m.log.Info("a VM has arrived with its memory", "instance", w.id, "pause", pause.Round(time.Millisecond))
		return nil
	})
}

func (a *arrival) Close() {
	if a.shim != nil {
		a.shim.Close()
	}
	var err error
	if a.inst != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(a.ctx), movewire.Patience)
		defer cancel()
		err = a.inst.stop(ctx, true) // it finds no shim that has moved into the run directory
	}
	if err := errors.Join(err, os.RemoveAll(a.dir)); err != nil {
		a.w.m.log.Warn("cannot clean up after a live move", "instance", a.w.id, "err", err)
	}
	a.w.endExpecting()
}

// openMove begins one step of a move. The stream closes when ctx ends.
func openMove(ctx context.Context, inst runningVM, step string) (*livemove.Stream, error) {
	conn, err := inst.open(ctx, shimwire.Request{Op: shimwire.OpMove, Move: step})
	if err != nil {
		return nil, err
	}
	return livemove.NewStream(stoppingConn{conn, context.AfterFunc(ctx, func() { conn.Close() })}, movewire.Patience), nil
}

type stoppingConn struct {
	net.Conn
	stop func() bool
}

func (c stoppingConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// callMove runs a step that has one message for the shim, or none if message is nil, and one from it.
func callMove(ctx context.Context, inst runningVM, step string, message, result any) error {
	c, err := openMove(ctx, inst, step)
	if err != nil {
		return err
	}
	defer c.Close()
	if message != nil {
		if err := c.Send(message); err != nil {
			return err
		}
	}
	return c.Receive(result)
}

// offer is livemove.Departure.Offer. The target takes the rest of the VM from its own definition.
type offer struct {
	Machine     vmspec.Machine `json:"machine"`
	Incarnation string         `json:"incarnation"`
	Restart     uint64         `json:"restart"`
	VCPU        int            `json:"vcpu"`
	MemoryBytes uint64         `json:"memory_bytes"`
	Lowers      []string       `json:"lowers"` // without their folders
}

// parseOffer returns an offer that fits want, or why it does not.
func parseOffer(data []byte, want vmspec.VM, accel string) (o offer, err error) {
	if err := json.Unmarshal(data, &o); err != nil {
		return o, livemove.Impossible.Because("the two nodes run different versions of formd")
	}
	own, sizes := offerOf(want, o.Machine), o.Machine.Disks
	hasFittingDisks := sizes[logged.Root] >= vmspec.MinDisk && sizes[logged.Volumes] >= 0 && (sizes[logged.Volumes] > 0) == (want.VolumeBytes > 0)
	switch {
	case o.Incarnation != own.Incarnation || o.Restart != own.Restart || !slices.Equal(o.Lowers, own.Lowers):
		err = livemove.Impossible.Because("its VM does not run the instance's present release")
	case o.VCPU != own.VCPU || o.MemoryBytes != own.MemoryBytes || !hasFittingDisks:
		err = livemove.Impossible.Because("its VM does not have the instance's present size")
	case o.Machine.Accel != accel:
		err = livemove.Impossible.Because("only one of the two nodes has KVM")
	case !movewire.MachinePattern.MatchString(o.Machine.Type):
		err = errOtherQEMU
	}
	return o, err
}

var errOtherQEMU = livemove.Impossible.Because("the other node's QEMU cannot build the same machine")
