package reconcile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/boottime"
)

// runFile is the file in the data folder that stores the result of HostRunID.
const runFile = "run"

// HostRunID returns a random number that identifies this host and data folder until the next boot.
// It stays the same when formd restarts. A copy of dir gets another number, on this host or
// another, because the file records the boot ID and its own inode. Only one process at a time may
// use dir.
//
// It cannot tell apart hosts that were resumed from one snapshot that includes memory.
func HostRunID(dir string) (uint64, error) {
	boot, err := boottime.ID()
	if err != nil {
		return 0, fmt.Errorf("identify this host: %w", err)
	}
	path := filepath.Join(dir, runFile)
	run, err := readRun(path, boot)
	if run == 0 && err == nil {
		run, err = writeRun(path, boot)
	}
	if err != nil {
		return 0, fmt.Errorf("identify this host: %w", err)
	}
	return run, nil
}

// fileIdentity returns the boot ID, device and inode of f as text.
func fileIdentity(f *os.File, boot string) (string, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return "", &fs.PathError{Op: "stat", Path: f.Name(), Err: err}
	}
	return fmt.Sprintf("%s %d %d", boot, st.Dev, st.Ino), nil
}

// readRun returns the number in the file, or 0 if the file is missing or was written elsewhere.
func readRun(path, boot string) (uint64, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	here, err := fileIdentity(f, boot)
	if err != nil {
		return 0, err
	}
	var run, dev, ino uint64
	var in string
	if _, err := fmt.Fscanf(f, "%d %s %d %d\n", &run, &in, &dev, &ino); err != nil || fmt.Sprintf("%s %d %d", in, dev, ino) != here {
		return 0, nil // from another boot, a copy, or torn
	}
	return run, nil
}

// writeRun stores a new number. The file need not survive a reboot, so it is not synced.
func writeRun(path, boot string) (run uint64, err error) {
	f, err := os.CreateTemp(filepath.Dir(path), "."+runFile+"-*")
	if err != nil {
		return 0, err
	}
	here, err := fileIdentity(f, boot)
	run = randomNonce() | 1
	if err == nil {
		_, err = fmt.Fprintf(f, "%d %s\n", run, here)
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return 0, errors.Join(err, os.Remove(f.Name()))
	}
	return run, nil
}
