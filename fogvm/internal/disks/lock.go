package disks

import (
	"context"
	"fmt"
)

// TryLock keeps the Store from copying or replacing a VM's volumes until unlock is called. It
// returns false if the Store is working on volumes now.
func (s *Store) TryLock(string) (unlock func(), ok bool) {
	select {
	case s.copying <- struct{}{}:
		return func() { <-s.copying }, true
	default:
		return nil, false
	}
}

// lock waits for the lock, or gives up when ctx ends. A copy may hold the lock for minutes.
func (s *Store) lock(ctx context.Context, id string) (unlock func(), err error) {
	if unlock, ok := s.TryLock(id); ok {
		return unlock, nil
	}
	select {
	case s.copying <- struct{}{}:
		return func() { <-s.copying }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("other volumes are being copied: %w", ctx.Err())
	}
}
