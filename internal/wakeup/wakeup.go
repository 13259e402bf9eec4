// Package wakeup wakes loops: when they have work, or when their time has come. It also has the selects
// that wait for a channel and a context. As in a select, a nil channel is never ready, and if several
// cases are ready, any of them may win.
package wakeup

import (
	"context"
	"iter"
	"time"
)

// Send wakes the goroutine that receives from c, and never blocks. Give c a capacity of one: a
// wake-up is then kept until the receiver is ready, and further wake-ups merge with it.
func Send(c chan<- struct{}) {
	TryPut(c, struct{}{})
}

// TryPut sends a value unless that would block, and reports whether it has.
func TryPut[T any](c chan<- T, value T) bool {
	select {
	case c <- value:
		return true
	default:
		return false
	}
}

// Put sends a value. It returns false if ctx ends first.
func Put[T any](ctx context.Context, c chan<- T, value T) bool {
	select {
	case c <- value:
		return true
	case <-ctx.Done():
		return false
	}
}

// Wait waits until c has a value, which it discards, or is closed. It returns false if ctx ends first.
func Wait[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// Receive is Wait for a value. ok is false if ctx has ended first.
func Receive[T any](ctx context.Context, c <-chan T) (value T, ok bool) {
	select {
	case value = <-c:
		return value, true
	case <-ctx.Done():
		return value, false
	}
}

// WaitEither is Wait for the first of two channels.
func WaitEither[A, B any](ctx context.Context, a <-chan A, b <-chan B) bool {
	select {
	case <-a:
	case <-b:
	case <-ctx.Done():
		return false
	}
	return true
}

// WaitAtMost is Wait with a time limit instead of a context.
func WaitAtMost[T any](limit time.Duration, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-time.After(limit):
		return false
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	return Wait(ctx, time.After(d))
}

// Every yields the time once per interval until ctx ends. The first value comes after one interval.
func Every(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for Wait(ctx, tick.C) {
			if !yield(time.Now()) {
				return
			}
		}
	}
}

// Values yields what c delivers, until c is closed or ctx ends.
func Values[T any](ctx context.Context, c <-chan T) iter.Seq[T] {
	return func(yield func(T) bool) {
		for {
			select {
			case <-ctx.Done():
				return
			case value, ok := <-c:
				if !ok || !yield(value) {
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
