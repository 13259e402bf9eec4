package ledger

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// The buckets of the database. receiptsBucket has one bucket for each owner.
var (
	stateBucket    = []byte("state")    // stateKey → state
	chainsBucket   = []byte("chains")   // owner → chain
	receiptsBucket = []byte("receipts") // owner → number → storedReceipt
	historyBucket  = []byte("history")  // pointKey → point

	stateKey = []byte("state")
)

var errDamaged = errors.New("the database is damaged")

// openDB opens the database and loads the account, unless that is done. The caller holds l.mu.
func (l *Ledger) openDB() error {
	if l.isClosed {
		return errors.New("formd is stopping")
	}
	if l.db != nil {
		return nil
	}
	err := l.containDamage(func() (err error) {
		// A panic in Open leaves the file locked, which does not matter once the file is renamed.
		l.db, err = bolt.Open(l.cfg.Path, 0o600, &bolt.Options{Timeout: time.Second})
		if errors.Is(err, bolterrors.ErrInvalid) || errors.Is(err, bolterrors.ErrChecksum) || errors.Is(err, bolterrors.ErrVersionMismatch) || err != nil && isCutShort(l.cfg.Path) {
			return fmt.Errorf("%w: %w", errDamaged, err)
		} else if err != nil {
			return err
		}
		return l.db.Update(l.loadAccount)
	})
	if err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", l.cfg.Path, err), l.closeDB())
	}
	return nil
}

// isCutShort reports whether a database lacks some of its first four pages, as after a start on a full disk.
func isCutShort(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Size() > 0 && info.Size() < int64(4*os.Getpagesize())
}

func (l *Ledger) loadAccount(tx *bolt.Tx) error {
	for _, name := range [][]byte{stateBucket, chainsBucket, receiptsBucket, historyBucket} {
		if _, err := tx.CreateBucketIfNotExists(name); err != nil {
			return err
		}
	}
	var s state
	err := getValue(tx.Bucket(stateBucket), stateKey, &s)
	l.account = newAccount(s)
	return err
}

func (l *Ledger) closeDB() error {
	db := l.db
	if l.db, l.account = nil, nil; db == nil {
		return nil
	}
	return db.Close()
}

// transact runs f in db.Update or db.View. After damage, l.db is nil.
func (l *Ledger) transact(run func(func(*bolt.Tx) error) error, f func(*bolt.Tx) error) error {
	return l.containDamage(func() error { return run(f) })
}

// containDamage sets a damaged database aside, so that the next sample begins a new one. bbolt panics at a
// damaged page.
func (l *Ledger) containDamage(use func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%w: %v", errDamaged, cause)
			l.db, l.account = nil, nil // closing it could wait for a lock that the panic has left
		}
		if errors.Is(err, errDamaged) {
			aside := fmt.Sprintf("%s.damaged-%d", l.cfg.Path, l.cfg.Now().Unix())
			err = errors.Join(fmt.Errorf("%w; it is now %s, and the chains of receipts start anew", err, aside), l.closeDB(), os.Rename(l.cfg.Path, aside))
		}
	}()
	return use()
}
