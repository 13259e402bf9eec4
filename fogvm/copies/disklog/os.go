package disklog

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/whole"
)

// OS is the real file system. Only the owner can read the files and folders that it creates.
var OS FS = osFS{}

type osFS struct{}

func (osFS) Open(path string, create bool) (File, error) {
	flags := os.O_RDWR
	if create {
		flags |= os.O_CREATE
	}
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (osFS) Rename(from, to string) error { return os.Rename(from, to) }
func (osFS) Remove(path string) error     { return os.Remove(path) }
func (osFS) Mkdir(path string) error      { return os.Mkdir(path, 0o700) }
func (osFS) SyncDir(dir string) error     { return whole.SyncDir(dir) }

func (osFS) List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, err
}

func (osFS) Lock(path string) (io.Closer, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	lock := osLock{osFile{f}}
	if err := lock.file.call("lock", func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) }); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = ErrBusy
		}
		return nil, errors.Join(err, f.Close())
	}
	return lock, nil
}

type osLock struct{ file osFile }

// Close unlocks first, because a child process shares the lock between its fork and its exec.
func (l osLock) Close() error {
	return errors.Join(l.file.call("unlock", func(fd int) error { return unix.Flock(fd, unix.LOCK_UN) }), l.file.Close())
}

func (osFS) Free(dir string) (int64, error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return int64(s.Bavail) * int64(s.Bsize), nil
}

type osFile struct{ *os.File }

// FileOf takes over an open file of the real file system.
func FileOf(f *os.File) File { return osFile{f} }

// call runs a system call while the file cannot be closed.
func (f osFile) call(op string, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		for err = do(int(fd)); err == unix.EINTR; {
			err = do(int(fd))
		}
	})
	if err != nil {
		return &os.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return closed
}

func (f osFile) SeekData(off int64) (int64, error) { return f.seek(off, unix.SEEK_DATA, NoData) }
func (f osFile) SeekHole(off int64) (int64, error) { return f.seek(off, unix.SEEK_HOLE, off) }

func (f osFile) seek(off int64, whence int, atEnd int64) (found int64, err error) {
	err = f.call("seek", func(fd int) (err error) {
		found, err = unix.Seek(fd, off, whence)
		return err
	})
	if errors.Is(err, unix.ENXIO) {
		return atEnd, nil
	}
	return found, err
}

// overwriteWithZeros replaces Punch where the file system has no holes.
func (f osFile) overwriteWithZeros(off, n int64) error {
	info, err := f.File.Stat()
	if err != nil {
		return err
	}
	for end := min(off+n, info.Size()); off < end; off += blockSize {
		if _, err := f.WriteAt(zeros[:min(blockSize, end-off)], off); err != nil {
			return err
		}
	}
	return nil
}
