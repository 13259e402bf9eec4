package disklog

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"
	"syscall"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// maxWrite is the most bytes that share one position.
const maxWrite = 1 << 20

// Size returns the size of a disk, or 0 if it is absent.
func (l *Log) Size(disk int) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if disk < 0 || disk >= Disks {
		return 0
	}
	return l.shape.Sizes[disk]
}

func (l *Log) checkRange(disk int, off, n int64) error {
	if size := l.Size(disk); size == 0 || off < 0 || n < 0 || off > size || n > size-off {
		return fmt.Errorf("%d bytes at offset %d are outside disk %d: %w", n, off, disk, syscall.EINVAL)
	}
	return l.failure()
}

// ReadAt reads from a disk.
func (l *Log) ReadAt(disk int, p []byte, off int64) error {
	if err := l.checkRange(disk, off, int64(len(p))); err != nil {
		return err
	}
	_, err := l.disks[disk].ReadAt(p, off)
	if errors.Is(err, syscall.EIO) {
		l.failedReads.Add(1)
	}
	return err
}

// ReadCached is ReadAt for a range that is wholly in the host's cache. It reports whether it has read.
func (l *Log) ReadCached(disk int, p []byte, off int64) bool {
	if l.checkRange(disk, off, int64(len(p))) != nil {
		return false
	}
	f, isReal := l.disks[disk].(osFile)
	return isReal && f.readCached(p, off)
}

// Extent returns the length of the hole or the data at off, up to n bytes.
func (l *Log) Extent(disk int, off, n int64) (length int64, hole bool, err error) {
	if err := l.checkRange(disk, off, n); err != nil {
		return 0, false, err
	}
	next, err := l.disks[disk].SeekData(off)
	if err != nil || next > off {
		return min(next-off, n), true, err
	}
	if next, err = l.disks[disk].SeekHole(off); next <= off { // punched meanwhile; "data" is always true
		next = off + pageSize
	}
	return min(next-off, n), false, err
}

// WriteAt writes to a disk, and does not keep p. After ENOSPC the write may be repeated. WriteAt waits
// while standbys are far behind.
func (l *Log) WriteAt(disk int, p []byte, off int64) error {
	if err := l.checkRange(disk, off, int64(len(p))); err != nil {
		return err
	}
	for len(p) > 0 {
		part := p[:min(int64(len(p)), maxWrite, extentSize-off%extentSize)]
		err := l.change(disk, off, int64(len(part)), func() error {
			_, err := l.disks[disk].WriteAt(part, off)
			return err
		}, func() []byte {
			return appendContent(make([]byte, 0, len(part)+headerSize*(1+len(part)/maxPayload)), disk, part, off, false)
		})
		if err != nil {
			return err
		}
		p, off = p[len(part):], off+int64(len(part))
	}
	return nil
}

