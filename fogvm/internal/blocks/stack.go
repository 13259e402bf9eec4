package blocks

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Stack is the files of a disk, the newest first. A block that none of them has is zeros.
type Stack []*File

// OpenStack opens files, the newest first.
func OpenStack(paths []string) (Stack, error) {
	var s Stack
	for _, path := range paths {
		b, err := Open(path)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s = append(s, b)
	}
	return s, nil
}

// Close closes all files.
func (s Stack) Close() error {
	var errs []error
	for _, b := range s {
		errs = append(errs, b.Close())
	}
	return errors.Join(errs...)
}

// ErrPinned: Merge would change a file that somebody reads. Nothing was changed.
var ErrPinned = errors.New("the file is being read")

// Pin keeps Merge from changing what s reads, until Close. No Merge may run during the call.
func (s Stack) Pin() error {
	for _, b := range s {
		if err := b.flock(unix.LOCK_SH); err != nil {
			return err
		}
	}
	return nil
}

func (b *File) flock(how int) error {
	err := unix.Flock(int(b.f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrPinned
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", b.f.Name(), err)
	}
	return nil
}

// with is the file that has the newest content of a block, or nil.
func (s Stack) with(i int64) *File {
	for _, b := range s {
		if b.Has(i) {
			return b
		}
	}
	return nil
}

// read fills p with block i.
func (s Stack) read(i int64, p []byte) error {
	b := s.with(i)
	if b == nil {
		clear(p)
		return nil
	}
	return readBlock(b.f, i*Size, p)
}

// Room is how many bytes Write takes of the host's disk at most.
func (s Stack) Room() (sum uint64, err error) {
	visible := map[*File]int64{}
	for i := range count(s.length()) {
		if b := s.with(i); b != nil {
			visible[b] += Size
		}
	}
	for b, n := range visible {
		var st unix.Stat_t
		if err := unix.Fstat(int(b.f.Fd()), &st); err != nil {
			return 0, fmt.Errorf("size of %s: %w", b.f.Name(), err)
		}
		sum += uint64(min(n, st.Blocks*512)) // blocks of zeros are holes
	}
	return sum, nil
}

// Write makes a disk of what the files have. to is empty. The newest file knows the size.
func (s Stack) Write(to *os.File) error {
	if len(s) == 0 {
		return errors.New("there is no file")
	}
	size := s[0].size
	if err := to.Truncate(size); err != nil {
		return err
	}
	n := count(size)
	for i := int64(0); i < n; {
		b, end := s.with(i), i+1
		for end < n && s.with(end) == b {
			end++
		}
		if b != nil {
			if err := copyRange(to, i*Size, b.f, i*Size, min(end*Size, size)-i*Size); err != nil {
				return err
			}
		}
		i = end
	}
	return nil
}

// Merge makes one file of two that lie upon each other, under the name of the upper one.
// It copies what is less. It may end at any moment: both together have the same content
// then as before, and it can be done again.
func Merge(upper, lower string) error {
	s, err := OpenStack([]string{upper, lower})
	if err != nil {
		return err
	}
	into, from, hidden := s[0], s[1], s[0]
	up := s[0].Blocks() < s[1].Blocks() && s[0].size <= s[1].size
	if up {
		into, from, hidden = s[1], s[0], nil
		// Only this direction replaces blocks that the file has.
		err = errors.Join(into.flock(unix.LOCK_EX), into.flock(unix.LOCK_UN))
	}
	for i := range count(from.size) {
		if err == nil && from.Has(i) && i < count(into.size) && (hidden == nil || !hidden.Has(i)) {
			err = into.put(i, from.f, i*Size)
		}
	}
	if err == nil {
		err = into.Sync()
	}
	if err = errors.Join(err, s.Close()); err != nil {
		return err
	}
	if up {
		return os.Rename(lower, upper)
	}
	return os.Remove(lower)
}
