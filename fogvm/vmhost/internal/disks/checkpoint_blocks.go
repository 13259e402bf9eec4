package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
)

// OpenCheckpoint is a checkpoint whose blocks can be read. It stays valid until Close, even if the
// checkpoint is deleted.
type OpenCheckpoint struct {
	Checkpoint
	Disk, Volumes *blocks.Snapshot // nil: the checkpoint lacks that part
	// Birth changes when the VM's volumes begin empty. It follows them to other nodes.
	Birth string

	noteDamage func(error) error
}

// Close closes the checkpoint's files.
func (c OpenCheckpoint) Close() (err error) {
	for _, s := range []*blocks.Snapshot{c.Disk, c.Volumes} {
		if s != nil {
			err = errors.Join(err, s.Close(), c.noteDamage(s.Damage))
		}
	}
	return err
}

// OpenCheckpoint opens a checkpoint that TakeCheckpoint or TakeCheckpointWithDisk has made. Its parts tell
// what has changed after the checkpoint since. If that one is unknown here, every block may have changed.
func (s *Store) OpenCheckpoint(ctx context.Context, id, name, since string) (open OpenCheckpoint, err error) {
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return open, err
	}
	defer unlock()
	c, all, err := findCheckpoint(s.VolumesOf(id), name)
	if err = cmp.Or(err, c.refuseDamaged(true)); err != nil {
		return open, err
	}
	open.noteDamage = func(err error) error { return s.noteDamage(ctx, id, err) }
	if !c.isChained() {
		return open, fmt.Errorf("checkpoint %s has whole disks, and no map of their blocks", name)
	}
	note, err := readVolumesNote(s.VolumesOf(id))
	if err != nil {
		return open, err
	}
	open.Checkpoint, open.Birth = c.Checkpoint, note.Birth
	for p, to := range [partCount]**blocks.Snapshot{diskPart: &open.Disk, volumesPart: &open.Volumes} {
		if len(c.parts[p].files) == 0 {
			continue
		}
		stack, err := c.openStack(all, part(p))
		if err == nil {
			*to = stack.Snapshot(c.countFilesAfter(all, part(p), since))
			err = stack.Pin()
		}
		if err != nil {
			return OpenCheckpoint{}, errors.Join(err, open.Close())
		}
	}
	return open, nil
}

// countFilesAfter returns how many files of a part of c are newer than the checkpoint since, or -1 if c
// does not build on that checkpoint.
func (c savedCheckpoint) countFilesAfter(all []savedCheckpoint, p part, since string) (n int) {
	chain := slices.DeleteFunc(chainOf(all, p, c.parts[p].bytes), func(o savedCheckpoint) bool { return o.Seq > c.Seq })
	for _, o := range chain {
		if o.Name == since && !o.Dropped { // a dropped one may have passed its files on
			return n
		}
		n += len(o.parts[p].files)
	}
	return -1
}
