package disks

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/wakeup"
)

// reservations is the space that copies in progress may still fill. It covers the whole node, so
// that two copies never count on the same free bytes.
type reservations struct {
	mu       sync.Mutex
	bytes    uint64
	released chan struct{} // closes at the next release; nil: nobody waits
}

// reservation is the share of one copy.
type reservation struct {
	room    uint64 // the spare bytes that no other copy has reserved
	release func()
	// crowded is not nil if the copy lacks room only because of other copies. It closes when one of
	// them ends.
	crowded <-chan struct{}
}

// reserve reserves need bytes if there is room for them. Otherwise it reserves nothing.
func (s *Store) reserve(need uint64) (reservation, error) {
	all := &s.space
	all.mu.Lock()
	defer all.mu.Unlock()
	spare, err := s.spareBytes()
	if err != nil {
		return reservation{}, err
	}
	r := reservation{room: spare - min(spare, all.bytes), release: func() {}}
	switch {
	case need > spare+all.bytes: // the other copies may have written all their bytes already
	case need > r.room:
		if all.released == nil {
			all.released = make(chan struct{})
		}
		r.crowded = all.released
	default:
		all.bytes += need
		r.release = func() { all.release(need) }
	}
	return r, nil
}

func (r *reservations) release(bytes uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bytes -= bytes
	if r.released != nil {
		close(r.released)
		r.released = nil
	}
}

// waitForRoom is like reserve, but waits while only other copies are in the way.
func (s *Store) waitForRoom(ctx context.Context, need uint64) (reservation, error) {
	for {
		r, err := s.reserve(need)
		if err != nil || r.crowded == nil {
			return r, err
		}
		if !wakeup.Wait(ctx, r.crowded) {
			return reservation{}, fmt.Errorf("other volumes are being copied, and the disk of the node has no room for one more copy: %w", ctx.Err())
		}
	}
}

// freeWithoutCopies counts reserved bytes as free, so that nothing is deleted early for the
// temporary files of a copy.
func (s *Store) freeWithoutCopies() (uint64, error) {
	s.space.mu.Lock()
	defer s.space.mu.Unlock()
	free, err := s.Free()
	return free + s.space.bytes, err
}

// spareBytes returns the free space that all copies together may use.
func (s *Store) spareBytes() (uint64, error) {
	free, err := s.Free()
	return free - free/asideReserve, err
}

// CheckCopiesFit returns an error if whole copies of disks need more than room bytes.
func CheckCopiesFit(disks []string, room uint64) error {
	sum, err := allocatedBytes(disks...)
	if err != nil {
		return err
	}
	if sum > room {
		return fmt.Errorf("a full copy needs %d MiB, and the disk of its node has %d MiB to spare", sum>>20, room>>20)
	}
	return nil
}

// allocatedBytes returns the space that the files take together.
func allocatedBytes(paths ...string) (sum uint64, err error) {
	for _, path := range paths {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil {
			return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
		}
		sum += uint64(st.Blocks) * 512
	}
	return sum, nil
}

func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// diskSizes returns the size and the allocated bytes of a sparse file, or zeros after an error.
func diskSizes(path string) (size, allocated uint64) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0, 0
	}
	return uint64(st.Size), uint64(st.Blocks) * 512
}

// FreeBytes returns the free space of dir's file system.
func FreeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("free space: %w", err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}
