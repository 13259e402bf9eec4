package store

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/rootnode"
)

// disk contains the file system calls of a fetch. Tests replace them to inject failures.
type disk struct {
	space    func(dir string) (free, size int64, err error) // bytes available to this user, and in total
	allocate func(f *os.File, size int64) error
	writeAt  func(f *os.File, data []byte, off int64) (int, error)
}

var realDisk = disk{space: diskSpace, allocate: allocateFile, writeAt: (*os.File).WriteAt}

func diskSpace(dir string) (free, size int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, err
	}
	return int64(st.Bavail) * int64(st.Bsize), int64(st.Blocks) * int64(st.Bsize), nil
}

// reservedSpace returns how many bytes fetches leave free on a file system of the given size. Other
// writers, above all VM disks and the shared state, need that space.
func reservedSpace(size int64) int64 { return min(size/20, 1<<30) }

// wrapNoSpace adds ErrNoSpace to an ENOSPC error.
func wrapNoSpace(err error) error {
	if errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	}
	return err
}

// checkSpace returns ErrNoSpace unless n more bytes fit without using the reserved space.
func (s *Store) checkSpace(n int64) error {
	if n <= 0 {
		return nil
	}
	free, size, err := s.disk.space(s.cfg.Dir)
	if err != nil {
		return fmt.Errorf("free space of %s: %w", s.cfg.Dir, err)
	}
	if keep := reservedSpace(size); n > free-keep {
		return fmt.Errorf("%w: %d bytes are needed, %d are free and %d of them are reserved", ErrNoSpace, n, free, min(free, keep))
	}
	return nil
}

// unallocatedBytes returns how much more disk space the images of entries need.
func (s *Store) unallocatedBytes(entries []rootnode.Entry) (n int64, err error) {
	for _, e := range entries {
		r, err := s.loadImageRecord(e.Root)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return 0, err
		}
		if r.Whole {
			continue
		}
		var st unix.Stat_t
		if err := unix.Stat(s.partPath(e.Root), &st); err != nil && !errors.Is(err, os.ErrNotExist) {
			return 0, fmt.Errorf("part %s: %w", e.Root, err)
		}
		n += max(0, e.Size-int64(st.Blocks)*512)
	}
	return n, nil
}

// partDisk implements download.Disk. It reports a full disk as ErrNoSpace.
type partDisk struct{ s *Store }

func (d partDisk) Allocate(f *os.File, size int64) error {
	if err := d.s.checkSpace(size); err != nil {
		return err
	}
	if err := d.s.disk.allocate(f, size); err != nil {
		return fmt.Errorf("allocate %d bytes: %w", size, wrapNoSpace(err))
	}
	return nil
}

func (d partDisk) WriteAt(f *os.File, data []byte, off int64) error {
	_, err := d.s.disk.writeAt(f, data, off)
	return wrapNoSpace(err)
}

func (partDisk) StartWriteback(f *os.File) error { return startWriteback(f) }
func (partDisk) SyncData(f *os.File) error       { return wrapNoSpace(syncData(f)) }
