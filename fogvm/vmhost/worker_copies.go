package vmhost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// Copied disks belong to Config.Copies. The worker borrows them only for work that it can do now,
// because each loan interrupts the streams to the standbys.

// loan is the worker's use of its disks, copied or not.
type loan struct {
	open  bool            // Copies.Return is due
	ready bool            // the worker may change the disks and start the VM
	rule  *copyrules.Rule // for that start; nil: the disks are not copied
}

// diskRefusal is the reason why the worker cannot use its disks.
type diskRefusal struct{ error }

func (r diskRefusal) Unwrap() error { return r.error }

// unexpected returns nil if the worker only has to wait.
func (r diskRefusal) unexpected() error {
	if codes.Of(r) == codes.AwaitsCopy {
		return nil
	}
	return r.error
}

// errDisksMoved means that the worker's step must begin again, with another run directory.
var errDisksMoved = errors.New("the disks have moved")

func isAboutLoan(err error) bool {
	_, refused := errors.AsType[diskRefusal](err)
	return refused || errors.Is(err, errDisksMoved)
}

// borrowRetry is the time after which a worker borrows again without WakeVM, in units of Config.Backoff.
const borrowRetry = 5

// showRefusal returns when to try again.
func (w *worker) showRefusal(r diskRefusal) time.Duration {
	if r.unexpected() != nil {
		return w.recordFailure(codes.Of(r), r.Error())
	}
	w.showAwaitsCopy(r.Error())
	return borrowRetry * w.m.cfg.Backoff
}

func (w *worker) showAwaitsCopy(reason string) {
	want, _, _ := w.m.desiredVM(w.id)
	w.resetStatus(want, vmspec.Launching, codes.AwaitsCopy, reason)
}

// followCopies stops a VM that lacks a log, and gives parked disks a run directory again. Only then
// does the worker know the disks' incarnation and their last restore.
func (w *worker) followCopies(ctx context.Context, want vmspec.VM) error {
	switch {
	case w.isNext():
	case w.currentVM() != nil:
		if want.Run && want.Copied && w.have != nil && w.have.Rule == nil && w.have.VM.Incarnation == want.Incarnation {
			w.drainTime = drainAlone
			return w.stopVM(ctx)
		}
	case want.NeedsRestore && w.m.disks.IsStandby(w.id) && !w.m.isMember(w.id):
		if err := w.m.withIdleDisks(w.id, true, func() error { return w.m.disks.GiveUpStandby(ctx, w.id) }); err != nil {
			return diskRefusal{err}
		}
		w.unsure = true
		return errDisksMoved
	case w.m.disks.IsParked(w.id) && (want.Run || want.Copied):
		if err := w.borrowDisks(ctx, want); want.Run || errors.Is(err, errDisksMoved) {
			return err
		}
	}
	return nil
}

func (w *worker) stopAndBorrow(ctx context.Context, want vmspec.VM) error {
	if err := w.stopVM(ctx); err != nil {
		return err
	}
	return w.borrowDisks(ctx, want)
}

// borrowDisks lets the worker change and start its disks until the end of its step. No VM may run.
// The error is a diskRefusal or errDisksMoved.
func (w *worker) borrowDisks(ctx context.Context, want vmspec.VM) (err error) {
	if w.loan.ready || w.isNext() {
		return nil
	}
	w.returnDisks(ctx)
	service := w.m.cfg.Copies
	var rule *copyrules.Rule
	switch {
	case service == nil && want.Copied:
		return diskRefusal{errors.New("its data is to be copied to other nodes, but this node has no service for copies")}
	case service != nil && (want.Copied || w.m.disks.HasCopy(w.id)):
		if rule, err = service.Borrow(ctx, w.id); err == nil && rule == nil && want.Copied {
			w.loan.open, err = true, errors.New("waits until this node holds its data")
		}
		if err != nil {
			return diskRefusal{codes.AwaitsCopy.Wrap(err)}
		}
		w.loan = loan{open: true, rule: rule}
	}
	moved, err := w.claimDisks(ctx)
	w.unsure = w.unsure || moved
	if err != nil && !errors.Is(err, errDisksMoved) {
		return diskRefusal{err}
	}
	w.loan.ready = err == nil
	if moved {
		return errDisksMoved
	}
	return err
}

