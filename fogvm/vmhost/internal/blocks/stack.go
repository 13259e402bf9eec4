package blocks

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Stack is the Files of one disk, newest first. A block that none of them contains is zeros.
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

// ErrPinned means that Merge did nothing, because it would change a file that is being read.
var ErrPinned = errors.New("the file is being read")

// Pin prevents Merge from changing the content of s, until Close. No Merge may run during the call.
func (s Stack) Pin() error {
	for _, b := range s {
		if err := b.tryLock(unix.LOCK_SH); err != nil {
			return err
		}
	}
	return nil
}

func (b *File) tryLock(how int) error {
	err := unix.Flock(int(b.f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrPinned
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", b.f.Name(), err)
	}
	return nil
}

// fileWith returns the newest file that contains block i, or nil.
func (s Stack) fileWith(i int64) *File {
	for _, b := range s {
		if b.Has(i) {
			return b
		}
	}
	return nil
}

func (s Stack) readBlock(i int64, p []byte) error {
	b := s.fileWith(i)
	if b == nil {
		clear(p)
		return nil
	}
	return b.readChecked(i, p)
}

// MaxAllocation returns the most bytes that Write allocates on the host's disk.
func (s Stack) MaxAllocation() (sum uint64, err error) {
	visible := map[*File]int64{}
	for i := range blockCount(s.diskSize()) {
		if b := s.fileWith(i); b != nil {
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

// Write writes the stack's content to the empty file to. The newest file determines the size.
func (s Stack) Write(to *os.File) error {
	if len(s) == 0 {
		return errors.New("there is no file")
	}
	size := s[0].size
	if err := to.Truncate(size); err != nil {
		return err
	}
	n := blockCount(size)
	for i := int64(0); i < n; {
		b, end := s.fileWith(i), i+1
		for end < n && s.fileWith(end) == b {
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

// Merge combines two adjacent files of a stack into one, named upper. It copies the smaller into
// the larger. After a crash the two files still have the same combined content, and Merge can be
// repeated.
func Merge(upper, lower string) error {
	s, err := OpenStack([]string{upper, lower})
	if err != nil {
		return err
	}
	into, from, hidden := s[0], s[1], s[0]
	up := s[0].Blocks() < s[1].Blocks() && s[0].size <= s[1].size
	if up {
		into, from, hidden = s[1], s[0], nil
		// Only this direction overwrites existing blocks.
		err = errors.Join(into.tryLock(unix.LOCK_EX), into.tryLock(unix.LOCK_UN))
	}
	for i := range blockCount(from.size) {
		if err == nil && from.Has(i) && i < blockCount(into.size) && (hidden == nil || !hidden.Has(i)) {
			err = into.copyBlock(i, from)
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

// Snapshot reads single blocks of a Stack, and tells which of them may differ from an earlier Stack.
type Snapshot struct {
	all, newer Stack
	hasEarlier bool
	// Damage is the last ErrDamaged of ReadBlock.
	Damage error
}

// Snapshot returns the content of s, which must not be empty, and takes over its files. The first
// newer files are those that the earlier Stack lacks; a negative number means that there is no such Stack.
func (s Stack) Snapshot(newer int) *Snapshot {
	return &Snapshot{all: s, newer: s[:max(newer, 0)], hasEarlier: newer >= 0}
}

// Size returns the size of the disk in bytes.
func (s *Snapshot) Size() int64 { return s.all.diskSize() }

// MayDiffer is false only if block i is the same as in the earlier Stack. It reads nothing.
func (s *Snapshot) MayDiffer(i int64) bool { return !s.hasEarlier || s.newer.fileWith(i) != nil }

// HasBlock is false only if block i is all zeros.
func (s *Snapshot) HasBlock(i int64) bool { return s.all.hasBlock(i) }

// ReadBlock fills p, which has Size bytes, with block i.
func (s *Snapshot) ReadBlock(i int64, p []byte) error {
	err := s.all.readBlock(i, p)
	if errors.Is(err, ErrDamaged) {
		s.Damage = err
	}
	return err
}

// Close closes the files.
func (s *Snapshot) Close() error { return s.all.Close() }
