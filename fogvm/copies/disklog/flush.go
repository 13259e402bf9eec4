package disklog

import (
	"slices"
	"syscall"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// AsyncLag is how long a standby may lack an answered flush in the mode Async, before flushes wait.
const AsyncLag = 5 * time.Second

// answeredFlushes remembers the flushes of the last AsyncLag, in steps of a tenth of a second.
type answeredFlushes struct {
	overdue rules.Position
	recent  []answeredFlush
}

type answeredFlush struct {
	at       time.Time
	position rules.Position
}

func (a *answeredFlushes) add(p rules.Position) {
	if n := len(a.recent); n > 0 && time.Since(a.recent[n-1].at) < 100*time.Millisecond {
		a.recent[n-1].position = p
	} else {
		a.recent = append(a.recent, answeredFlush{time.Now(), p})
	}
}

func (a *answeredFlushes) lastOverdue() rules.Position {
	for len(a.recent) > 0 && time.Since(a.recent[0].at) > AsyncLag {
		a.overdue, a.recent = a.recent[0].position, a.recent[1:]
	}
	return a.overdue
}

// flushRhythm foresees a flush from the numbers of writes before the last ones. A database repeats one
// number, and a journaling file system alternates between two. The standbys can then sync while the guest
// is still on its way to the flush. A wrong guess costs them one sync.
type flushRhythm struct {
	writes int    // since the last flush
	before [2]int // the same for the last two flushes, the older first
}

// noteWrite reports whether a flush is likely to follow.
func (r *flushRhythm) noteWrite() bool {
	r.writes++
	return r.writes == r.before[0]
}

func (r *flushRhythm) noteFlush() {
	if r.writes > 0 {
		*r = flushRhythm{before: [2]int{r.before[1], r.writes}}
	}
}

// Flush returns when the rule confirms all completed writes. It never fails because of a standby: it
// waits. The holder syncs its disks while the standbys sync their journals.
func (l *Log) Flush() error {
	l.mu.Lock()
	at := l.position
	l.rhythm.noteFlush()
	for _, f := range l.feeds {
		f.mark()
	}
	l.mu.Unlock()
	if err := l.syncUpTo(at); err != nil {
		return err
	}
	return l.await(func() (bool, time.Duration) {
		if !l.rule.Confirms(l.acks, at, l.answered.lastOverdue()) {
			return false, 0
		}
		l.confirmed = later(l.confirmed, at)
		l.answered.add(l.confirmed)
		return true, 0
	})
}

func (l *Log) syncUpTo(at rules.Position) error {
	l.syncing.take()
	defer l.syncing.release()
	l.mu.Lock()
	if l.err != nil || !l.synced.Before(at) {
		defer l.mu.Unlock()
		return l.err
	}
	at, unsynced := l.position, l.unsynced
	l.unsynced = [Disks]bool{}
	l.mu.Unlock()
	for disk, needed := range unsynced {
		if needed {
			if err := l.disks[disk].Sync(); err != nil {
				return l.fail(err)
			}
		}
	}
	// Without the note, a crashed holder only compares more extents. So a full disk may omit it.
	err := l.c.bounds.noteSynced(at)
	if err != nil && !isFull(err) {
		return l.fail(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.synced = at
	if err == nil {
		l.floor.noted = at
	}
	return nil
}

// RefuseWaits makes flushes and writes that wait for a standby fail with ENOSPC, while it is on. QEMU
// can then pause or quit, and repeats the requests when the VM goes on.
func (l *Log) RefuseWaits(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refusing = on
	l.wakeWaiters()
}

func (l *Log) wakeWaiters() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// await waits until ready returns true. It calls ready with mu held: after each change, and after the
// time that ready returns, unless that is 0.
func (l *Log) await(ready func() (bool, time.Duration)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for first := true; l.err == nil; first = false {
		ok, again := ready()
		if ok {
			return nil
		}
		if l.refusing {
			return syscall.ENOSPC
		}
		if first {
			began := new(time.Now())
			l.waiters = append(l.waiters, began)
			defer func() { l.waiters = slices.DeleteFunc(l.waiters, func(t *time.Time) bool { return t == began }) }()
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		var timeout <-chan time.Time
		if again > 0 {
			timeout = time.After(again)
		}
		l.mu.Unlock()
		select {
		case <-changed:
		case <-timeout:
		}
		l.mu.Lock()
	}
	return l.err
}
