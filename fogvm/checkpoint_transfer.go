package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// SendCheckpoint writes the disk that a checkpoint has to w, for ReceiveCheckpoint. size is
// called before with how many bytes that will be.
func (m *Manager) SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error {
	from, err := m.openCheckpoint(ctx, id, name)
	if err != nil {
		return err
	}
	return errors.Join(blocks.Send(ctx, w, from, size), from.Close())
}

// openCheckpoint opens the disk that a checkpoint has. It stays whole, whatever becomes of
// the checkpoint: deleted files are open, and no merge changes a pinned one.
func (m *Manager) openCheckpoint(ctx context.Context, id, name string) (blocks.Source, error) {
	if err := m.awaitCopying(ctx); err != nil {
		return nil, err
	}
	defer m.copying.Unlock()
	c, all, err := findCheckpoint(m.volumesOf(id), name)
	if err != nil {
		return nil, err
	}
	if c.chained() {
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

// ReceiveCheckpoint makes a checkpoint of a disk that SendCheckpoint has written. A VM takes
// none that is larger than its own.
func (m *Manager) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) (err error) {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q", ErrCheckpointName, name)
	}
	w, err := m.find(id)
	if err != nil {
		return err
	}
	size := w.snapshot().Size.VolumeBytes
	if size == 0 {
		return fmt.Errorf("%s has no volumes", id)
	}
	if !m.receiving.TryLock() { // together they could need more room than there is
		return errors.New("its node receives another backup: try again in a while")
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
	part, err := os.MkdirTemp(dir, takenPrefix+"*")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }()
	disk, err := os.OpenFile(filepath.Join(part, diskFile), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	// Returning to it writes it once more.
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
	if err := m.awaitCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	at := filepath.Join(dir, name)
	if _, err := os.Lstat(at); err == nil {
		return fmt.Errorf("%w: there is %s already", ErrCheckpointName, name)
	}
	if err := os.Rename(part, at); err != nil {
		return err
	}
	return syncFolder(dir)
}

// takenPrefix begins the name of a folder in which a checkpoint arrives.
const takenPrefix = ".taken-"

// dropTaken deletes what an earlier Manager has not received or copied to its end.
func (m *Manager) dropTaken() error {
	root := filepath.Join(m.cfg.Dir, volumesDir)
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	errs := []error{err}
	for _, e := range entries {
		for _, name := range []string{copiedDisk, nextDisk} {
			errs = append(errs, os.RemoveAll(filepath.Join(root, e.Name(), name)))
		}
		dir := filepath.Join(root, e.Name(), checkpointsDir)
		parts, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		errs = append(errs, err)
		for _, p := range parts {
			if strings.HasPrefix(p.Name(), takenPrefix) || p.Name() == newCheckpoint {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, p.Name())))
			}
		}
	}
	return errors.Join(errs...)
}
