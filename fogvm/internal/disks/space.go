package disks

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// spareBytes returns the free space that copies may use.
func (s *Store) spareBytes() (uint64, error) {
	free, err := s.Free()
	return free - free/asideReserve, err
}

// CheckCopyFits returns an error if a whole copy of disk needs more than room bytes.
func CheckCopyFits(disk string, room uint64) error {
	used, err := allocatedBytes(disk)
	if err == nil && used > room {
		err = fmt.Errorf("a full copy needs %d MiB, and the disk of its node has %d MiB to spare", used>>20, room>>20)
	}
	return err
}

func allocatedBytes(path string) (uint64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return uint64(st.Blocks) * 512, nil
}

func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// diskSizes returns the size and the allocated bytes of a sparse file, or zeros after an error.
func diskSizes(path string) (size, allocated uint64) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0, 0
	}
	return uint64(st.Size), uint64(st.Blocks) * 512
}

// FreeBytes returns the free space of dir's file system.
func FreeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("free space: %w", err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}
