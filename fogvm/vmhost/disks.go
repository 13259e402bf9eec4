package vmhost

import (
	"context"
	"fmt"
	"io"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// The Manager's disks.Store keeps volumes, checkpoints and set-aside disks. This file makes it
// available to other programs.

type (
	// Checkpoint describes the saved content of a VM's volumes.
	Checkpoint = disks.Checkpoint
	// OpenCheckpoint is a checkpoint whose blocks can be read. The caller closes it.
	OpenCheckpoint = disks.OpenCheckpoint
	// AsideDisk is a set-aside disk. Sync restores it for a VM with the same ID and Incarnation.
	AsideDisk = disks.AsideDisk
	// UnusedVolumes are volumes that no VM on this host uses.
	UnusedVolumes = disks.UnusedVolumes
	// DiskTarget says which disk of a VM a restore replaces, and which pack will run on it.
	DiskTarget = disks.DiskTarget
	// DiskUsage is the space used below a Manager's Dir, in bytes.
	DiskUsage = disks.DiskUsage
)

// Limits of checkpoints and set-aside disks, and the values of Checkpoint.Auto.
const (
	MaxCheckpoints = disks.MaxCheckpoints // requested ones, of one VM
	AsideRetention = disks.AsideRetention // how long a disk that was set aside is kept
	AutoPeriodic   = disks.AutoPeriodic
	AutoRelease    = disks.AutoRelease
)

// Errors of the methods in this file.
var (
	ErrNoCheckpoint      = disks.ErrNoCheckpoint      // no checkpoint has the given name
	ErrCheckpointName    = disks.ErrCheckpointName    // the name is invalid or already in use
	ErrRestoreInProgress = disks.ErrRestoreInProgress // another restore of the same volumes is under way
	ErrNoVolumes         = disks.ErrNoVolumes         // the volumes are not available for another VM
)

// MeasureDisk reads the sizes of the files below a Manager's Dir, which may be in use.
func MeasureDisk(dir string) (DiskUsage, error) { return disks.MeasureDisk(dir) }

// TakeCheckpoint saves the current content of a VM's volumes. The guest keeps running.
func (m *Manager) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	return m.disks.TakeCheckpoint(ctx, id, name, why)
}

// ErrDamaged means that the host's disk has damaged a checkpoint.
var ErrDamaged = blocks.ErrDamaged

// VerifyCheckpoint reads all that a restore of a checkpoint would. After ErrDamaged, the next checkpoint builds on
// no damaged block.
func (m *Manager) VerifyCheckpoint(ctx context.Context, id, name string) error {
	return m.disks.VerifyCheckpoint(ctx, id, name)
}

// Checkpoints lists a VM's checkpoints, oldest first.
func (m *Manager) Checkpoints(id string) ([]Checkpoint, error) { return m.disks.Checkpoints(id) }

// DropCheckpoint deletes a checkpoint. Later checkpoints keep the blocks that they need from it.
func (m *Manager) DropCheckpoint(id, name string) error { return m.disks.DropCheckpoint(id, name) }

// OpenCheckpoint opens a checkpoint that TakeCheckpoint or TakeCheckpointWithDisk has made. Its parts tell
// what has changed after the checkpoint since. If that one is unknown here, every block may have changed.
func (m *Manager) OpenCheckpoint(ctx context.Context, id, name, since string) (OpenCheckpoint, error) {
	return m.disks.OpenCheckpoint(ctx, id, name, since)
}

// RequestRestore restores a VM's volumes from a checkpoint at the next start that its owner
// requests, if that is within five minutes. The replaced content becomes a checkpoint. An empty name
// cancels the request.
func (m *Manager) RequestRestore(id, name string) error { return m.disks.RequestRestore(id, name) }

// BindCheckpoint makes a checkpoint the data of a restore, with its disk unless to is zero. Nothing changes
// until a VM that is to run names the restore. On a standby, it only waits until the holder has sent both
// the binding and the checkpoint.
func (m *Manager) BindCheckpoint(ctx context.Context, id, restore, name string, to DiskTarget) error {
	if err := checkVMID(id); err != nil {
		return err
	}
	return m.disks.BindCheckpoint(ctx, id, restore, name, to)
}

// SendCheckpoint writes a checkpoint's disk to w, for ReceiveCheckpoint. It first calls size with
// the number of bytes that it will write.
func (m *Manager) SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error {
	return m.disks.SendCheckpoint(ctx, id, name, w, size)
}

// ReceiveCheckpoint creates a checkpoint from the output of SendCheckpoint. It refuses a disk that
// is larger than the VM's volumes.
func (m *Manager) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error {
	return m.disks.ReceiveCheckpoint(ctx, id, name, why, r)
}

// ReceiveRestore stores the output of SendCheckpoint as the data of a restore; see VM.Restore. The
// data is deleted after an hour unless the VM names that restore.
func (m *Manager) ReceiveRestore(ctx context.Context, id, restore string, r io.Reader) error {
	w, err := m.findWorker(id)
	if err != nil {
		return err
	}
	defer m.wakeWorker(id)
	want, _, _ := m.desiredVM(id) // a VM that waits for its data has no size yet
	return m.disks.ReceiveRestore(ctx, id, restore, m.mostVolumeBytes(want, w.currentStatus().Size), r)
}

