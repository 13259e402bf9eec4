package vmhost

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
)

// FakeMemoryCommand prints a fake VM's memory, like Fake.Memory.
const FakeMemoryCommand = "fake-memory"

// Memory returns the memory of a VM that runs and is not paused for a move. It is a text that is random at
// each start, and that a live move keeps.
func (f *Fake) Memory(id string) (string, error) {
	v, err := f.findRunning(id)
	if err != nil {
		return "", err
	}
	return v.runningMemory()
}

func (v *fakeVM) runningMemory() (string, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.isMoving || v.status.ShimPID == 0 {
		return "", ErrNotRunning
	}
	return v.memory, nil
}

func (f *Fake) receive(_ context.Context, _ string, vm vmspec.VM, from vmspec.Arrival) (runningVM, error) {
	v, err := f.newVM(from.RunDir, vm, FakeRun{})
	if err != nil {
		return nil, err
	}
	v.isMoving = true
	v.useDisks(logged.Detached(logged.SourceOf(from.RunDir), from.Machine.Disks))
	return fakeArrival{v}, nil
}

// fakeArrival, like the handle on a real shim, no longer reaches a VM that is in its run directory.
type fakeArrival struct{ *fakeVM }

func (a fakeArrival) stop(ctx context.Context, force bool) error {
	a.moves.Turn <- struct{}{} // the step has ended, with its connection
	<-a.moves.Turn
	if a.disks.Log() != nil {
		return nil
	}
	return a.fakeVM.stop(ctx, force)
}

func (v *fakeVM) DescribeMachine(context.Context) (vmspec.Machine, error) {
	if err := v.f.faultOf("describe-machine", v.vm.ID); err != nil {
		return vmspec.Machine{}, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.isMoving && !v.status.Ready {
		return vmspec.Machine{}, livemove.Impossible.Because("its VM is not ready")
	}
	return vmspec.Machine{Type: "pc-q35-fake", Accel: "fake", Processor: v.f.Processor}, nil
}

func (v *fakeVM) SaveMemory(_ context.Context, to *livemove.Stream) error {
	v.mu.Lock()
	v.isMoving = true
	v.mu.Unlock()
	v.meter.SetState(false, false)
	return errors.Join(to.SendMemory(strings.NewReader(v.memory)), v.f.faultOf("save-memory", v.vm.ID))
}

func (v *fakeVM) LoadMemory(_ context.Context, from *livemove.Stream) error {
	var memory bytes.Buffer
	if err := from.ReceiveMemory(&memory); err != nil {
		return err
	}
	v.updateStatus(func(*vmspec.Status) { v.memory = memory.String() })
	return v.f.faultOf("load-memory", v.vm.ID)
}

func (v *fakeVM) DescribeGuest() (livemove.Frozen, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	guest, err := json.Marshal(v.status.StartedAt)
	return livemove.Frozen{PausedAt: time.Now(), Guest: guest}, err
}

func (v *fakeVM) AdoptRunDir(rule copyrules.Rule) error {
	if err := v.f.faultOf("adopt-run-dir", v.vm.ID); err != nil {
		return err
	}
	v.f.register(v.dir, v)
	return errors.Join(v.reportWritten(false), writeFakeLog(v.dir, v.vm, ""),
		durable.WriteJSON(filepath.Join(v.dir, rundir.SpecFile), vmspec.Spec{VM: v.vm, Rule: &rule}))
}

func (v *fakeVM) Resume(guest json.RawMessage) (err error) {
	v.updateStatus(func(s *vmspec.Status) {
		v.isMoving = false
		if guest != nil {
			s.Phase, s.Ready, s.ReadyAt = vmspec.Running, true, time.Now()
			err = json.Unmarshal(guest, &s.StartedAt)
		}
	})
	return err
}

func (v *fakeVM) Abandon(why string) { v.terminate(why) }