// claimDisks keeps the service for copies away from the files. moved is true if the run directory has
// changed since the worker read it.
func (w *worker) claimDisks(ctx context.Context) (moved bool, err error) {
	w.m.copyMu.Lock()
	defer w.m.copyMu.Unlock()
	w.mu.Lock()
	moved, w.usesDisks, w.disksMoved = w.disksMoved, true, false
	w.mu.Unlock()
	store := w.m.disks
	switch {
	case w.loan.rule != nil:
		unparked, err := store.LendCopy(ctx, w.id, w.owner)
		return moved || unparked, err
	case !store.HasCopy(w.id):
		return moved, nil
	case !w.loan.open && w.m.cfg.Copies != nil: // the copying has just begun
		return moved, errDisksMoved
	}
	moved = moved || store.IsParked(w.id)
	return moved, store.EndCopy(w.id, false) // the log would miss the VM's writes
}

func (w *worker) noticeMovedDisks() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsure, w.disksMoved = w.unsure || w.disksMoved, false
}

// returnDisks ends the loan, unless a VM may run.
func (w *worker) returnDisks(ctx context.Context) {
	w.mu.Lock()
	isUnknown := w.mayRun
	w.mu.Unlock()
	if isUnknown && w.loan.rule != nil { // after a failed start, the back-off must not delay a takeover
		isUnknown = w.adoptVM(ctx) != nil
	}
	w.loan.ready = false
	if isUnknown || w.currentVM() != nil {
		return
	}
	w.mu.Lock()
	w.usesDisks = false
	w.mu.Unlock()
	if w.loan.open && w.m.cfg.Copies != nil && !w.isNext() {
		w.m.cfg.Copies.Return(w.id)
	}
	w.loan = loan{}
}

// leaveNode removes a VM that Sync no longer lists. The root disk stays with a copy that this node
// keeps, so that a stream has to send only the differences.
func (w *worker) leaveNode(ctx context.Context) (hasLeft bool, err error) {
	// A next VM goes first. Otherwise its disk could pass for the replica's, whose name it may have.
	if err := w.findAndStopVM(ctx); err != nil || w.m.nextWorker(w.id) != nil {
		return false, err
	}
	if err = w.putDisksAway(ctx); err != nil { // the VM stays listed, as on a full disk
		w.updateStatus(func(st *vmspec.Status) { st.Phase, st.Ready = vmspec.Stopped, false })
	}
	return err == nil, err
}

func (w *worker) putDisksAway(ctx context.Context) error {
	store, isMember := w.m.disks, w.m.isMember(w.id)
	w.m.copyMu.Lock()
	if store.IsStandby(w.id) || isMember && store.HasCopy(w.id) {
		defer w.m.copyMu.Unlock()
		w.m.keepLogs(w.id, w.dir)
		if err := store.Park(ctx, w.id, w.owner); err != nil || store.IsStandby(w.id) {
			return err
		}
		return store.MarkVolumesLeft(w.id)
	}
	w.mu.Lock()
	w.usesDisks = true
	moved := w.disksMoved || store.IsParked(w.id)
	w.mu.Unlock()
	err := store.EndCopy(w.id, false)
	w.m.copyMu.Unlock()
	w.unsure = w.unsure || moved
	if err == nil && moved {
		err = w.inspectRunDir(ctx)
	}
	if err == nil {
		err = w.clearRunDir(ctx, leftNode)
	}
	if err != nil {
		return err
	}
	return store.MarkVolumesLeft(w.id)
}

// syncLabel tells the running VM's log when the notes of its disks have changed.
func (w *worker) syncLabel(ctx context.Context) error {
	if w.have.Rule == nil {
		return nil
	}
	label, err := disks.LabelOf(w.dir)
	if err == nil && !bytes.Equal(label, w.label) {
		err = remoteLog(w.currentVM()).Relabel(ctx)
	}
	if errors.Is(err, ErrNotRunning) {
		return nil // the log at rest gets the label
	} else if err != nil {
		return fmt.Errorf("describe the disks to their standbys: %w", err)
	}
	w.label = label
	return nil
}
