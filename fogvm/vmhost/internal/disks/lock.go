package disks

import (
	"context"
	"fmt"

	"github.com/formthefog/formation/internal/wakeup"
)

// Each replica has a lock, which is held while its checkpoints are made, deleted or opened, and
// while its volumes are replaced or resized. A copy may hold it for minutes. Code that holds asideMu
// must therefore not wait for a replica's lock.

// TryLock keeps the Store from copying, replacing or deleting a VM's volumes until unlock is called.
// It returns false if the Store is working on those volumes now.
func (s *Store) TryLock(id string) (unlock func(), ok bool) {
	unlock, busy := s.lockIfFree(id)
	return unlock, busy == nil
}

// lockIfFree takes a replica's lock, or returns a channel that closes when the lock is released.
func (s *Store) lockIfFree(id string) (unlock func(), busy <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if busy, held := s.locked[id]; held {
		return nil, busy
	}
	released := make(chan struct{})
	s.locked[id] = released
	return func() {
		defer s.noteWork(id)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.locked, id)
		close(released)
	}, nil
}

// lock waits for a replica's lock, or gives up when ctx ends.
func (s *Store) lock(ctx context.Context, id string) (unlock func(), err error) {
	for {
		unlock, busy := s.lockIfFree(id)
		if busy == nil {
			return unlock, nil
		}
		if !wakeup.Wait(ctx, busy) {
			return nil, fmt.Errorf("the volumes of %s are being copied: %w", id, ctx.Err())
		}
	}
}

// NextWork returns a channel that closes when the Store may have changed a VM's checkpoints or bindings.
func (s *Store) NextWork(id string) <-chan struct{} {
	next, _ := s.nextWork.LoadOrStore(id, make(chan struct{}))
	return next.(chan struct{})
}

func (s *Store) noteWork(id string) {
	if next, isAwaited := s.nextWork.LoadAndDelete(id); isAwaited {
		close(next.(chan struct{}))
	}
}
