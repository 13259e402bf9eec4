package main

import (
	"context"
	"iter"
	"time"
)

// everyTick yields once per interval until ctx ends. The first value comes after one interval.
func everyTick(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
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

// sleepOrDone waits for d. It returns false if ctx ends first.
func sleepOrDone(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
