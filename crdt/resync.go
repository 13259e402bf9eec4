package crdt

import (
	"slices"
	"sync"
	"time"
)

// freshness tracks how recent the replica's state is, and the callers that wait for a newer state.
type freshness struct {
	resync chan struct{} // a caller waits for a newer state; capacity 1

	mu     sync.Mutex
	synced bool
	upTo   time.Duration // if synced: the state includes what peers had at this time since boot
	waits  []syncWait
}

type syncWait struct {
	since time.Duration
	done  chan struct{}
}

// waitFor returns a channel that is closed once the state includes what peers had at since.
func (f *freshness) waitFor(since time.Duration) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if i := slices.IndexFunc(f.waits, func(w syncWait) bool { return w.since == since }); i >= 0 {
		return f.waits[i].done
	}
	w := syncWait{since, make(chan struct{})}
	if f.synced && f.upTo >= since {
		close(w.done)
		return w.done
	}
	f.waits = append(f.waits, w)
	if f.synced {
		select {
		case f.resync <- struct{}{}:
		default:
		}
	}
	return w.done
}

// advanceTo records that the state includes what peers had at began.
func (f *freshness) advanceTo(began time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.synced, f.upTo = true, max(f.upTo, began)
	f.waits = slices.DeleteFunc(f.waits, func(w syncWait) bool {
		if w.since > f.upTo {
			return false
		}
		close(w.done)
		return true
	})
}

// earliestWait returns the earliest time that a caller waits for.
func (f *freshness) earliestWait() (since time.Duration, waits bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, w := range f.waits {
		if i == 0 || w.since < since {
			since = w.since
		}
	}
	return since, len(f.waits) > 0
}
