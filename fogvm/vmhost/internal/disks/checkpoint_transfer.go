package disks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// SendCheckpoint writes a checkpoint's volumes to w, for ReceiveCheckpoint. It first calls size with
// the number of bytes that it will write.
func (s *Store) SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error {
	return s.send(ctx, id, name, false, w, func(_, volumes int64) error { return size(volumes) })
}

// SendCheckpointWithDisk writes a checkpoint's disk and then its volumes, if it has any, for
// ReceiveRestoreWithDisk. It first calls sizes with the number of bytes that it will write for each.
func (s *Store) SendCheckpointWithDisk(ctx context.Context, id, name string, w io.Writer, sizes func(disk, volumes int64) error) error {
	return s.send(ctx, id, name, true, w, sizes)
}

func (s *Store) send(ctx context.Context, id, name string, withDisk bool, w io.Writer, sizes func(disk, volumes int64) error) (err error) {
	var open openSources
	defer func() { err = s.noteDamage(ctx, id, errors.Join(err, open.close())) }()
	from, err := s.openCheckpoint(ctx, id, name, withDisk, &open)
	var size [partCount]int64
	for p, source := range from {
		if source != nil {
			size[p] = blocks.SendSize(source)
		}
	}
	if err == nil {
		err = sizes(size[diskPart], size[volumesPart])
	}
	for _, p := range sendOrder {
		if err == nil && from[p] != nil {
			err = blocks.Send(ctx, w, from[p], func(n int64) error {
				if n != size[p] {
					return errors.New("the checkpoint has changed during the transfer")
				}
				return nil
			})
		}
	}
	return err
}

// openCheckpoint opens a checkpoint's parts, and adds them to open, also after an error. They stay
// valid even if the checkpoint is deleted: its files are open, and merges skip pinned files.
func (s *Store) openCheckpoint(ctx context.Context, id, name string, withDisk bool, open *openSources) (from [partCount]blocks.Source, err error) {
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return from, err
	}
	defer unlock()
	c, all, err := findCheckpoint(s.VolumesOf(id), name)
	if err != nil {
		return from, err
	}
	parts, err := c.partsToUse(withDisk)
	for _, p := range parts {
		if from[p], err = open.open(c, all, p); err != nil {
			return from, err
		}
	}
	return from, err
}

// ReceiveCheckpoint creates a checkpoint from the output of SendCheckpoint. It refuses a disk that
// is larger than the VM's volumes.
func (s *Store) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) (err error) {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q", ErrCheckpointName, name)
	}
	replica, err := s.host.FindReplica(id)
	if err != nil {
		return err
	}
	size := replica.VolumeBytes
	if size == 0 {
		return fmt.Errorf("%s has no volumes", id)
	}
	if !s.receiving.TryLock() { // two at once could exceed the free space
		return errors.New("the node is receiving another backup: try again later")
	}
	defer s.receiving.Unlock()
	spare, err := s.spareBytes()
	if err != nil {
		return err
	}
	// Allow only half of the space, because a restore writes the disk a second time.
	space, err := s.waitForRoom(ctx, min(size, spare/2))
	if err != nil {
		return err
	}
	release := sync.OnceFunc(space.release)
	defer release()
	part, err := receiveDisk(ctx, s.VolumesOf(id), r, [partCount]uint64{volumesPart: size}, min(space.room, spare/2))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }()
	if err := saveNewNote(part, checkpointNote{VM: id, Name: name, Made: s.Now().UTC(), Why: why}); err != nil {
		return err
	}
	release() // the holder of the lock may be waiting for room
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	dir := filepath.Dir(part)
	at := filepath.Join(dir, name)
	if _, err := os.Lstat(at); err == nil {
		return fmt.Errorf("%w: %s already exists", ErrCheckpointName, name)
	}
	if err := os.Rename(part, at); err != nil {
		return err
	}
	return durable.SyncFolder(dir)
}

const receivingPrefix = ".taken-"

// RemovePartialCopies deletes the unfinished copies and transfers of an earlier Store. Call it
// before any other method.
func (s *Store) RemovePartialCopies() error {
	root := filepath.Join(s.dir, volumesDir)
	entries, err := durable.ReadDirIfExists(root)
	errs := []error{err}
	for _, e := range entries {
		errs = append(errs, removeFiles(filepath.Join(root, e.Name()), copiedFiles), removeFiles(filepath.Join(root, e.Name()), nextFiles))
		dir := filepath.Join(root, e.Name(), checkpointsDir)
		parts, err := durable.ReadDirIfExists(dir)
		errs = append(errs, err)
		for _, p := range parts {
			if strings.HasPrefix(p.Name(), receivingPrefix) || p.Name() == newCheckpoint {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, p.Name())))
			}
		}
	}
	return errors.Join(errs...)
}