// mostVolumeBytes limits the volumes that a restore brings, and is 0 for a VM without volumes.
func (m *Manager) mostVolumeBytes(want vmspec.VM, has vmspec.Size) uint64 {
	size := max(want.VolumeBytes, has.VolumeBytes)
	if size == 0 || m.cfg.MostVolumeBytes == nil {
		return size
	}
	return max(size, m.cfg.MostVolumeBytes(want.ID, vmspec.Size{DiskBytes: max(want.DiskBytes, has.DiskBytes), VolumeBytes: size}))
}

// TakeCheckpointWithDisk is TakeCheckpoint for the volumes, if the VM has any, and the disk, at one
// moment. It leaves the disk out if the VM has none yet.
func (m *Manager) TakeCheckpointWithDisk(ctx context.Context, id, name, why string) error {
	return m.disks.TakeCheckpointWithDisk(ctx, id, name, why)
}

// RequestRestoreWithDisk is RequestRestore, and also restores the checkpoint's disk unless to is
// zero. If the start has another disk or pack than to names, nothing is restored.
func (m *Manager) RequestRestoreWithDisk(id, name string, to DiskTarget) error {
	return m.disks.RequestRestoreWithDisk(id, name, to)
}

// SendCheckpointWithDisk writes a checkpoint's disk and then its volumes, if it has any. It first
// calls sizes with the number of bytes that it will write for each.
func (m *Manager) SendCheckpointWithDisk(ctx context.Context, id, name string, w io.Writer, sizes func(disk, volumes int64) error) error {
	return m.disks.SendCheckpointWithDisk(ctx, id, name, w, sizes)
}

// ReceiveRestoreWithDisk is ReceiveRestore for the output of SendCheckpointWithDisk. withVolumes says
// whether volumes follow the disk.
func (m *Manager) ReceiveRestoreWithDisk(ctx context.Context, id, restore string, to DiskTarget, withVolumes bool, r io.Reader) error {
	w, err := m.findWorker(id)
	if err != nil {
		return err
	}
	defer m.wakeWorker(id)
	want, _, _ := m.desiredVM(id)
	has, volumes := w.currentStatus().Size, uint64(0)
	if withVolumes {
		if volumes = m.mostVolumeBytes(want, has); volumes == 0 {
			return fmt.Errorf("%s has no volumes", id)
		}
	}
	return m.disks.ReceiveRestoreWithDisk(ctx, id, restore, to, max(want.DiskBytes, has.DiskBytes), volumes, r)
}

// CheckpointPacks returns the packs that the disks in this host's checkpoints need.
func (m *Manager) CheckpointPacks() ([]string, error) { return m.disks.CheckpointPacks() }

// RenameOutdatedDisks gives a new Incarnation to each set-aside disk for which isOutdated returns
// true, so that only a VM that asks for it gets the disk. isOutdated must not call the Manager.
func (m *Manager) RenameOutdatedDisks(isOutdated func(AsideDisk) bool) error {
	return m.disks.RenameOutdated(isOutdated)
}

// DeletedVolumes lists what the deleted instances of an owner have left on this host, also while
// their VMs shut down.
func (m *Manager) DeletedVolumes(owner string) ([]UnusedVolumes, error) {
	return m.disks.DeletedVolumes(owner)
}

// EraseVolumes deletes one of the DeletedVolumes with its checkpoints, as soon as its VM has ended.
// For any other id, the error is ErrNoVolumes.
func (m *Manager) EraseVolumes(ctx context.Context, id, owner string) error {
	return m.disks.EraseVolumes(ctx, id, owner)
}

func (m *Manager) wakeWorker(id string) {
	if w, err := m.findWorker(id); err == nil {
		wakeup.Send(w.wake)
	}
}

// TransferVolumes moves another VM's volumes to a VM at its next start, or as the data of its
// VM.Restore. Both must have the same owner, and the source VM must have left this host. The
// replaced volumes become a checkpoint.
func (m *Manager) TransferVolumes(from, to, owner string) error {
	defer m.wakeWorker(to)
	return m.disks.TransferVolumes(from, to, owner)
}

// UnusedVolumes lists the unused volumes on this host, by VM. It reads the file system.
func (m *Manager) UnusedVolumes() []UnusedVolumes { return m.disks.UnusedVolumes() }

// AsideDisks lists the set-aside disks of this host, by VM and age. It reads the file system.
func (m *Manager) AsideDisks() []AsideDisk { return m.disks.AsideDisks() }

// SetDeletedFunc sets the function that reports, for a VM's ID and VM.OwnerKey, whether the owner has
// deleted the instance. The disks of such VMs are deleted, including those already set aside. The
// disk of any other VM that Sync does not list is set aside. Each call replaces the previous
// function; before the first call no instance counts as deleted.
func (m *Manager) SetDeletedFunc(gone func(id, owner string) bool) {
	m.mu.Lock()
	m.isDeleted = gone
	m.mu.Unlock()
	m.disks.TidySoon()
	wakeup.Send(m.deletions)
	wakeup.Send(m.copiesEnded)
}

func (m *Manager) isDiscarded(id, owner string) bool {
	m.mu.Lock()
	gone := m.isDeleted
	m.mu.Unlock()
	return gone != nil && gone(id, owner)
}
