package vmhost

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// A frozen VM is the paused source of a live move, which has returned its disks. To the rest of the worker
// it is no VM. It resumes if the worker can borrow the disks before anything has changed them.

var errMoving = diskRefusal{codes.AwaitsCopy.Wrap(errors.New("it is moving between two nodes"))}

// runInLoop runs job in the worker's run loop, between two steps.
func (w *worker) runInLoop(ctx context.Context, job func(context.Context) error) error {
	result := make(chan error, 1)
	select {
	case w.jobs <- func(ctx context.Context) { result <- job(ctx) }:
		return <-result
	case <-w.done:
		return ErrNotRunning
	case <-time.After(movewire.Patience):
		return errors.New("its VM is busy with another change")
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *worker) setFrozen(inst runningVM) {
	w.setCurrentVM(nil)
	w.loan.open = true
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frozen = inst
}

func (w *worker) frozenVM() runningVM {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.frozen
}

// adoptRunningOrFrozen makes a VM that was found in the run directory the worker's.
func (w *worker) adoptRunningOrFrozen(ctx context.Context, inst runningVM) error {
	isFrozen := false
	if w.have != nil && w.have.Rule != nil {
		if err := callMove(ctx, inst, movewire.StepState, nil, &isFrozen); err != nil {
			return fmt.Errorf("ask whether the VM is frozen: %w", err)
		}
	}
	if isFrozen {
		w.setFrozen(inst)
	} else {
		w.setCurrentVM(inst)
	}
	return nil
}

// dropFrozenVM ends the frozen VM, if there is one. The caller holds Manager.copyMu.
func (w *worker) dropFrozenVM() error {
	inst := w.frozenVM()
	if inst == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()
	if err := inst.stop(ctx, true); err != nil {
		return fmt.Errorf("end the frozen VM: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frozen = nil
	return nil
}

func (w *worker) lockAndDropFrozenVM() error {
	if w.frozenVM() == nil {
		return nil
	}
	w.m.copyMu.Lock()
	defer w.m.copyMu.Unlock()
	return w.dropFrozenVM()
}

// followMove keeps the worker away from the disks during a move, and resumes a frozen VM.
func (w *worker) followMove(ctx context.Context, want vmspec.VM) error {
	w.mu.Lock()
	expects := w.expects
	w.mu.Unlock()
	switch {
	case expects && want.Run && w.currentVM() == nil:
		return errMoving
	case w.frozenVM() == nil:
		return nil
	case !want.Run:
		return w.lockAndDropFrozenVM()
	}
	if err := w.borrowDisks(ctx, want); err != nil {
		return err
	}
	inst := w.frozenVM() // the service cannot drop it while the disks are borrowed
	if inst == nil || w.loan.rule == nil {
		return w.lockAndDropFrozenVM()
	}
	if err := callMove(ctx, inst, movewire.StepThaw, movewire.Thaw{Rule: *w.loan.rule}, nil); err != nil {
		w.m.log.Warn("a frozen VM did not resume; booting it", "instance", w.id, "err", err)
		return w.lockAndDropFrozenVM()
	}
	w.setCurrentVM(inst)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frozen = nil
	w.m.log.Info("a frozen VM has resumed", "instance", w.id)
	return nil
}

// tryExpect reserves the worker for a VM that arrives, unless the worker has a VM or expects one.
func (w *worker) tryExpect() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isFree := !w.expects && w.inst == nil && w.frozen == nil && !w.mayRun && !w.usesDisks
	w.expects = w.expects || isFree
	return isFree
}

func (w *worker) endExpecting() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.expects = false
	wakeup.Send(w.wake)
}
