//go:build !linux

package disklog

import "golang.org/x/sys/unix"

func (f osFile) Punch(off, n int64) error { return f.overwriteWithZeros(off, n) }

// DropCache does nothing: only Linux runs VMs, and so keeps copies.
func (f osFile) DropCache(off, n int64) error { return nil }

func (f osFile) Stat() (Info, error) {
	var s unix.Stat_t
	err := f.call("stat", func(fd int) error { return unix.Fstat(fd, &s) })
	return Info{Size: s.Size, Identity: Identity{Inode: s.Ino}, Modified: s.Mtim.Nano()}, err
}

func (osFile) readCached([]byte, int64) bool { return false }
