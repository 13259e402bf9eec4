package logged

import (
	"errors"
	"os"
	"sync"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/nbd"
)

// A VM that starts beside another cannot have the replica's Log yet. It writes to its root disk directly, and keeps its
// connection when that disk becomes the replica's. The Log takes it for a disk that was replaced at rest.

// Unlogged returns the disks of a VM without volumes, and takes ownership of root.
func Unlogged(source Source, root *os.File) (*Disks, error) {
	info, err := root.Stat()
	if err != nil {
		return nil, errors.Join(err, root.Close())
	}
	d := Detached(source, Sizes{Root: info.Size()})
	d.first = &plainDisk{file: disklog.FileOf(root), size: info.Size()}
	return d, nil
}

// BeginLog sends all further requests through a Log. After an error, the disks stay as they were.
func (d *Disks) BeginLog(rule copyrules.Rule) error {
	if !d.first.isOpen() {
		return errors.New("the VM's disks have had a log already")
	}
	d.first.mu.Lock()
	defer d.first.mu.Unlock()
	if err := d.first.file.Sync(); err != nil {
		return err
	}
	if err := d.Attach(rule); err != nil {
		return err
	}
	return d.first.closeLocked()
}

// plainDisk is a file as an nbd.Disk. Its caller holds mu.
type plainDisk struct {
	mu   sync.RWMutex
	file disklog.File // nil: closed
	size int64
}

// isOpen is false for a nil plainDisk.
func (p *plainDisk) isOpen() bool {
	if p == nil {
		return false
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.file != nil
}

func (p *plainDisk) close() error {
	if !p.isOpen() {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closeLocked()
}

func (p *plainDisk) closeLocked() error {
	file := p.file
	p.file = nil
	return file.Close()
}

func (p *plainDisk) Size() int64                   { return p.size }
func (p *plainDisk) ReadCached([]byte, int64) bool { return false }
func (p *plainDisk) WriteWouldWait() bool          { return false }
func (p *plainDisk) Zero(off, n int64) error       { return p.file.Punch(off, n) }
func (p *plainDisk) Flush() error                  { return p.file.Sync() }

func (p *plainDisk) ReadAt(b []byte, off int64) error {
	_, err := p.file.ReadAt(b, off)
	return err
}

func (p *plainDisk) WriteAt(b []byte, off int64) error {
	_, err := p.file.WriteAt(b, off)
	return err
}

// Extent reports no holes, which is always allowed.
func (p *plainDisk) Extent(_, n int64) (int64, bool, error) { return n, false, nil }

// switchingDisk is first until that is closed, and then later.
type switchingDisk struct {
	first *plainDisk
	later nbd.Disk
}

// choose returns the disk for one request, which ends with done.
func (s switchingDisk) choose() (_ nbd.Disk, done func()) {
	s.first.mu.RLock()
	if s.first.file != nil {
		return s.first, s.first.mu.RUnlock
	}
	s.first.mu.RUnlock()
	return s.later, func() {}
}

func (s switchingDisk) Size() int64 { return s.later.Size() }

func (s switchingDisk) ReadAt(p []byte, off int64) error {
	d, done := s.choose()
	defer done()
	return d.ReadAt(p, off)
}

func (s switchingDisk) ReadCached(p []byte, off int64) bool {
	d, done := s.choose()
	defer done()
	return d.ReadCached(p, off)
}

func (s switchingDisk) WriteAt(p []byte, off int64) error {
	d, done := s.choose()
	defer done()
	return d.WriteAt(p, off)
}

func (s switchingDisk) WriteWouldWait() bool {
	d, done := s.choose()
	defer done()
	return d.WriteWouldWait()
}

func (s switchingDisk) Zero(off, n int64) error {
	d, done := s.choose()
	defer done()
	return d.Zero(off, n)
}

func (s switchingDisk) Flush() error {
	d, done := s.choose()
	defer done()
	return d.Flush()
}

func (s switchingDisk) Extent(off, n int64) (int64, bool, error) {
	d, done := s.choose()
	defer done()
	return d.Extent(off, n)
}
