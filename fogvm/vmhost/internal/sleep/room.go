package sleep

import (
	"errors"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// Room is one VM's claim on its host's spare memory, from just before QEMU starts until the VM has that memory.
//
// Many sleepers may start at once, also while formd is down: a host that shuts down wakes each for a clean stop. So
// each locks a range of one empty file, whose offsets stand for the spare bytes. A lock ends with its process.
type Room struct {
	mu   sync.Mutex
	file *os.File
}

// Take replaces the claim by one of need bytes, or by none for 0. It returns false if other VMs in dir have claimed too
// much of spare.
func (r *Room) Take(dir string, need, spare int64) (isTaken bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file != nil {
		r.file, err = nil, r.file.Close()
	}
	if need <= 0 || err != nil {
		return true, err
	}
	if r.file, err = os.OpenFile(filepath.Join(dir, ".room"), os.O_CREATE|os.O_WRONLY, 0o600); err != nil {
		return false, err
	}
	const step = 16 << 20
	for at := int64(0); at+need <= spare; at += step {
		if err := unix.FcntlFlock(r.file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: need}); !errors.Is(err, unix.EAGAIN) {
			return err == nil, err
		}
	}
	return false, nil
}
