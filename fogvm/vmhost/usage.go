package vmhost

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
)

type (
	// VMUsage is what a VM has used on this host since its shim started, as measured by the host.
	VMUsage = meter.Reading
	// Storage is the space that the files of one replica take on this host.
	Storage = disks.Storage
)

const (
	// usageTimeout limits the wait for all shims. A slower shim's last saved reading is used.
	usageTimeout = 2 * time.Second
)

// ReadUsage returns one reading for each run of a VM: for those that go on, and for those that have
// ended since the first call, until ForgetUsage. A run may be missing from one call and return in the
// next. After an error, the result still has the readings that could be read.
func (m *Manager) ReadUsage(ctx context.Context) ([]VMUsage, error) {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()
	m.mu.Lock()
	workers := m.allWorkers()
	m.mu.Unlock()
	live := make([]VMUsage, len(workers))
	var asking errgroup.Group
	asking.SetLimit(scanAtOnce)
	for i, w := range workers {
		asking.Go(func() error { live[i] = w.readUsage(ctx); return nil })
	}
	waitErr := asking.Wait()
	saved, err := meter.Load(filepath.Join(m.cfg.Dir, rundir.UsageDir))
	byRun := map[string]VMUsage{}
	for _, r := range saved {
		byRun[r.Run] = r
	}
	for i, r := range live {
		known, isSaved := byRun[r.Run]
		switch {
		case isSaved && !known.Ended && known.VM == workers[i].id:
			// A guest may have taken the shim over, so only the keeper's file says whose run this is.
			known.Counters, known.Running, known.Ready = r.Counters, r.Running, r.Ready
			known.MemoryByteSeconds, known.ResidentBytes = r.MemoryByteSeconds, r.ResidentBytes
			byRun[r.Run] = known
		case r.Run != "" && !isSaved && m.cfg.Driver == DriverFake:
			byRun[r.Run] = r
		}
	}
	return slices.SortedFunc(maps.Values(byRun), func(a, b VMUsage) int {
		return cmp.Or(cmp.Compare(a.VM, b.VM), cmp.Compare(a.Run, b.Run))
	}), errors.Join(waitErr, err)
}

// ForgetUsage deletes the reading of a run that has ended.
func (m *Manager) ForgetUsage(run string) error {
	return meter.Forget(filepath.Join(m.cfg.Dir, rundir.UsageDir), run)
}

// MeasureStorage returns the space that each replica takes, also if it does not run here. It reads the
// file system. After an error, the result still has what could be read.
func (m *Manager) MeasureStorage() ([]Storage, error) { return disks.MeasureStorage(m.cfg.Dir) }

// readUsage returns the zero reading if no VM runs, or if its shim does not answer.
func (w *worker) readUsage(ctx context.Context) (r VMUsage) {
	inst := w.currentVM()
	if inst == nil {
		return r
	}
	c, err := inst.open(ctx, shimwire.Request{Op: shimwire.OpUsage})
	if err != nil {
		return r
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if shimwire.NewConn(c).ReadLine(&r) != nil {
		return VMUsage{}
	}
	return r
}
