package ledger

import (
	"errors"
	"fmt"
	"os"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/internal/boltfile"
)

// The buckets of the database. receiptsBucket has one bucket for each owner.
var (
	stateBucket    = []byte("state")    // stateKey → state
	chainsBucket   = []byte("chains")   // owner → chain
	receiptsBucket = []byte("receipts") // owner → number → storedReceipt
	historyBucket  = []byte("history")  // pointKey → point

	stateKey = []byte("state")
)

// openDB opens the database and loads the account, unless that is done. The caller holds l.mu.
func (l *Ledger) openDB() error {
	if l.isClosed {
		return errors.New("formd is stopping")
	}
	if l.db != nil {
		return nil
	}
	if info, err := os.Stat(l.cfg.Path); err == nil && info.Size() == 0 {
		l.cfg.Logger.Warn("the records of usage are empty, so the chains of receipts start anew; check the disk", "file", l.cfg.Path)
	}
	var err error
	if l.db, err = boltfile.Open(l.cfg.Path, bolt.Options{Timeout: time.Second}); err != nil {
		err = explainDamage(err)
	} else {
		err = l.transact(l.db.Update, l.loadAccount)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", l.cfg.Path, err), l.closeDB())
	}
	return nil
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
	l.db, l.account = nil, nil
	if db == nil {
		return nil
	}
	return db.Close()
}

// transact runs f in db.Update or db.View. It sets a damaged database aside, so that the next sample begins a new one.
// l.db is then nil.
func (l *Ledger) transact(run func(func(*bolt.Tx) error) error, f func(*bolt.Tx) error) error {
	err := run(f)
	if errors.Is(err, boltfile.ErrDamaged) {
		err = l.db.SetAside(err)
		l.db, l.account = nil, nil
	}
	return explainDamage(err)
}

func explainDamage(err error) error {
	if errors.Is(err, boltfile.ErrDamaged) {
		return fmt.Errorf("%w; the chains of receipts start anew; check the disk", err)
	}
	return err
}
