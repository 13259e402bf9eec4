package vmhost

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

func onlyGrows(have, want VM) bool {
	if want.Settings == 0 || want.Confidential != nil || want.DiskBytes <= have.DiskBytes && want.VolumeBytes <= have.VolumeBytes {
		return false
	}
	rest := func(vm VM) ([]byte, error) { // compare as JSON, because have may have been read from JSON
		vm.Pack, vm.Restart, vm.DiskBytes, vm.VolumeBytes, vm.AwaitSecrets = "", 0, 0, 0, false
		vm.Fence, vm.Sleep, vm.Guest.GuardsData = want.Fence, want.Sleep, false // they need no restart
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
func (w *worker) growOnline(ctx context.Context, want VM) bool {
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

func (w *worker) growDisks(ctx context.Context, want VM) error {
	want.DiskBytes, want.VolumeBytes = max(want.DiskBytes, w.have.VM.DiskBytes), max(want.VolumeBytes, w.have.VM.VolumeBytes)
	if err := w.currentVM().call(ctx, shimwire.Request{Op: shimwire.OpGrow, Grow: shimwire.Growth{DiskBytes: want.DiskBytes, VolumeBytes: want.VolumeBytes, Restart: want.Restart}}); err != nil {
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

// growDisks makes QEMU enlarge the disks, and the guest enlarge its file systems.
func (s *shim) growDisks(ctx context.Context, to shimwire.Growth) error {
	ctx, cancel := context.WithTimeout(ctx, shimwire.GrowTimeout)
	defer cancel()
	err := s.growDisk(ctx, logged.Root, guestwire.DiskSerial, to.DiskBytes)
	if err == nil && to.VolumeBytes > 0 {
		err = s.growDisk(ctx, logged.Volumes, guestwire.VolumesSerial, to.VolumeBytes)
	}
	if err == nil {
		s.finishGrowth(ctx, to.Restart)
	}
	return err
}

// roomReportTime bounds the wait for a guest's report of its new room. Its other disk may still be full.
const roomReportTime = 2 * time.Second

// finishGrowth lets the VM count as the one with the larger disks. The guest sends its status on another stream than
// its answer, so the status may still call a disk full.
func (s *shim) finishGrowth(ctx context.Context, restart uint64) {
	ctx, cancel := context.WithTimeout(ctx, roomReportTime)
	defer cancel()
	for s.currentStatus().Why.Code == codes.DiskFull {
		if !wakeup.Sleep(ctx, 10*time.Millisecond) {
			break
		}
	}
	s.updateStatus(func(st *Status) { st.Restart = restart })
}

func (s *shim) growDisk(ctx context.Context, number int, serial string, size uint64) error {
	s.mu.Lock()
	m := s.qemu
	s.mu.Unlock()
	if m == nil {
		return ErrNotRunning
	}
	// An interrupted attempt may have left the disk larger, and QEMU would truncate it. The new size
	// must be durable before a file system relies on it.
	var err error
	if m.disks != nil {
		defer m.disks.Unblock()()
		size = max(size, uint64(m.disks.Sizes()[number]))
		err = m.growServedDisk(ctx, number, serial, int64(size))
	} else {
		var grown keeperReply
		grown, _, err = s.keeper(keeperRequest{Op: askGrowDisk, Disk: number, Bytes: size})
		size = uint64(grown.Sizes[number])
	}
	if err != nil {
		return err
	}
	if err := m.qmp.ExecuteWith(ctx, "block_resize", map[string]any{"node-name": serial, "size": size}, nil); err != nil {
		return err
	}
	if err := s.runInGuest(ctx, guestwire.GrowDiskCommand(serial, size)); err != nil {
		return fmt.Errorf("enlarge the file system of %s: %w", serial, err)
	}
	return nil
}
