package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
)

// startVM launches the VM, after inspectRunDir has found that it is not running.
func (w *worker) startVM(ctx context.Context, want vmspec.VM) error {
	w.updateStatus(func(st *vmspec.Status) {
		accel, _ := w.m.hyp.accelerator()
		*st = vmspec.Status{ID: w.id, Phase: vmspec.Launching, Incarnation: want.Incarnation, Restart: want.Restart,
			Accel: accel, Launches: st.Launches + 1, StartedAt: time.Now()}
	})
	if err := w.restoreCheckpoint(ctx, want); err != nil {
		return fmt.Errorf("start VM: %w", err)
	}
	if w.have == nil {
		if err := w.findDisk(ctx, want); err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
	}
	if err := errors.Join(os.MkdirAll(w.dir, 0o700), w.m.disks.ForgetDisksElsewhere(w.id)); err != nil {
		return fmt.Errorf("start VM: %w", err)
	}
	if diskHasData(w.dir) {
		if err := disks.MarkData(w.dir); err != nil { // the start overwrites the evidence
			return fmt.Errorf("start VM: %w", err)
		}
	}
	durable.CrashPoint("about to start")
	// A disk grows, and never shrinks.
	if info, err := os.Stat(filepath.Join(w.dir, rundir.DiskFile)); err == nil {
		want.DiskBytes = max(want.DiskBytes, uint64(info.Size()))
	}
	if want.VolumeBytes > 0 {
		size, err := w.m.disks.PrepareVolumes(ctx, startOf(want, w.owner))
		if err == nil && w.loan.rule != nil {
			err = w.m.disks.CheckVolumesExist(w.id)
		}
		if err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
		want.VolumeBytes = max(want.VolumeBytes, size)
	} else if !w.isNext() { // a restore replaces the disk in the replica's own directory
		if err := w.m.disks.PrepareDisk(ctx, startOf(want, w.owner)); err != nil {
			return fmt.Errorf("start VM: %w", err)
		}
	}
	w.recallWritten() // a restore may have replaced the disk
	system, volumes := filepath.Join(w.dir, rundir.DiskFile), filepath.Join(disks.VolumeDir(w.dir), rundir.DiskFile)
	if w.loan.rule == nil { // the log of copies checks its disks itself
		if err := cmp.Or(disks.CheckSize(system), disks.CheckSize(volumes)); err != nil {
			return err
		}
	}
	inst, err := w.m.hyp.start(ctx, w.dir, want, w.loan.rule)
	if err != nil {
		w.unsure = true // the start may have partly succeeded
		w.setMayRun(true)
		return fmt.Errorf("start VM: %w", err)
	}
	if err := errors.Join(disks.RecordSize(system), disks.RecordSize(volumes)); err != nil {
		w.m.log.Warn("a later start cannot tell whether a disk was cut", "instance", w.id, "err", err)
	}
	w.setDefinition(&vmspec.Spec{VM: want, Rule: w.loan.rule})
	w.setCurrentVM(inst)
	w.keys, w.restoredFor = &want.Guest.SSHKeys, ""
	w.fence.Store(&want.Fence)
	w.sleep.Store(&want.Sleep)
	w.m.emitEvent(Event{ID: w.id, Kind: Started})
	w.m.log.Info("VM started", "instance", w.id, "vcpu", want.VCPU, "memory", want.MemoryBytes, "disk", want.DiskBytes)
	return nil
}

func startOf(vm vmspec.VM, owner string) disks.Start {
	return disks.Start{
		ID: vm.ID, Owner: owner, Hostname: vm.Guest.Hostname, Pack: vm.Pack, Incarnation: vm.Incarnation, StartID: disks.StartID(vm.Incarnation, vm.Restart),
	}
}

// findDisk clears a run directory without a definition, and restores any set-aside disk.
func (w *worker) findDisk(ctx context.Context, want vmspec.VM) error {
	if err := w.clearRunDir(ctx, "its definition was lost"); err != nil {
		return err
	}
	found, since, err := w.m.disks.BringBack(w.name, want.Incarnation)
	back := new(vmspec.Spec)
	if found {
		err = durable.ReadJSON(filepath.Join(w.dir, rundir.SpecFile), back)
	}
	if err != nil || !found {
		w.unsure = err != nil // the disk may be back
		return err
	}
	w.setDefinition(back)
	w.recallWritten()
	if !since.IsZero() {
		w.m.emitEvent(Event{ID: w.id, Kind: DiskRestored, Reason: since.UTC().Format(time.RFC3339)})
	}
	return nil
}

func (w *worker) stopVM(ctx context.Context) error {
	inst := w.currentVM()
	if inst == nil {
		return w.lockAndDropFrozenVM()
	}
	w.beginStop(ctx)
	if err := inst.stop(ctx, false); err != nil {
		return fmt.Errorf("stop VM: %w", err)
	}
	w.setCurrentVM(nil)
	w.recallWritten()
	w.m.emitIfKilled(w.id, w.dir)
	w.m.emitEvent(Event{ID: w.id, Kind: Ended, Cause: CauseAsked})
	w.m.log.Info("VM stopped", "instance", w.id)
	return nil
}

// findAndStopVM also stops a VM that the worker does not know of yet.
func (w *worker) findAndStopVM(ctx context.Context) error {
	if w.unsure {
		if err := w.adoptVM(ctx); err != nil {
			return fmt.Errorf("delete VM: %w", err)
		}
	}
	return w.stopVM(ctx)
}

// clearRunDir stops the VM and removes its run directory, even without a definition. It keeps a disk that may be needed.
func (w *worker) clearRunDir(ctx context.Context, why string) (err error) {
	if err := w.findAndStopVM(ctx); err != nil {
		return err
	}
	durable.CrashPoint("stopped")
	w.m.keepLogs(w.id, w.dir)
	incarnation := ""
	if w.have != nil {
		incarnation = w.have.VM.Incarnation
	}
	isBlank := w.currentStatus().Written == codes.WrittenNothing
	isDeleted, isShared := w.m.isDiscarded(w.id, w.owner), w.yieldsName(incarnation)
	if w.m.isUndone(w.id, incarnation) {
		why = WhyUndone
	}
	switch {
	case isDeleted && !isBlank && !w.isNext() && diskHasData(w.dir):
		if err = w.m.disks.KeepDiskOfDeleted(w.id, w.owner); err == nil {
			err = w.m.disks.RemoveDir(w.dir)
		}
	case isDeleted, !diskHasData(w.dir), isShared && isBlank:
		err = w.m.disks.RemoveDir(w.dir)
	case isShared:
		err = w.m.disks.SetAsideUnderNewName(w.name, w.owner, why)
	default:
		err = w.m.disks.SetAside(w.name, incarnation, w.owner, why)
	}
	if err != nil {
		return fmt.Errorf("delete VM: %w", err)
	}
	w.setDefinition(nil)
	w.unsure = false
	return nil
}
