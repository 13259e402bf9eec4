package boottime

import (
	"context"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// Gap is the shortest interruption that a SleepDetector reports as sleep. It is longer than the scheduling
// delays of a busy host, and about as long as other nodes take to consider a silent node dead.
const Gap = 5 * time.Second

const pollInterval = time.Second

// SleepDetector detects that the process did not run for more than Gap, because the host was suspended or
// the process was stopped or starved. Call [SleepDetector.Woke] before acting on possibly stale state: the
// first goroutine to run after a sleep already gets the new answer. It is safe for concurrent use.
//
// Comparing the wall clock with the monotonic one would miss a stopped process. logind is not on every host, and
// notifies too late. A stop between the call of Woke and the action goes unnoticed; only a lease protects against
// that.
type SleepDetector struct {
	now     func() time.Duration
	changed chan struct{}

	mu         sync.Mutex
	last, woke time.Duration
}

// NewSleepDetector returns a detector that reads the clock now; nil means Now.
func NewSleepDetector(now func() time.Duration) *SleepDetector {
	if now == nil {
		now = Now
	}
	return &SleepDetector{now: now, changed: make(chan struct{}, 1), last: now()}
}

// Woke returns the time at which the process last resumed, or 0 if it has never slept.
func (v *SleepDetector) Woke() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := v.now()
	if now-v.last > Gap {
		v.woke = now
		wakeup.Send(v.changed)
	}
	v.last = max(v.last, now)
	return v.woke
}

// Changed receives a value after the result of Woke has changed.
func (v *SleepDetector) Changed() <-chan struct{} { return v.changed }

// Run polls until ctx ends. Without it, a long pause between calls of Woke counts as sleep.
func (v *SleepDetector) Run(ctx context.Context) {
	for range wakeup.Every(ctx, pollInterval) {
		v.Woke()
	}
}
