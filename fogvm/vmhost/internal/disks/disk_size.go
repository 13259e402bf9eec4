package disks

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// sizeAttribute has the size that a disk had at its VM's last start. It belongs to the file, so it moves with a disk, and a
// restored disk, which may be smaller, does not inherit it.
const sizeAttribute = "user.formation.size"

// RecordSize notes the size of a disk for CheckSize. It does nothing without the disk, or on a file system without attributes.
func RecordSize(path string) error {
	info, err := os.Stat(path)
	if err == nil && info.Size() != recordedSize(path) {
		err = unix.Setxattr(path, sizeAttribute, strconv.AppendInt(nil, info.Size(), 10), 0)
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return fmt.Errorf("record the size of %s: %w", path, err)
}

// recordedSize returns 0 if no size can be read.
func recordedSize(path string) int64 {
	text := make([]byte, 20)
	n, err := unix.Getxattr(path, sizeAttribute, text)
	if err != nil {
		return 0
	}
	size, _ := strconv.ParseInt(string(text[:n]), 10, 64)
	return size
}

// CheckSize refuses a disk that has lost its end. A start would fill it up with zeros, which the guest would take for its data.
func CheckSize(path string) error {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if size := recordedSize(path); info.Size() < size {
		return fmt.Errorf("a disk is damaged: its file has only %d of %d bytes; restore a checkpoint or a backup, "+
			"or to start with what is left, run this on the node: truncate -s %d %s", info.Size(), size, size, path)
	}
	return nil
}
