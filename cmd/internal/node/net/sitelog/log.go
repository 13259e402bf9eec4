// Package sitelog keeps the requests that an ingress has served, by instance, for their owners.
//
// Guarantees:
//   - [Log.Add] never waits for the disk. The next entry of an instance counts those that found no room.
//   - Memory, each owner's files and all files together are limited. An owner or instance that has the
//     most loses its oldest entries first, so a flood on one site does not empty the logs of others.
//   - No entry is kept for longer than [Retention], while the node runs.
//
// Not guaranteed: that the last entries survive a crash.
package sitelog

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/internal/wakeup"
)

// Retention is the longest time for which an entry is kept.
const Retention = 7 * 24 * time.Hour

const (
	flushInterval = time.Second
	// These limit the entries that wait for the disk. Each has at most 1.5 KiB.
	maxQueued        = 16384
	maxQueuedOfOwner = 4096
)

// Config configures a [Log]. Zero limits mean their defaults.
type Config struct {
	Dir                    string
	MaxBytes, MaxOwnerSize int64 // of all files, and of one owner's
	Logger                 *slog.Logger
}

// Log is safe for concurrent use. Use Open and Run.
type Log struct {
	log  *slog.Logger
	wake chan struct{}

	mu      sync.Mutex
	queue   map[accesslog.Site][]accesslog.Entry
	queued  int
	ofOwner map[string]int // queued entries
	dropped map[accesslog.Site]int
	last    time.Time // of the latest entry

	diskMu  sync.Mutex // taken before mu
	files   *files
	failing bool
}

// Open reads the list of a folder's files, and removes those that have expired.
func Open(c Config) (*Log, error) {
	f := &files{dir: c.Dir, maxBytes: cmp.Or(c.MaxBytes, 256<<20), maxOwnerSize: cmp.Or(c.MaxOwnerSize, 64<<20), sites: map[accesslog.Site][]*segment{}}
	last, err := f.load()
	if err != nil {
		return nil, err
	}
	l := &Log{log: cmp.Or(c.Logger, slog.New(slog.DiscardHandler)), wake: make(chan struct{}, 1), files: f, last: last,
		queue: map[accesslog.Site][]accesslog.Entry{}, ofOwner: map[string]int{}, dropped: map[accesslog.Site]int{}}
	return l, f.trim(time.Now())
}

// Add records a request that has just ended, and sets its Time.
func (l *Log) Add(s accesslog.Site, e accesslog.Entry) {
	e = e.Cleaned()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queued >= maxQueued || l.ofOwner[s.Owner] >= maxQueuedOfOwner {
		l.dropped[s]++
		return
	}
	// Readers continue after a time, so times rise even if the clock steps back a little.
	if now := time.Now().UTC(); now.After(l.last) || l.last.Sub(now) > time.Minute {
		l.last = now
	} else {
		l.last = l.last.Add(time.Nanosecond)
	}
	e.Time, e.Dropped = l.last, l.dropped[s]
	delete(l.dropped, s)
	l.queue[s] = append(l.queue[s], e)
	l.ofOwner[s.Owner]++
	if l.queued++; l.queued == maxQueuedOfOwner/4 {
		wakeup.Send(l.wake)
	}
}

// Run writes entries and removes old ones until ctx ends. A disk that fails only loses entries.
func (l *Log) Run(ctx context.Context) {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		wakeup.WaitEither(ctx, tick.C, l.wake)
		l.Flush()
	}
}

// Flush writes the entries that wait, and applies the limits.
func (l *Log) Flush() {
	l.diskMu.Lock()
	defer l.diskMu.Unlock()
	l.mu.Lock()
	queue := l.queue
	l.queue, l.ofOwner, l.queued = map[accesslog.Site][]accesslog.Entry{}, map[string]int{}, 0
	l.mu.Unlock()
	var failure error
	for s, entries := range queue {
		written, err := l.files.write(s, entries)
		if err != nil {
			failure = err
			l.countDropped(s, entries[written:])
		}
	}
	if failure = cmp.Or(failure, l.files.trim(time.Now())); failure != nil && !l.failing {
		l.log.Warn("cannot write the access log of sites; requests are served, but not recorded", "err", failure)
	}
	l.failing = failure != nil || l.failing && len(queue) == 0
}

func (l *Log) countDropped(s accesslog.Site, entries []accesslog.Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range entries {
		l.dropped[s] += 1 + e.Dropped
	}
}
