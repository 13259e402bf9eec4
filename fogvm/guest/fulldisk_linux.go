package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// A guest must boot even with a full disk, because nobody else can free space on it.
//
//   - ext4 reserves 2 % of its space, at most 16 MiB, for its own urgent writes. The agent may use
//     this reserve until the application starts. The kernel needs it too: without space for a
//     folder, it mounts the root read-only.
//   - The agent does not rewrite a file that already has the right content.
//   - A file that still cannot be written, for lack of inodes, is kept in memory for this boot.

type ext4Reserve struct {
	file string // in sysfs; empty unless the reserve is released
	size []byte
}

// diskReserve is released from the boot until the guest is configured.
var diskReserve ext4Reserve

func (r *ext4Reserve) release(sys, device string) error {
	file := filepath.Join(sys, "fs/ext4", filepath.Base(device), "reserved_clusters")
	size, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, []byte("0"), 0)
	}
	if err != nil {
		return fmt.Errorf("use the disk's reserve: %w", err)
	}
	r.file, r.size = file, size
	return nil
}

func (r *ext4Reserve) restore() error {
	if r.file == "" {
		return nil
	}
	err := os.WriteFile(r.file, r.size, 0)
	r.file = ""
	if err != nil {
		return fmt.Errorf("restore the disk's reserve: %w", err)
	}
	return nil
}

// memoryFilesDir is a tmpfs folder for the files that do not fit on the disk.
const memoryFilesDir = "/run/formation/covers"

// keptInMemory is set if a file did not fit on the disk.
var keptInMemory atomic.Bool

// writeFile gives path this content and mode. If the disk is full, that lasts for this boot only.
func writeFile(path, content string, mode fs.FileMode) error {
	if guestwire.IsWrittenByAgent(path) && !slices.Contains(editableFiles, path) {
		if err := RecordWritten(path, content); err != nil {
			return err
		}
	}
	if fileMatches(path, content, mode) {
		return nil
	}
	err := replaceFile(path, content, mode)
	if !isDiskFull(err) {
		return err
	}
	if coverErr := mountMemoryFile(path, content, mode); coverErr != nil {
		return errors.Join(err, coverErr)
	}
	keptInMemory.Store(true)
	return nil
}

func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

func fileMatches(path, content string, mode fs.FileMode) bool {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Mode().Perm() != mode || info.Size() != int64(len(content)) {
		return false
	}
	old, err := os.ReadFile(path)
	return err == nil && string(old) == content
}

// mountMemoryFile mounts a file in memory over path. It creates a missing path, since an empty file
// may still fit on the disk.
func mountMemoryFile(path, content string, mode fs.FileMode) error {
	cover := filepath.Join(memoryFilesDir, path)
	if err := replaceFile(cover, content, mode); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, mode)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	if err := unix.Mount(cover, path, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount a file in memory over %s: %w", path, err)
	}
	return nil
}
