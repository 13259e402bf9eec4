// Package logged gives a running VM its disks through a disklog.Log, and lets another process control
// that Log.
//
// Guarantees: the VM's flushes obey the rule that the Log was last given, and a standby never causes
// an error other than ENOSPC while waits are refused. The package does not decide who may run the VM.
package logged

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/nbd"
	"github.com/formthefog/formation/internal/wakeup"
)

// The numbers of a VM's disks in the Log.
const (
	Root    = 0
	Volumes = 1
)

// Disks are the disks of one VM. They are safe for concurrent use.
type Disks struct {
	log    atomic.Pointer[disklog.Log] // nil: detached; changes under mu
	source Source
	first  *plainDisk // nil unless the Disks come from Unlogged

	labelling sync.Mutex

	mu       sync.Mutex
	refusals map[string]bool             // see RefuseWaits
	urgent   int                         // see Unblock
	feeds    map[copyrules.Member]*feed  // the last to each member
	sizes    Sizes                       // while detached
	left     *[disklog.Disks]fileVersion // the files at the last Detach; nil: there was none
}

// Open makes the copy of a VM the holder's.
func Open(source Source, rule copyrules.Rule) (*Disks, error) {
	log, err := openLog(source, rule)
	if err != nil {
		return nil, err
	}
	return Attached(source, log), nil
}

// Attached returns the Disks of an open Log.
func Attached(source Source, log *disklog.Log) *Disks {
	d := Detached(source, Sizes{})
	d.log.Store(log)
	return d
}

func openLog(source Source, rule copyrules.Rule) (*disklog.Log, error) {
	found, err := source.ask(opFiles, "")
	if err != nil {
		return nil, fmt.Errorf("find the copied disks: %w", err)
	}
	found.Files.FS = sourceFS{source}
	c, err := disklog.Open(found.Files)
	if err != nil {
		return nil, fmt.Errorf("open the copied disks: %w", err)
	}
	log, err := c.Lead(rule)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("begin the log of the copied disks: %w", err), c.Close())
	}
	return log, nil
}

// Close ends the Log cleanly.
func (d *Disks) Close() error {
	d.RefuseWaits("close", true)
	if log := d.Log(); log != nil {
		return log.Close()
	}
	return d.first.close()
}

// Repairs changes whenever the disks may have changed without a write of the VM.
type Repairs struct {
	log   *disklog.Log
	bytes uint64
}

// Repairs returns the present value. It is zero for a nil Disks.
func (d *Disks) Repairs() (r Repairs) {
	if d != nil {
		if r.log = d.Log(); r.log != nil {
			r.bytes = r.log.Repaired()
		}
	}
	return r
}

// Relabel sends what the VM's notes say now to the standbys.
func (d *Disks) Relabel() error {
	d.labelling.Lock() // an older label must not overtake a newer one
	defer d.labelling.Unlock()
	log := d.Log()
	if log == nil {
		return disklog.ErrClosed
	}
	now, err := d.source.ask(opLabel, "")
	if err != nil {
		return err
	}
	return log.SetLabel(now.Label)
}

// RefuseWaits sets or clears one reason to answer with ENOSPC instead of waiting for a standby. QEMU
// then pauses the VM, and repeats the request later. It cannot pause, quit or change a disk while a
// request waits. A nil Disks does nothing.
func (d *Disks) RefuseWaits(reason string, on bool) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.refusals, reason)
	if on {
		d.refusals[reason] = true
	}
	if log := d.Log(); log != nil {
		log.RefuseWaits(len(d.refusals) > 0)
	}
}

// Refuses reports whether there is a reason to refuse waits. It is false for a nil Disks.
func (d *Disks) Refuses() bool {
	if d == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.refusals) > 0
}

// StallTime is how long a flush waits before the VM counts as stalled.
const StallTime = 3 * time.Second

// WatchStalls reports when the VM becomes stalled and when that ends, until ctx ends.
func (d *Disks) WatchStalls(ctx context.Context, report func(stalled bool)) {
	reported := false
	for range wakeup.Every(ctx, time.Second) {
		stalled := false
		if log := d.Log(); log != nil {
			status, err := log.Status(ctx)
			stalled = err == nil && status.Waiting >= StallTime
		}
		d.mu.Lock()
		urgent := d.urgent > 0
		d.mu.Unlock()
		d.RefuseWaits("urgent", stalled && urgent)
		if stalled != reported {
			reported = stalled
			report(stalled)
		}
	}
}

// Unblock makes WatchStalls refuse the waits of a stalled VM until end is called, so that commands to
// QEMU get through. A nil Disks does nothing.
func (d *Disks) Unblock() (end func()) {
	if d == nil {
		return func() {}
	}
	add := func(n int) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.urgent += n
	}
	add(1)
	return func() { add(-1) }
}

// ServeNBD serves Root or Volumes, at its present size, until the client leaves. It closes conn.
func (d *Disks) ServeNBD(conn io.ReadWriteCloser, number int) error {
	return nbd.Serve(conn, d.Disk(number))
}

// Disk returns Root or Volumes.
func (d *Disks) Disk(number int) nbd.Disk {
	if d.first != nil && number == Root {
		return switchingDisk{d.first, disk{d, number}}
	}
	return disk{d, number}
}
