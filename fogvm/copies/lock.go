package copies

import (
	"context"

	"github.com/formthefog/formation/internal/wakeup"
)

// yieldingLock is a mutex that a stream gives up as soon as somebody else wants it.
type yieldingLock struct {
	held, wanted chan struct{}
}

func newYieldingLock() yieldingLock {
	return yieldingLock{held: make(chan struct{}, 1), wanted: make(chan struct{})}
}

func (l yieldingLock) lock(ctx context.Context) error {
	for {
		select {
		case l.held <- struct{}{}:
			return nil
		case l.wanted <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l yieldingLock) unlock() { <-l.held }

// runUntilWanted runs stream with a context that ends when somebody waits for the lock. The caller
// has the lock.
func (l yieldingLock) runUntilWanted(ctx context.Context, stream func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		if wakeup.Wait(ctx, l.wanted) {
			cancel()
		}
	}()
	defer func() { cancel(); <-watched }()
	return stream(ctx)
}
