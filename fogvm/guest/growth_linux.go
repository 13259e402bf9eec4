package guest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// resizeFS is ext4's EXT4_IOC_RESIZE_FS: _IOW('f', 16, __u64).
const resizeFS = 0x40086610

// growFileSystem enlarges the ext4 file system at dir to the size of its device, which the host may
// have enlarged. It does nothing if the sizes already match.
func growFileSystem(sys, device, dir string) error {
	text, err := os.ReadFile(filepath.Join(sys, "class/block", filepath.Base(device), "size"))
	if err != nil {
		return fmt.Errorf("size of the disk: %w", err)
	}
	sectors, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return fmt.Errorf("size of the disk: %w", err)
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return fmt.Errorf("size of the disk: %w", err)
	}
	blocks := sectors * 512 / uint64(st.Bsize)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), resizeFS, uintptr(unsafe.Pointer(&blocks))); errno != 0 {
		return fmt.Errorf("enlarge the file system to %d blocks: %w", blocks, errno)
	}
	return nil
}

// fillGrownDisk implements GrowDiskCommand. The kernel learns the new size a moment after QEMU sets it.
func fillGrownDisk(ctx context.Context, serial, size string) error {
	want, err := strconv.ParseUint(size, 10, 64)
	if err != nil {
		return err
	}
	found, err := findDisks("/sys")
	if err != nil {
		return err
	}
	dir := map[string]string{guestwire.DiskSerial: guestwire.DiskHome, guestwire.VolumesSerial: volumesHome}[serial]
	if dir == "" || found[serial] == "" {
		return fmt.Errorf("there is no writable disk %q", serial)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for diagnose.DeviceSize(dir, 0) < want {
		if !wakeup.Sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("disk %s has not grown to %d bytes: %w", serial, want, ctx.Err())
		}
	}
	return growFileSystem("/sys", found[serial], dir)
}

// isWritableDisk reports whether a file system is of the kind that this guest's writable disks have.
func isWritableDisk(st *unix.Statfs_t) bool {
	if behindGate {
		return uint32(st.Type) == unix.BTRFS_SUPER_MAGIC
	}
	return st.Type == unix.EXT4_SUPER_MAGIC
}

// measureDiskUse returns the usage of the file system at dir, or zero if that is unknown.
func measureDiskUse(dir string) guestwire.DiskUse {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil || !isWritableDisk(&st) {
		return guestwire.DiskUse{} // the boot failed before the disk was mounted
	}
	return guestwire.NewDiskUse(st.Blocks*uint64(st.Bsize), st.Bavail*uint64(st.Bsize))
}

// emptyTmp removes what the previous boot left in /tmp, as Debian does. upper is the upper folder
// of the root overlay, which must not be mounted yet.
func emptyTmp(upper string) error {
	dir := filepath.Join(upper, "tmp")
	info, err := os.Lstat(dir)
	if errors.Is(err, os.ErrNotExist) || err == nil && !info.IsDir() {
		return nil // do not follow a link that the user made
	}
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	errs := []error{err}
	for _, e := range entries {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return errors.Join(errs...)
}
