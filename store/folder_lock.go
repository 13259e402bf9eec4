package store

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// folderLock is a lock that all processes with the store open share. Only a process that is alone
// may delete files without a record, because another process may still be writing them.
type folderLock struct{ file *os.File }

// openFolderLock takes the shared lock. It first calls alone if no other process has the store open.
func openFolderLock(dir string, alone func() error) (*folderLock, error) {
	f, err := os.OpenFile(filepath.Join(dir, "store.use"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	p := &folderLock{file: f}
	if _, err := p.runIfAlone(alone); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return p, nil
}

// runIfAlone runs f under the exclusive lock if that is available, and reports whether it did. It
// returns with the shared lock held.
func (p *folderLock) runIfAlone(f func() error) (ran bool, err error) {
	ran, err = tryLockExclusive(p.file)
	if ran {
		err = f()
	}
	return ran, errors.Join(err, lockShared(p.file))
}

func (p *folderLock) close() error { return p.file.Close() }
