package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/formthefog/formation/internal/boltfile"
)

// These times control how processes take turns with a shared database. A waiting process retries
// the file's lock every 50 ms, so the file must stay closed for longer than that.
const (
	shareIdle = 100 * time.Millisecond // close the file after this long without a transaction
	shareHold = time.Second            // close it between transactions after this long
	shareGap  = 120 * time.Millisecond // then leave it closed for this long
	shareWait = time.Minute            // timeout for other processes' turns and long transactions
)

// database is the store's bolt file. bbolt locks the file while it is open, so a shared database is
// open only around its transactions.
type database struct {
	path        string
	shared      bool
	lockTimeout time.Duration   // timeout for the file lock, at each open
	damaged     context.Context // ends, with the cause, if the file is damaged after open
	markDamaged context.CancelCauseFunc

	mu       sync.Mutex
	free     *sync.Cond   // signalled when users drops to 0
	db       *boltfile.DB // nil while the file is closed
	file     fs.FileInfo  // the one that open has prepared
	users    int          // running transactions
	opened   time.Time
	reopenAt time.Time // earliest time to open the file again
	idle     *time.Timer
	closed   bool
}

func newDatabase(dir string, shared bool, wait time.Duration) *database {
	d := &database{path: filepath.Join(dir, "store.db"), shared: shared, lockTimeout: wait}
	d.damaged, d.markDamaged = context.WithCancelCause(context.Background())
	d.free = sync.NewCond(&d.mu)
	d.idle = time.AfterFunc(time.Hour, d.closeIfIdle)
	d.idle.Stop()
	return d
}

// open opens the file, and runs prepare as its first transaction. If the error is boltfile.ErrDamaged, which prepare may
// return too, the file was set aside.
func (d *database) open(prepare func(*bolt.Tx) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	db, err := d.openFile()
	if err != nil {
		return err
	}
	if err = db.Update(prepare); errors.Is(err, boltfile.ErrDamaged) {
		return db.SetAside(err)
	}
	if err == nil {
		d.file, err = db.Stat()
	}
	if err != nil {
		return errors.Join(err, db.Close())
	}
	d.db, d.opened = db, time.Now()
	if d.shared {
		// Other processes lock the file only briefly, which must not make a running operation fail.
		d.lockTimeout = max(d.lockTimeout, shareWait)
		d.idle.Reset(shareIdle)
	}
	return nil
}

func (d *database) openFile() (*boltfile.DB, error) {
	db, err := boltfile.Open(d.path, bolt.Options{Timeout: d.lockTimeout, FreelistType: bolt.FreelistMapType, NoFreelistSync: true})
	if errors.Is(err, boltfile.ErrLocked) {
		return nil, fmt.Errorf("%w: %s", ErrLocked, filepath.Dir(d.path))
	}
	return db, err
}

// reopenFile refuses another file than the one that open has prepared, because images have other numbers there.
func (d *database) reopenFile() (*boltfile.DB, error) {
	db, err := d.openFile()
	if err != nil {
		return nil, err
	}
	file, err := db.Stat()
	if err == nil {
		err = db.View(func(tx *bolt.Tx) error {
			if !os.SameFile(file, d.file) || tx.Bucket(bImages) == nil {
				return fmt.Errorf("%w: it was emptied or replaced", boltfile.ErrDamaged)
			}
			return nil
		})
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// View runs a read-only transaction.
func (d *database) View(f func(*bolt.Tx) error) error { return d.transact((*boltfile.DB).View, f) }

// Update runs a read-write transaction.
func (d *database) Update(f func(*bolt.Tx) error) error { return d.transact((*boltfile.DB).Update, f) }

func (d *database) transact(run func(*boltfile.DB, func(*bolt.Tx) error) error, f func(*bolt.Tx) error) error {
	if d.damaged.Err() != nil {
		return context.Cause(d.damaged)
	}
	db, err := d.acquire()
	if err == nil {
		err = run(db, f)
		d.release()
	}
	if errors.Is(err, boltfile.ErrDamaged) {
		d.markDamaged(corruptf("%s has changed while it was in use (%v); start this program again, which rebuilds the file", d.path, err))
		return context.Cause(d.damaged)
	}
	return err
}

// acquire opens the file if necessary. It returns ErrLocked if another process keeps it locked.
func (d *database) acquire() (*boltfile.DB, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.shared && d.db != nil && time.Since(d.opened) > shareHold {
		if d.users > 0 {
			d.free.Wait()
			continue
		}
		if err := d.closeFile(); err != nil {
			return nil, err
		}
		d.reopenAt = time.Now().Add(shareGap)
	}
	if d.closed {
		return nil, bolterrors.ErrDatabaseNotOpen
	}
	if d.db == nil {
		time.Sleep(time.Until(d.reopenAt))
		db, err := d.reopenFile()
		if err != nil {
			return nil, err
		}
		d.db, d.opened = db, time.Now()
	}
	d.idle.Stop()
	d.users++
	return d.db, nil
}

func (d *database) release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users--; d.users > 0 {
		return
	}
	d.free.Broadcast()
	if d.shared {
		d.idle.Reset(shareIdle)
	}
}

// closeIfIdle ignores errors: they reappear when the next transaction opens the file.
func (d *database) closeIfIdle() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users == 0 {
		_ = d.closeFile()
	}
}

func (d *database) closeFile() error {
	if d.db == nil {
		return nil
	}
	db := d.db
	d.db = nil
	return db.Close()
}

// Close waits for running transactions and closes the database permanently.
func (d *database) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	d.idle.Stop()
	for d.users > 0 && d.damaged.Err() == nil { // after damage, a transaction may never end
		d.free.Wait()
	}
	return d.closeFile()
}
