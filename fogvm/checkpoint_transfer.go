package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// SendCheckpoint writes a checkpoint's disk to w, for ReceiveCheckpoint. It first calls size with
// the number of bytes that it will write.
func (m *Manager) SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error {
	from, err := m.openCheckpoint(ctx, id, name)
	if err != nil {
		return err
	}
	return errors.Join(blocks.Send(ctx, w, from, size), from.Close())
}

// openCheckpoint opens a checkpoint's disk. The result stays valid even if the checkpoint is
// deleted: its files are open, and merges skip pinned files.
func (m *Manager) openCheckpoint(ctx context.Context, id, name string) (blocks.Source, error) {
	if err := m.lockCopying(ctx); err != nil {
		return nil, err
	}
	defer m.copying.Unlock()
	c, all, err := findCheckpoint(m.volumesOf(id), name)
	if err != nil {
		return nil, err
	}
	if c.isChained() {
		stack, err := blocks.OpenStack(filesBelow(all, &c))
		if err != nil {
			return nil, err
		}
		if err := stack.Pin(); err != nil {
			return nil, errors.Join(err, stack.Close())
		}
		return stack, nil
	}
	disk, err := blocks.OpenDisk(filepath.Join(c.dir, diskFile))
	if err != nil {
		return nil, err
	}
	return disk, nil
}

// ReceiveCheckpoint creates a checkpoint from the output of SendCheckpoint. It refuses a disk that
// is larger than the VM's volumes.
func (m *Manager) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) (err error) {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q", ErrCheckpointName, name)
	}
	w, err := m.findWorker(id)
	if err != nil {
		return err
	}
	size := w.currentStatus().Size.VolumeBytes
	if size == 0 {
		return fmt.Errorf("%s has no volumes", id)
	}
	if !m.receiving.TryLock() { // two at once could exceed the free space
		return errors.New("the node is receiving another backup: try again later")
	}
	defer m.receiving.Unlock()
	free, err := m.free()
	if err != nil {
		return err
	}
	dir := filepath.Join(m.volumesOf(id), checkpointsDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	part, err := os.MkdirTemp(dir, receivingPrefix+"*")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }()
	disk, err := os.OpenFile(filepath.Join(part, diskFile), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	// Allow only half of the space, because a restore writes the disk a second time.
	err = blocks.Receive(ctx, disk, r, int64(size), (free-free/asideReserve)/2)
	if err == nil {
		err = syncFile(disk)
	}
	err = errors.Join(err, disk.Close())
	if err == nil {
		err = saveJSONFile(filepath.Join(part, checkpointFile), Checkpoint{VM: id, Name: name, Made: m.now().UTC(), Why: why})
	}
	if err != nil {
		return err
	}
	if err := m.lockCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	at := filepath.Join(dir, name)
	if _, err := os.Lstat(at); err == nil {
		return fmt.Errorf("%w: %s already exists", ErrCheckpointName, name)
	}
	if err := os.Rename(part, at); err != nil {
		return err
	}
	return syncFolder(dir)
}

const receivingPrefix = ".taken-"

// removePartialCopies deletes the unfinished copies and transfers of an earlier Manager.
func (m *Manager) removePartialCopies() error {
	root := filepath.Join(m.cfg.Dir, volumesDir)
	entries, err := readDirIfExists(root)
	errs := []error{err}
	for _, e := range entries {
		for _, name := range []string{copiedDisk, nextDisk} {
			errs = append(errs, os.RemoveAll(filepath.Join(root, e.Name(), name)))
		}
		dir := filepath.Join(root, e.Name(), checkpointsDir)
		parts, err := readDirIfExists(dir)
		errs = append(errs, err)
		for _, p := range parts {
			if strings.HasPrefix(p.Name(), receivingPrefix) || p.Name() == newCheckpoint {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, p.Name())))
			}
		}
	}
	return errors.Join(errs...)
}
