// Package memfile makes files that exist only in memory, for QEMU to inherit. Such a file ends with its last
// descriptor, and nobody can change a sealed one.
package memfile

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// ReadableByAll returns f, or an in-memory copy if other users may not read f. QEMU reopens the
// kernel and the initramfs through /proc, as its own user. ReadableByAll takes ownership of f.
func ReadableByAll(f *os.File) (*os.File, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if info.Mode()&0o004 != 0 {
		return f, nil
	}
	defer f.Close()
	out, err := New("boot", 0)
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(out, f); err != nil {
		return nil, errors.Join(err, out.Close())
	}
	return out, nil
}

// Reopen opens f again, with its own offset.
func Reopen(f *os.File, flag int) (*os.File, error) {
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), flag, 0)
}

// New creates an empty file. flags are those of memfd_create(2).
func New(name string, flags int) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|flags)
	if err != nil {
		return nil, fmt.Errorf("memfd: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Seal forbids all changes to a file that was created with MFD_ALLOW_SEALING.
func Seal(f *os.File) error {
	if _, err := unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL); err != nil {
		return fmt.Errorf("seal a template: %w", err)
	}
	return nil
}
