package logged

import (
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// The paused VM of a live move keeps its connections to Disks that have no open Log. It must not run
// until Attach has succeeded. Meanwhile a flush succeeds, because Detach has synced all writes. Disks that
// have never had a Log read as zeros, because QEMU reads a sector when it starts. All else fails.

// Sizes are those of Root and Volumes, in bytes.
type Sizes [disklog.Disks]int64

// errDetached is the error of a VM that uses its disks too early.
var errDetached = errors.New("the VM has no disks during its move")

// Detached returns the disks of a VM that has yet to get their content.
func Detached(source Source, sizes Sizes) *Disks {
	return &Disks{source: source, sizes: sizes, refusals: map[string]bool{}, feeds: map[copyrules.Member]*feed{}}
}

// Log returns the open Log, or nil while the disks are detached.
func (d *Disks) Log() *disklog.Log { return d.log.Load() }

// IsDetached reports whether the VM must not use its disks.
func (d *Disks) IsDetached() bool { return !d.first.isOpen() && d.Log() == nil }

// Sizes returns the sizes that the VM sees.
func (d *Disks) Sizes() Sizes {
	if log := d.Log(); log != nil {
		return Sizes{log.Size(Root), log.Size(Volumes)}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.sizes
}

// Detach closes the Log of a paused VM cleanly, and returns the position of its last write. The disks
// are detached even after an error.
func (d *Disks) Detach() (copyrules.Position, error) {
	sizes, log := d.Sizes(), d.Log()
	if log == nil {
		return copyrules.Position{}, errDetached
	}
	d.mu.Lock()
	d.sizes = sizes
	d.log.Store(nil)
	d.mu.Unlock()
	status, err := log.Status(context.Background())
	err = errors.Join(err, log.Close())
	left, statErr := d.source.ask(opVersions, "")
	d.mu.Lock()
	defer d.mu.Unlock()
	d.left = &left.Versions
	return status.Position, errors.Join(err, statErr)
}

// Attach opens the Log of detached disks. It fails if their sizes differ from those that the VM knows,
// or if their files have changed since Detach.
func (d *Disks) Attach(rule copyrules.Rule) error {
	d.mu.Lock()
	left, sizes := d.left, d.sizes
	d.mu.Unlock()
	if left != nil {
		now, err := d.source.ask(opVersions, "")
		if err != nil {
			return err
		}
		for i, was := range left {
			if sizes[i] > 0 && (was == fileVersion{} || was != now.Versions[i]) {
				return errors.New("the disks have changed since the VM was paused")
			}
		}
	}
	log, err := openLog(d.source, rule)
	if err != nil {
		return err
	}
	for i, size := range sizes {
		if size != log.Size(i) {
			return errors.Join(fmt.Errorf("a disk has %d bytes, and the VM expects %d", log.Size(i), size), log.Close())
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	log.RefuseWaits(len(d.refusals) > 0)
	d.log.Store(log)
	return nil
}

// Grow enlarges Root or Volumes, unless it has that size already.
func (d *Disks) Grow(number int, size int64) error {
	return disk{d, number}.withLog(func(log *disklog.Log) error {
		if log.Size(number) >= size {
			return nil
		}
		return log.Grow(number, size)
	})
}

// disk is one of the Disks, with whichever Log they have at each request.
type disk struct {
	*Disks
	number int
}

func (d disk) withLog(use func(*disklog.Log) error) error {
	if log := d.Log(); log != nil {
		return use(log)
	}
	return errDetached
}

func (d disk) Size() int64 { return d.Sizes()[d.number] }

func (d disk) ReadAt(p []byte, off int64) error {
	if log := d.Log(); log != nil {
		return log.ReadAt(d.number, p, off)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.left != nil {
		return errDetached
	}
	clear(p)
	return nil
}

func (d disk) ReadCached(p []byte, off int64) bool {
	log := d.Log()
	return log != nil && log.ReadCached(d.number, p, off)
}

func (d disk) WriteAt(p []byte, off int64) error {
	return d.withLog(func(log *disklog.Log) error { return log.WriteAt(d.number, p, off) })
}

func (d disk) WriteWouldWait() bool {
	log := d.Log()
	return log != nil && log.WriteWouldWait()
}

func (d disk) Zero(off, n int64) error {
	return d.withLog(func(log *disklog.Log) error { return log.Zero(d.number, off, n) })
}

func (d disk) Flush() error {
	if log := d.Log(); log != nil {
		return log.Flush()
	}
	return nil
}

func (d disk) Extent(off, n int64) (int64, bool, error) {
	if log := d.Log(); log != nil {
		return log.Extent(d.number, off, n)
	}
	return 0, false, errDetached
}