// Zero makes a range read as zeros, and frees its space. Its holes cost nothing.
func (l *Log) Zero(disk int, off, n int64) error {
	if err := l.checkRange(disk, off, n); err != nil {
		return err
	}
	// A hole may come from a concurrent call that has no position yet. The next flush must cover that call.
	defer func() {
		l.writing.take()
		l.writing.release()
	}()
	for end := off + n; off < end; off += n {
		var err error
		if off, err = l.disks[disk].SeekData(off); err != nil || off >= end {
			return err
		}
		n = min(end-off, extentSize-off%extentSize)
		err = l.change(disk, off, n, func() error { return l.disks[disk].Punch(off, n) }, func() []byte {
			return frame{kind: kindZero, disk: disk, a: uint64(off), b: uint64(n)}.appendTo(nil)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// change gives a change within one extent its position, carries it out, and queues it for the feeds.
func (l *Log) change(disk int, off, n int64, carryOut func() error, encode func() []byte) error {
	l.admitting.take()
	defer l.admitting.release()
	if err := l.await(l.hasRoom); err != nil {
		return err
	}
	l.writing.take()
	defer l.writing.release()
	if err := l.failure(); err != nil {
		return err
	}
	x, at := extentAt(disk, off), l.nextPosition()
	if err := l.reserve(x, at); err != nil {
		return err
	}
	err := carryOut()
	l.comparison.noteWrite(x, off, n)
	e := &entry{disk: disk, off: off, n: n}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.position, l.unsynced[disk] = at, true
	l.c.bounds.raise(x, at)
	if err == nil && len(l.feeds) > 0 {
		e.encoded = encode()
	}
	l.queuedSoFar += int64(len(e.encoded)) + entryCost
	flushIsNear := l.rhythm.noteWrite()
	for _, f := range l.feeds {
		f.enqueue(e)
		if err != nil { // any part of the range may have changed, so the feed must read it
			f.spill()
		} else if flushIsNear || f.unmarked >= markEvery {
			f.mark()
		}
	}
	return err
}

func (l *Log) nextPosition() rules.Position {
	return rules.Position{Epoch: l.position.Epoch, Seq: l.position.Seq + 1}
}

// The stored bound of an extent is raised this many writes ahead, so that a busy extent rarely waits.
const (
	minLookAhead = 4096
	maxLookAhead = 1 << 20
	maxGroup     = 64 // extents for one sync
)

// lookAhead tracks the bounds that are stored ahead of the writes.
type lookAhead struct {
	reserved map[extent]rules.Position
	// recent counts reservations, and halves every minLookAhead writes. Writes that are scattered
	// over a large disk so look further ahead, and the extents stay reserved until their next write.
	recent uint64
}

// reserve makes sure that the stored bound of x covers a write, before the write can reach the disk.
func (l *Log) reserve(x extent, at rules.Position) error {
	a := &l.ahead
	if at.Seq%minLookAhead == 0 {
		a.recent /= 2
	}
	if !a.reserved[x].Before(at) {
		return nil
	}
	at.Seq += min(max(minLookAhead, 64*a.recent), maxLookAhead)
	group := l.groupOf(x, at)
	for _, y := range group {
		l.c.bounds.unsaved[y] = true // so the next checkpoint lowers it again
		if err := l.c.bounds.write(y, at); err != nil {
			return err
		}
	}
	if err := l.c.bounds.file.Sync(); err != nil {
		return l.fail(err)
	}
	if a.reserved == nil {
		a.reserved = map[extent]rules.Position{}
	}
	for _, y := range group {
		a.reserved[y] = at
	}
	a.recent += uint64(len(group))
	return nil
}

// groupOf returns the extents to reserve up to a position together with x. While syncs are frequent, one of them
// covers the neighbours too. A holder that crashes soon afterwards has to compare those.
func (l *Log) groupOf(x extent, at rules.Position) (group []extent) {
	size := int64(extentSize) << bits.Len64(min(l.ahead.recent/16, maxGroup-1))
	first := x.offset() / size * size
	for off := first; off < min(first+size, l.shape.Sizes[x.disk()]); off += extentSize {
		if y := extentAt(x.disk(), off); l.ahead.reserved[y].Before(at) {
			group = append(group, y)
		}
	}
	return group
}

// Grow makes a disk larger, on all copies.
func (l *Log) Grow(disk int, size int64) error {
	l.writing.take()
	defer l.writing.release()
	old := l.Size(disk)
	if old == 0 || size < old || size > maxDiskSize {
		return fmt.Errorf("disk %d cannot grow from %d to %d bytes: %w", disk, old, size, syscall.EINVAL)
	}
	if err := l.failure(); err != nil || size == old {
		return err
	}
	if err := l.disks[disk].Truncate(size); err != nil {
		return err
	}
	s := l.shape
	s.Sizes[disk] = size
	return l.reshape(s)
}

// SetLabel replaces the label, on all copies.
func (l *Log) SetLabel(label []byte) error {
	if err := checkLabel(label); err != nil {
		return err
	}
	l.writing.take()
	defer l.writing.release()
	if err := l.failure(); err != nil || bytes.Equal(label, l.shape.Label) {
		return err
	}
	s := l.shape
	s.Label = bytes.Clone(label)
	return l.reshape(s)
}

func (l *Log) reshape(s shape) error {
	e := &entry{shape: &s, encoded: jsonFrame(kindShape, s).appendTo(nil)}
	return l.store(l.nextPosition(), s, func() {
		for _, f := range l.feeds {
			f.enqueue(e)
			f.mark()
		}
	})
}
