package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// The host cannot tell a deleted file from data, so the guest trims its disks: regularly, before
// each copy, and at its shutdown. The mount option "discard" would not do, because ext4 then discards
// in the background, and nothing waits for that before a copy.

const (
	// trimInterval can be short, because ext4 skips the block groups in which nothing was freed.
	trimInterval = 20 * time.Second
	// lastTrimTimeout limits how long trimming delays a shutdown.
	lastTrimTimeout = 5 * time.Second
	// fitrim is FITRIM: _IOWR('X', 121, struct fstrim_range).
	fitrim = 0xc0185879
)

// forEachDisk calls f with the mount point of each writable disk that the VM has.
func (a *agent) forEachDisk(f func(dir string) error) (err error) {
	for _, dir := range []string{a.volumes.home, guestwire.DiskHome} {
		var st unix.Statfs_t
		switch statErr := unix.Statfs(dir, &st); {
		case statErr == nil && isWritableDisk(&st):
			err = errors.Join(err, f(dir))
		case !errors.Is(statErr, fs.ErrNotExist):
			err = errors.Join(err, statErr)
		}
	}
	return err
}

// trimDisk returns the free blocks of the file system at dir to the host. The blocks of a deleted
// file are free only after the next commit of the journal.
func trimDisk(dir string) error {
	if behindGate {
		return nil // btrfs discards what it frees; a trim would mark all its free space as changed
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	all := struct{ start, length, minLength uint64 }{length: math.MaxUint64}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fitrim, uintptr(unsafe.Pointer(&all))); errno != 0 {
		return fmt.Errorf("trim %s: %w", dir, errno)
	}
	return nil
}

// prepareCopy makes the disks contain all that programs have written, and nothing that they have
// deleted. It flushes both disks first, because the host does not wait for a slow trim.
func (a *agent) prepareCopy() error {
	return errors.Join(a.forEachDisk(syncFolder), a.forEachDisk(trimDisk))
}

func (a *agent) trimRegularly(ctx context.Context) {
	warned := false
	for wakeup.Sleep(ctx, trimInterval) {
		err := a.forEachDisk(trimDisk)
		if err != nil && !warned {
			a.log.Warn("cannot free deleted data on the host", "err", err)
		}
		warned = err != nil
	}
}

// trimBeforeShutdown needs flushed disks.
func (a *agent) trimBeforeShutdown() {
	done := make(chan error, 1)
	go func() { done <- a.forEachDisk(trimDisk) }()
	var err error
	select {
	case err = <-done:
	case <-time.After(lastTrimTimeout):
		err = os.ErrDeadlineExceeded
	}
	if err != nil {
		a.log.Warn("cannot free deleted data on the host", "err", err)
	}
}
