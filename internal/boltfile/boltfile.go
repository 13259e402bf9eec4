// Package boltfile opens bbolt databases so that a damaged file is an error, and never a crash. bbolt itself trusts
// its file, and reads it in goroutines in which nobody can recover from a panic.
//
// Not guaranteed: that keys and values are unchanged, because bbolt has no checksums for them.
package boltfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

var (
	// ErrDamaged means that the file is no longer a valid database.
	ErrDamaged = errors.New("the database is damaged")
	// ErrLocked means that another process has kept the file open for the whole timeout.
	ErrLocked = errors.New("another process has the database open")
)

// lockRetry is the time between attempts to lock the file.
const lockRetry = 50 * time.Millisecond

// DB is an open database. It is safe for concurrent use.
type DB struct {
	*bolt.DB // only View and Update contain damage
	file     *os.File
	damage   atomic.Pointer[error] // set after a panic, which may have left bbolt's locks held
}

// Open locks, checks and opens a database for writing, and creates it if it is missing or empty. It sets a damaged
// file aside and returns ErrDamaged; the next Open then begins a new database.
func Open(path string, options bolt.Options) (*DB, error) {
	f, err := lockFile(path, time.Now().Add(options.Timeout))
	if err != nil {
		return nil, err
	}
	db := &DB{file: f}
	if err := containPanic(func() error { return checkFile(f) }); errors.Is(err, ErrDamaged) {
		return nil, db.SetAside(err)
	} else if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	options.OpenFile = func(string, int, os.FileMode) (*os.File, error) { return f, nil }
	if db.DB, err = bolt.Open(path, 0o600, &options); err != nil { // it has closed f
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return db, nil
}

// lockFile opens the file at path, and takes the same lock as bbolt.
func lockFile(path string, deadline time.Time) (*os.File, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		isCurrent, err := tryLock(f)
		if isCurrent {
			return f, nil
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		if time.Now().After(deadline) {
			return nil, ErrLocked
		}
		time.Sleep(lockRetry)
	}
}

// tryLock reports whether it has locked f, and no other process has set f aside meanwhile.
func tryLock(f *os.File) (bool, error) {
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	return hasItsName(f)
}

func hasItsName(f *os.File) (bool, error) {
	opened, err := f.Stat()
	if err != nil {
		return false, err
	}
	named, err := os.Stat(f.Name())
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && os.SameFile(opened, named), err
}

// Stat describes the open file.
func (db *DB) Stat() (fs.FileInfo, error) { return db.file.Stat() }

// View runs a read-only transaction. Once the file has made bbolt panic, every transaction returns ErrDamaged.
func (db *DB) View(f func(*bolt.Tx) error) error { return db.transact(false, f) }

// Update is like View, but commits the changes of f if f returns nil.
func (db *DB) Update(f func(*bolt.Tx) error) error { return db.transact(true, f) }

// transact avoids bbolt's own Update, which walks the damaged file again after a panic.
func (db *DB) transact(writable bool, f func(*bolt.Tx) error) error {
	if damage := db.damage.Load(); damage != nil {
		return *damage
	}
	var tx *bolt.Tx
	var err error
	damage := containPanic(func() error {
		if tx, err = db.Begin(writable); err != nil {
			return nil
		}
		if err = f(tx); err == nil && writable {
			err = tx.Commit()
		} else {
			rollbackErr := tx.Rollback()
			if err == nil {
				err = rollbackErr
			}
		}
		return nil
	})
	if damage == nil {
		return err
	}
	db.damage.Store(&damage)
	if tx != nil { // other transactions may wait for this one
		return errors.Join(damage, containPanic(tx.Rollback))
	}
	return damage
}

// containPanic turns a panic of f, or an access to a mapped page that the file lacks, into ErrDamaged.
func containPanic(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%w: a page cannot be read: %v", ErrDamaged, cause)
		}
	}()
	return f()
}

// SetAside renames the file to PATH.damaged-TIME, and closes it. It returns cause, with that name added.
func (db *DB) SetAside(cause error) error {
	path := db.file.Name()
	aside := fmt.Sprintf("%s.damaged-%d", path, time.Now().Unix())
	if err := errors.Join(os.Rename(path, aside), db.Close()); err != nil {
		return fmt.Errorf("set %s aside (%v): %w", path, cause, err)
	}
	return fmt.Errorf("%w, and is now %s", cause, aside)
}

// Close waits for running transactions, unless one has found damage.
func (db *DB) Close() error {
	if db.DB != nil && db.damage.Load() == nil {
		return db.DB.Close()
	}
	// bbolt's mapping stays, and would keep the lock.
	return errors.Join(unix.Flock(int(db.file.Fd()), unix.LOCK_UN), db.file.Close())
}
