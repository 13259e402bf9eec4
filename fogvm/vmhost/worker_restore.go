package vmhost

import (
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// restoreVolumes carries out want.Restore if its data is here, and stops the VM to do so. waits is
// true if the VM has no data at all, and so must not start. A VM with data of its own keeps running
// until the restore's data arrives, unless the restore is required.
func (w *worker) restoreVolumes(ctx context.Context, want vmspec.VM) (waits bool, err error) {
	status := w.currentStatus()
	if want.Restore == "" || want.Restore == status.Restored || w.isNext() {
		return false, nil
	}
	if bound, err := w.m.disks.IsBound(w.id, want.Restore); bound || err != nil {
		return false, err // see restoreCheckpoint
	}
	arrived, err := w.m.disks.HasRestoreData(w.id, want.Restore)
	if err == nil && !arrived {
		if want.RestoreIsRequired {
			if err := w.stopVM(ctx); err != nil {
				return false, err
			}
		}
		hasData := !want.NeedsRestore && !want.RestoreIsRequired && (status.HasVolumes || want.VolumeBytes == 0 && status.HasData)
		if waits = want.Run && !hasData && w.currentVM() == nil; waits {
			w.resetStatus(want, vmspec.Launching, codes.AwaitsData, "waits for its data")
		}
		return waits, nil
	}
	if err == nil {
		err = w.stopAndBorrow(ctx, want)
	}
	if err == nil {
		err = w.m.disks.ApplyRestore(ctx, w.id, want.Restore)
	}
	if err == nil && !want.Run && w.loan.rule != nil {
		err = w.takeRestoredDisk(ctx, want)
	}
	if err != nil {
		return false, fmt.Errorf("restore the volumes: %w", err)
	}
	w.restoredFor = want.Pack
	w.resetBackoff()
	w.resetStatus(want, vmspec.Launching, "", "")
	w.setDefinition(w.have) // reads what the volumes have now
	w.recallWritten()
	w.m.emitEvent(Event{ID: w.id, Kind: VolumesRestored})
	return false, nil
}

// isCheckpointDue reports whether the next start of want has to restore a checkpoint.
func (w *worker) isCheckpointDue(want vmspec.VM) (bool, error) {
	if want.Restore == "" || want.PrecedesRestore || w.isNext() {
		return false, nil
	}
	return w.m.disks.IsBound(w.id, want.Restore)
}

// restoreCheckpoint is the first step of a start, so that a release and its data arrive together.
func (w *worker) restoreCheckpoint(ctx context.Context, want vmspec.VM) error {
	if due, err := w.isCheckpointDue(want); err != nil || !due {
		return err
	}
	if err := w.m.disks.RestoreBound(ctx, w.id, want.Restore); err != nil {
		return err
	}
	w.setDefinition(w.have) // reads what the volumes have now
	w.recallWritten()
	return nil
}

// takeRestoredDisk puts a restored disk in place that would otherwise wait for the VM's start among
// the set-aside disks. Standbys get only the disk in the run directory.
func (w *worker) takeRestoredDisk(ctx context.Context, want vmspec.VM) error {
	isRestored := func(d AsideDisk) bool { return d.VM == w.id && d.Incarnation == want.Incarnation }
	if w.have != nil && w.have.VM.Incarnation == want.Incarnation || !slices.ContainsFunc(w.m.disks.AsideDisks(), isRestored) {
		return nil
	}
	if err := w.clearRunDir(ctx, replacedByUpdate); err != nil {
		return err
	}
	return w.findDisk(ctx, want)
}
