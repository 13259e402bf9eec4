package vmhost

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

func onlyGrows(have, want vmspec.VM) bool {
	if want.Settings == 0 || want.Confidential != nil || want.DiskBytes <= have.DiskBytes && want.VolumeBytes <= have.VolumeBytes {
		return false
	}
	rest := func(vm vmspec.VM) ([]byte, error) { // compare as JSON, because have may have been read from JSON
		vm.Pack, vm.Restart, vm.DiskBytes, vm.VolumeBytes, vm.AwaitSecrets = "", 0, 0, 0, false
		vm.Fence, vm.Sleep, vm.Guest.RefusesConflicts = want.Fence, want.Sleep, false // they need no restart
		vm.Guest.Volumes = slices.Clone(vm.Guest.Volumes)
		for i := range vm.Guest.Volumes {
			vm.Guest.Volumes[i].Bytes = 0
		}
		return json.Marshal(vm)
	}
	a, errA := rest(have)
	b, errB := rest(want)
	return errA == nil && errB == nil && bytes.Equal(a, b)
}

// growOnline enlarges the disks of a ready VM if nothing else changes. It returns false if it must
// wait for a copy of volumes, during which their size must stay the same.
func (w *worker) growOnline(ctx context.Context, want vmspec.VM) bool {
	if w.have.VM.Restart == want.Restart || !w.currentStatus().Ready || !onlyGrows(w.have.VM, want) {
		return true
	}
	unlock, ok := w.m.disks.TryLock(w.id)
	if !ok {
		return false
	}
	defer unlock()
	if err := w.growDisks(ctx, want); err != nil {
		w.m.log.Warn("cannot grow the disks of the running VM; restarting it", "instance", w.id, "err", err)
	}
	return ctx.Err() == nil
}

func (w *worker) growDisks(ctx context.Context, want vmspec.VM) error {
	want.DiskBytes, want.VolumeBytes = max(want.DiskBytes, w.have.VM.DiskBytes), max(want.VolumeBytes, w.have.VM.VolumeBytes)
	if err := w.currentVM().call(ctx, shimwire.Request{
		Op: shimwire.OpGrow, Grow: shimwire.Growth{DiskBytes: want.DiskBytes, VolumeBytes: want.VolumeBytes, Restart: want.Restart},
	}); err != nil {
		return err
	}
	if want.VolumeBytes > 0 {
		if err := w.m.disks.NoteVolumesPack(w.id, want.Pack); err != nil {
			return err
		}
	}
	if err := w.updateDefinition(func(s *vmspec.Spec) { s.VM = want }); err != nil {
		return err
	}
	w.m.log.Info("disks grew while the VM ran", "instance", w.id, "disk", want.DiskBytes, "volumes", want.VolumeBytes)
	return nil
}
