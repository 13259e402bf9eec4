package statesync

import (
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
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
		wakeup.Send(f.resync)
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

// Synced returns a channel that is closed when the state is at least as recent as since, a time of
// cfg.Boot. Pass 0 after a start, and the time of waking after a sleep. If the state is older, Run
// starts sessions with all peers at once. The channel is closed when:
//
//   - a session that began at or after since has succeeded, or
//   - no peer has answered for 30 seconds after since, or
//   - Run has never had a session and has found no peer for 5 seconds.
//
// If state was lost, only a session closes the channel.
func (r *Replica) Synced(since time.Duration) <-chan struct{} { return r.fresh.waitFor(since) }
