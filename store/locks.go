package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/ipfs/go-cid"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/wakeup"
)

// entryLockRetry is the time between attempts to lock a file. A blocking flock cannot be cancelled.
const entryLockRetry = 50 * time.Millisecond

// lockEntry waits until the caller is the only one, in any process, that creates the image of an entry.
// A caller that needs several entries locks them in the order of their CIDs.
func (s *Store) lockEntry(ctx context.Context, root cid.Cid) (release func(), err error) {
	releaseInProcess, err := s.lockEntryInProcess(ctx, root)
	if err != nil || !s.cfg.Shared {
		return releaseInProcess, err
	}
	f, err := s.lockEntryFile(ctx, root)
	if err != nil {
		releaseInProcess()
		return nil, err
	}
	return func() {
		f.Close()
		releaseInProcess()
	}, nil
}

// lockEntryFile returns a file whose lock ends when it is closed, or when the process dies. Others may
// wait for the same file, so only recoverFromCrash removes it.
func (s *Store) lockEntryFile(ctx context.Context, root cid.Cid) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(s.cfg.Dir, "images", root.String()+".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		switch locked, err := tryLockExclusive(f); {
		case err != nil:
			return nil, errors.Join(err, f.Close())
		case locked:
			return f, nil
		}
		if !wakeup.Sleep(ctx, entryLockRetry) {
			return nil, errors.Join(ctx.Err(), f.Close())
		}
	}
}

func (s *Store) lockEntryInProcess(ctx context.Context, root cid.Cid) (release func(), err error) {
	for {
		s.mu.Lock()
		wait, taken := s.entryLocks[root]
		if !taken {
			done := make(chan struct{})
			s.entryLocks[root] = done
			s.mu.Unlock()
			return func() {
				s.mu.Lock()
				delete(s.entryLocks, root)
				s.mu.Unlock()
				close(done)
			}, nil
		}
		s.mu.Unlock()
		if !wakeup.Wait(ctx, wait) {
			return nil, ctx.Err()
		}
	}
}

// openFolderLock takes the lock that all processes with the store open share. It first calls alone if
// there is no other. Only a process that is alone may delete files without a record, because another
// process may still be writing them.
func openFolderLock(dir string, alone func() error) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "store.use"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	if _, err := runIfAlone(f, alone); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// runIfAlone runs f under the exclusive lock if that is available, and reports whether it did. It
// returns with the shared lock held.
func runIfAlone(folderLock *os.File, f func() error) (ran bool, err error) {
	ran, err = tryLockExclusive(folderLock)
	if ran {
		err = f()
	}
	return ran, errors.Join(err, lockShared(folderLock))
}

// tryLockExclusive takes the exclusive lock unless another process has any lock.
func tryLockExclusive(f *os.File) (bool, error) {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return true, nil
}

// lockShared takes the shared lock, or downgrades the exclusive lock to it. It waits while another
// process has the exclusive lock.
func lockShared(f *os.File) error {
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_SH)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("lock %s: %w", f.Name(), err)
		}
		return nil
	}
}
