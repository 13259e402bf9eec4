package disklog

import (
	"errors"

	"golang.org/x/sys/unix"
)

func (f osFile) Sync() error { return f.call("sync", unix.Fdatasync) }

func (f osFile) readCached(p []byte, off int64) bool {
	var n int
	err := f.call("read", func(fd int) (err error) {
		n, err = unix.Preadv2(fd, [][]byte{p}, off, unix.RWF_NOWAIT)
		return err
	})
	return err == nil && n == len(p)
}

func (f osFile) Punch(off, n int64) error {
	err := f.call("punch", func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return f.overwriteWithZeros(off, n)
	}
	return err
}

func (f osFile) DropCache(off, n int64) error {
	return f.call("fadvise", func(fd int) error { return unix.Fadvise(fd, off, n, unix.FADV_DONTNEED) })
}

func (f osFile) Stat() (Info, error) {
	var s unix.Statx_t
	err := f.call("statx", func(fd int) error {
		return unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &s)
	})
	info := Info{Size: int64(s.Size), Identity: Identity{Inode: s.Ino}, Modified: s.Mtime.Sec*1e9 + int64(s.Mtime.Nsec)}
	if s.Mask&unix.STATX_BTIME != 0 {
		info.Identity.Born = s.Btime.Sec*1e9 + int64(s.Btime.Nsec)
	}
	return info, err
}
