package store

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// These times control how processes take turns with a shared database. A waiting process retries
// bbolt's flock every 50 ms, so the file must stay closed for longer than that.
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
	lockTimeout time.Duration // timeout for the file lock, at each open

	mu       sync.Mutex
	free     *sync.Cond // signalled when users drops to 0
	db       *bolt.DB   // nil while the file is closed
	users    int        // running transactions
	opened   time.Time
	reopenAt time.Time // earliest time to open the file again
	idle     *time.Timer
	closed   bool
}

// openDB opens the database and creates missing buckets.
func openDB(dir string, shared bool, wait time.Duration) (*database, error) {
	d := &database{path: filepath.Join(dir, "store.db"), shared: shared, lockTimeout: wait}
	d.free = sync.NewCond(&d.mu)
	d.idle = time.AfterFunc(time.Hour, d.closeIfIdle)
	d.idle.Stop()
	err := d.Update(func(tx *bolt.Tx) error {
		for _, b := range [][]byte{bNodes, bRoots, bImages, bByRoot, bLeaves, bPins, bNames, bPackages} {
			if _, err := tx.CreateBucketIfNotExists(b); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store: %w", err), d.Close())
	}
	if shared {
		// Other processes lock the file only briefly, which must not make a running operation fail.
		d.lockTimeout = max(wait, shareWait)
	}
	return d, nil
}

// View runs a read-only transaction.
func (d *database) View(f func(*bolt.Tx) error) error {
	db, err := d.acquire()
	if err != nil {
		return err
	}
	defer d.release()
	return db.View(f)
}

// Update runs a read-write transaction.
func (d *database) Update(f func(*bolt.Tx) error) error {
	db, err := d.acquire()
	if err != nil {
		return err
	}
	defer d.release()
	return db.Update(f)
}

// acquire opens the file if necessary. It returns ErrLocked if another process keeps it locked.
func (d *database) acquire() (*bolt.DB, error) {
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
		db, err := bolt.Open(d.path, 0o600, &bolt.Options{
			Timeout: d.lockTimeout, FreelistType: bolt.FreelistMapType, NoFreelistSync: true,
		})
		if errors.Is(err, bolterrors.ErrTimeout) {
			return nil, fmt.Errorf("%w: %s", ErrLocked, filepath.Dir(d.path))
		}
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", d.path, err)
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
	for d.users > 0 {
		d.free.Wait()
	}
	return d.closeFile()
}
