package shim

import (
	"context"
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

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
	s.updateStatus(func(st *vmspec.Status) { st.Restart = restart })
}

func (s *shim) growDisk(ctx context.Context, number int, serial string, size uint64) error {
	s.mu.Lock()
	m := s.qemu
	s.mu.Unlock()
	if m == nil {
		return shimwire.ErrNotRunning
	}
	// An interrupted attempt may have left the disk larger, and QEMU would truncate it. The new size
	// must be durable before a file system relies on it.
	var err error
	if m.disks != nil {
		defer m.disks.Unblock()()
		size = max(size, uint64(m.disks.Sizes()[number]))
		err = m.growServedDisk(ctx, number, serial, int64(size))
	} else {
		var grown keeperwire.Reply
		grown, _, err = s.keeper(keeperwire.Request{Op: keeperwire.AskGrowDisk, Disk: number, Bytes: size})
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
