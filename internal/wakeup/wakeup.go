// Package wakeup wakes loops: when they have work, or when their time has come.
package wakeup

import (
	"context"
	"iter"
	"time"
)

// Send wakes the goroutine that receives from c, and never blocks. Give c a capacity of one: a
// wake-up is then kept until the receiver is ready, and further wake-ups merge with it.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Every yields the time once per interval until ctx ends. The first value comes after one interval.
func Every(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if !yield(time.Now()) {
					return
				}
			}
		}
	}
}

// IsClosed reports whether a channel that is only ever closed has been. It never blocks.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
