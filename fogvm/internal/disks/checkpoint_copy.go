package disks

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// writeChangesIfRoom reserves the space of a whole copy for writeChanges. If other copies hold that
// space, it tries without, because most copies contain only changes. It waits for the other copies
// only if that fails.
func (s *Store) writeChangesIfRoom(ctx context.Context, path, id string, ask CopyRequest, have []savedCheckpoint) (Copy, error) {
	need, err := allocatedBytes(filepath.Join(s.VolumesOf(id), DiskFile))
	if err != nil {
		return Copy{}, err
	}
	write := func(r reservation) (Copy, error) {
		defer r.release()
		ask.Room = r.room
		return s.writeChanges(ctx, path, id, ask, have)
	}
	r, err := s.reserve(need)
	if err != nil {
		return Copy{}, err
	}
	if copied, err := write(r); err == nil || r.crowded == nil || ask.Stop {
		return copied, err
	}
	if err := os.RemoveAll(path); err != nil {
		return Copy{}, err
	}
	if r, err = s.waitForRoom(ctx, need); err != nil {
		return Copy{}, err
	}
	return write(r)
}

// writeChanges writes to path how a VM's volumes differ from its newest checkpoint.
func (s *Store) writeChanges(ctx context.Context, path, id string, ask CopyRequest, have []savedCheckpoint) (Copy, error) {
	before, err := s.host.FindReplica(id)
	if err != nil {
		return Copy{}, err
	}
	disk, image := filepath.Join(s.VolumesOf(id), DiskFile), filepath.Join(s.VolumesOf(id), ask.Name)
	info, err := os.Stat(disk)
	if err := errors.Join(err, os.RemoveAll(image)); err != nil {
		return Copy{}, err
	}
	if before.VM == nil {
		err := changesFromDisk(ctx, path, disk, have, ask.Room)
		if after, gone := s.host.FindReplica(id); gone == nil && (after.Launches != before.Launches || after.VM != nil) {
			err = errors.Join(err, errors.New("the VM started during the copy: try again"))
		}
		return Copy{Whole: true}, err
	}
	copied, err := before.VM.CopyVolumes(ctx, ask)
	if err == nil {
		err = changesFromCopy(ctx, path, image, info.Size(), copied, have)
	}
	return copied, errors.Join(err, os.RemoveAll(image))
}

// changesFromCopy writes a changes file from a copy of the disk.
func changesFromCopy(ctx context.Context, path, image string, size int64, copied Copy, have []savedCheckpoint) error {
	from, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var below blocks.Stack
	if copied.Whole {
		below, err = blocks.OpenStack(filesBelow(have, nil))
	}
	switch {
	case err != nil:
	case copied.Raw:
		err = blocks.CreateFromDisk(ctx, path, from, below)
	default:
		err = blocks.CreateFromImage(ctx, path, from, size, copied.Whole, below)
	}
	return errors.Join(err, below.Close(), from.Close())
}

// changesFromDisk writes a changes file from a disk that is not in use.
func changesFromDisk(ctx context.Context, path, disk string, have []savedCheckpoint, room uint64) error {
	if !slices.ContainsFunc(have, savedCheckpoint.isChained) { // the first checkpoint contains the whole disk
		if err := CheckCopyFits(disk, room); err != nil {
			return err
		}
	}
	from, err := os.Open(disk)
	if err != nil {
		return err
	}
	below, err := blocks.OpenStack(filesBelow(have, nil))
	if err == nil {
		err = blocks.CreateFromDisk(ctx, path, from, below)
	}
	return errors.Join(err, below.Close(), from.Close())
}
