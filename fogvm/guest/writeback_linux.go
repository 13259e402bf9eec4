package guest

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// Copies have only what reaches the disks, and Linux keeps a write in memory for half a minute unless its program
// syncs. So a guest with copies syncs by itself, and tells its host how old an unsynced write can be.
const (
	syncInterval = time.Second
	// slowSyncMemory is how long a slow sync weakens that promise. Each change of it is a statement to all nodes.
	slowSyncMemory = time.Minute
)

// dirtyLimits make a fast writer wait for the disk, so that one sync has little to do.
var dirtyLimits = []run.Sysctl{{Name: "vm.dirty_background_bytes", Value: "8388608"}, {Name: "vm.dirty_bytes", Value: "33554432"}}

// syncOften flushes the disks until ctx ends. A service's own sysctls come later, and win.
func (a *agent) syncOften(ctx context.Context) {
	if err := applySysctls("/proc/sys", dirtyLimits); err != nil {
		a.log.Warn("cannot limit unsynced writes", "err", err)
	}
	go func() {
		var promise unsyncedPromise
		previous, warned := time.Now(), false
		for range wakeup.Every(ctx, syncInterval) {
			began := time.Now()
			err := a.forEachDisk(syncFolder)
			if err != nil && !warned {
				a.log.Warn("cannot sync the disks", "err", err)
			}
			if warned = err != nil; err == nil {
				promise.note(time.Now(), time.Since(previous)) // the previous sync may have missed a write just after its start
				previous = began
			} else {
				promise.note(time.Now(), time.Hour)
			}
			if a.unsyncedSeconds.Swap(int32(promise.seconds)) != int32(promise.seconds) {
				a.publishStatus()
			}
		}
	}()
}

// unsyncedPromise is the lowest of guestwire.UnsyncedSteps that has held for a while.
type unsyncedPromise struct {
	seconds int
	since   time.Time
}

// note records how long a write may have waited for the sync that has just ended.
func (p *unsyncedPromise) note(now time.Time, age time.Duration) {
	steps := guestwire.UnsyncedSteps
	at := slices.IndexFunc(steps, func(seconds int) bool { return age <= time.Duration(seconds)*time.Second })
	if at < 0 {
		at = len(steps) - 1
	}
	if steps[at] >= p.seconds || now.Sub(p.since) >= slowSyncMemory {
		p.seconds, p.since = steps[at], now
	}
}
