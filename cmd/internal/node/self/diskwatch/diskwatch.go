// Package diskwatch finds out whether a node's disk still takes writes, so that other nodes can take its replicas over.
//
// Guarantees: Verdict never waits for the disk. A disk that is merely busy does not count as hung, because the probe
// overwrites one block and so waits for no other file's data. An unused disk is not probed, and may spin down.
//
// Not guaranteed: that a damaged block is found before somebody uses it; see NoteFailure.
package diskwatch

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	probeEvery = 2 * time.Second
	// hungAfter is how many seconds a probe may take. With the detection of a death and the takeover delay, a hung
	// disk is left within 30 s.
	hungAfter = 8
	// failureLasts is how long a disk counts as failing after its last error. Other nodes need less to take over.
	failureLasts = time.Minute
)

// Verdict is the state of a disk. The zero value means that it works.
type Verdict struct {
	Trouble nodelabel.DiskTrouble
	// IsBroken means that no VM can rely on the disk. On a full one, a VM runs until it needs another block.
	IsBroken bool
}

// Config configures a Watch. All fields are required.
type Config struct {
	// Probe writes to the disk; see NewProbe.
	Probe func() error
	// IsInUse reports whether the node has VMs, copies or votes. IsWritable reports whether its own files get their
	// writes. Both may hang with the disk.
	IsInUse, IsWritable func() bool
	OnChange            func(Verdict) // must not block
	Logger              *slog.Logger
}

// Watch probes a disk. It is safe for concurrent use.
type Watch struct {
	cfg     Config
	verdict atomic.Pointer[Verdict]

	mu                 sync.Mutex
	failedAt, brokenAt time.Time // of the last NoteFailure, and of the last probe that failed
}

// New probes nothing yet.
func New(cfg Config) *Watch {
	w := &Watch{cfg: cfg}
	w.verdict.Store(&Verdict{})
	return w
}

// Verdict returns the result of the last probe.
func (w *Watch) Verdict() Verdict { return *w.verdict.Load() }

// NoteFailure tells that the disk has failed to read or store a block of some file.
func (w *Watch) NoteFailure() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failedAt = time.Now()
}

// Run probes until ctx ends. It does not wait for a probe that hangs.
func (w *Watch) Run(ctx context.Context) {
	for ok := true; ok; ok = wakeup.Sleep(ctx, probeEvery) {
		result := make(chan Verdict, 1)
		go func() { result <- w.judge() }()
		w.await(ctx, result)
	}
}

// await counts single seconds, so that a pause of the whole host does not look like a hung disk.
func (w *Watch) await(ctx context.Context, result <-chan Verdict) {
	for seconds := 1; ; seconds++ {
		select {
		case <-ctx.Done():
			return
		case v := <-result:
			w.publish(v)
			return
		case <-time.After(time.Second):
			if seconds == hungAfter {
				w.publish(Verdict{nodelabel.DiskHung, true})
			}
		}
	}
}

func (w *Watch) judge() Verdict {
	var err error
	isWritable := w.cfg.IsWritable()
	if !isWritable || w.Verdict() != (Verdict{}) || w.cfg.IsInUse() {
		err = w.cfg.Probe()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EUCLEAN) {
		w.brokenAt = time.Now()
	}
	switch {
	case errors.Is(err, syscall.EROFS):
		return Verdict{nodelabel.DiskReadOnly, true}
	case time.Since(w.brokenAt) < failureLasts:
		return Verdict{nodelabel.DiskFailing, true}
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return Verdict{Trouble: nodelabel.DiskFull}
	case time.Since(w.failedAt) < failureLasts:
		return Verdict{Trouble: nodelabel.DiskFailing}
	case !isWritable:
		return Verdict{Trouble: nodelabel.DiskUnwritable}
	case err != nil: // such as too many open files, which tells nothing about the disk
		w.cfg.Logger.Warn("cannot probe the disk", "err", err)
	}
	return Verdict{}
}

func (w *Watch) publish(v Verdict) {
	if *w.verdict.Swap(&v) == v {
		return
	}
	w.cfg.OnChange(v) // first, because the log may be on that disk
	if v.Trouble == "" {
		w.cfg.Logger.Info("the disk works again")
	} else {
		w.cfg.Logger.Error("this node cannot write to its disk; other nodes take its replicas over where they can", "disk", v.Trouble)
	}
}
