package guest

import (
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/guest/dirsync"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// Copies have only what reaches the disks, and Linux keeps a write in memory for half a minute unless its program
// syncs. So a guest with copies syncs by itself, and tells its host how old an unsynced write can be.
const (
	syncInterval = time.Second
	// longestHeadStart is how long an app may start undisturbed. It has no visitors yet, and nothing is promised.
	longestHeadStart = 10 * time.Second
	// slowSyncMemory is how long a slow sync weakens that promise. Each change of it is a statement to all nodes.
	slowSyncMemory = time.Minute
)

// dirtyLimits make a fast writer wait for the disk, so that one sync has little to do.
var dirtyLimits = []run.Sysctl{{Name: "vm.dirty_background_bytes", Value: "8388608"}, {Name: "vm.dirty_bytes", Value: "33554432"}}

// syncOften flushes the disks until ctx ends. A service's own sysctls come later, and win.
func (a *agent) syncOften(ctx context.Context, isGroup bool) {
	if err := applySysctls("/proc/sys", dirtyLimits); err != nil {
		a.log.Warn("cannot limit unsynced writes", "err", err)
	}
	if isGroup { // one service may have visitors while another one starts
		wakeup.Send(a.ready)
	}
	warned := false
	go keepSyncing(ctx, a.ready, func() bool {
		err := a.forEachDisk(syncFolder)
		if err != nil && !warned {
			a.log.Warn("cannot sync the disks", "err", err)
		}
		warned = err != nil
		return err == nil
	}, func(seconds int) {
		if a.unsyncedSeconds.Swap(int32(seconds)) != int32(seconds) {
			a.publishStatus()
		}
	})
}

// keepSyncing calls sync when the app is ready and then once per syncInterval, and reports what it can promise. A slow
// sync weakens the promise while it runs, because the host may die before it ends.
func keepSyncing(ctx context.Context, ready <-chan struct{}, sync func() (succeeded bool), report func(seconds int)) {
	wakeup.WaitAtMost(longestHeadStart, ready)
	var covered time.Time // every earlier write is on the disks
	began := time.Now()
	if sync() {
		covered = began
	}
	var promise unsyncedPromise
	for range wakeup.Every(ctx, syncInterval) {
		began, result := time.Now(), make(chan bool, 1)
		go func() { result <- sync() }()
		succeeded := false
		for isRunning := true; isRunning; report(promise.seconds) {
			select {
			case succeeded = <-result:
				isRunning = false
			case <-time.After(syncInterval / 4):
			}
			promise.note(time.Now(), time.Since(covered))
		}
		if succeeded {
			covered = began
		}
	}
}

// unsyncedPromise is the lowest of guestwire.UnsyncedSteps that has held for a while.
type unsyncedPromise struct {
	seconds int
	since   time.Time
}

// note records how long a write may have waited for a sync.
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

// scratchFolders matches the folders of the root disk whose files nobody expects to last, also those of a service.
var scratchFolders = regexp.MustCompile(`^(/services/[^/]+)?/upper/(tmp|var/tmp|var/cache)(/|$)`)

// protectCommits makes SQLite's commits durable on all disks, which must be mounted.
func (a *agent) protectCommits() {
	warn := func(err error) {
		if err != nil {
			a.log.Warn("a power cut may undo SQLite's last commit", "err", err)
		}
	}
	warn(a.forEachDisk(func(dir string) error {
		watcher, err := dirsync.New(dirsync.Config{Disk: dir, IsScratch: scratchFolders.MatchString, Log: a.log})
		if err == nil { // no worker, because programs that are stopping still commit
			go func() { warn(watcher.Run(context.Background())) }()
		}
		return err
	}))
}
