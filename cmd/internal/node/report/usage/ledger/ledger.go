// Package ledger keeps a node's account of what owners use: the present load, a day of history, and the
// signed receipts. All of it is in one database.
//
// Guarantees:
//   - Each amount of a VM's run is counted once, also across crashes. One transaction stores what was
//     counted and the receipts that contain it, and only then may the VM's last reading be deleted.
//   - No receipt is shown before it is on disk, so the node never signs two versions of a closed one.
//   - Amounts do not depend on the wall clock, and a jump of that clock deletes no receipt.
//   - A full disk or a damaged database does not stop the node.
//
// Not guaranteed: that a receipt covers only one hour. After formd was down, one receipt covers that time.
package ledger

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/boltfile"
	"github.com/formthefog/formation/internal/wakeup"
)

// Host measures the VMs. *vmhost.Manager implements it.
type Host interface {
	ReadUsage(ctx context.Context) ([]vmhost.VMUsage, error)
	ForgetUsage(run string) error
	MeasureStorage() ([]vmhost.Storage, error)
}

// Config has the parts that a Ledger needs. None is optional.
type Config struct {
	Path    string // of the database
	Key     ed25519.PrivateKey
	Network stmt.NetworkID
	Host    Host
	// Describe returns the name and the owner of an instance, or zero values if it does not exist.
	Describe func(instance string) (name string, owner stmt.Key)
	Now      func() time.Time
	// Uptime is the time since the host's boot, and Boot identifies that boot.
	Uptime func() time.Duration
	Boot   string
	Logger *slog.Logger
}

const (
	sampleInterval = 10 * time.Second
	// A request causes a new sample, unless the last one is this young. After a slow sample the pause is
	// longer, so that requests cannot keep the node measuring for more than a twentieth of the time.
	minSamplePause   = 200 * time.Millisecond
	samplePauseRatio = 20
	// A node with many replicas and copies walks their files less often, unless somebody asks.
	cheapStorages   = 10
	pausePerStorage = time.Second / 2
)

// Ledger implements api.Usage and prometheus.Collector. It is safe for concurrent use.
type Ledger struct {
	cfg            Config
	maxStoredBytes uint64
	latest         atomic.Pointer[[]replicaNow]

	mu         sync.Mutex
	db         *boltfile.DB // nil until it could be opened
	isClosed   bool
	account    *account  // nil without db
	freshUntil time.Time // of the last sample
	storage    []vmhost.Storage
	storageAt  time.Time
}

// New returns a Ledger. It opens the database when that is first needed.
func New(cfg Config) *Ledger {
	l := &Ledger{cfg: cfg, maxStoredBytes: receipt.MaxStoredBytes}
	l.latest.Store(&[]replicaNow{})
	return l
}

// Run takes samples until ctx ends, then takes a last one and closes the database.
func (l *Ledger) Run(ctx context.Context) error {
	for isLast := false; ; {
		l.mu.Lock()
		err := l.sample(ctx)
		if err == nil && (isLast || l.account.isSaveDue) {
			err = l.save()
		}
		if isLast {
			l.isClosed = true
			err = errors.Join(err, l.closeDB())
		}
		l.mu.Unlock()
		if err != nil {
			l.cfg.Logger.Error("cannot record usage; the VMs keep counting it", "err", err)
		}
		if isLast {
			return nil
		}
		now := l.cfg.Now() // one sample is taken just after each full hour
		isLast = !wakeup.Sleep(ctx, now.Truncate(sampleInterval).Add(sampleInterval).Sub(now))
	}
}

// sample measures the VMs and counts what is new. The caller holds l.mu.
func (l *Ledger) sample(ctx context.Context) error {
	if err := l.openDB(); err != nil {
		return err
	}
	began := time.Now()
	s := sample{wall: l.cfg.Now(), uptime: l.cfg.Uptime(), boot: l.cfg.Boot, describe: l.cfg.Describe}
	var runsErr, storageErr error
	s.runs, runsErr = l.cfg.Host.ReadUsage(context.WithoutCancel(ctx))
	if time.Since(l.storageAt) >= time.Duration(len(l.storage)-cheapStorages)*pausePerStorage {
		l.storage, storageErr = l.cfg.Host.MeasureStorage()
		l.storageAt = began
	}
	s.storage = l.storage
	if err := errors.Join(runsErr, storageErr); err != nil {
		l.cfg.Logger.Warn("cannot measure everything that VMs use", "err", err)
	}
	now := l.account.add(s, *l.latest.Load())
	l.latest.Store(&now)
	l.freshUntil = time.Now().Add(min(sampleInterval, max(minSamplePause, samplePauseRatio*time.Since(began))))
	return nil
}

// save stores the account, with the receipts that are due. The caller holds l.mu.
func (l *Ledger) save() error {
	a := l.account
	if !a.isChanged && !a.isSaveDue {
		return nil
	}
	points := a.points
	a.points = map[pointKey]point{} // they must not pile up while the disk is full
	err := l.transact(l.db.Update, func(tx *bolt.Tx) error {
		return errors.Join(l.putReceipts(tx), putPoints(tx, points, time.UnixMilli(a.Wall)), putValue(tx.Bucket(stateBucket), stateKey, a.state))
	})
	if err != nil {
		return err
	}
	a.due, a.isChanged, a.isSaveDue = nil, false, false
	for id, r := range a.Runs {
		if r.Ended && r.Missed == 0 {
			err = errors.Join(err, l.cfg.Host.ForgetUsage(id))
		}
	}
	return err
}

// refresh takes a sample unless there is a recent one. The caller holds l.mu.
func (l *Ledger) refresh(ctx context.Context) error {
	if l.db != nil && time.Now().Before(l.freshUntil) {
		return nil
	}
	l.storage = nil
	return l.sample(ctx)
}

// view calls read with everything up to now in the database.
func (l *Ledger) view(ctx context.Context, read func(*bolt.Tx) error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.refresh(ctx)
	if err == nil {
		// On a full disk the answer is still complete, unless a receipt is due.
		err = l.save()
		if l.db != nil && len(l.account.due) == 0 {
			err = l.transact(l.db.View, read)
		}
	}
	if _, isProblem := errors.AsType[*api.Problem](err); err != nil && !isProblem {
		return l.problem(err)
	}
	return err
}

// problem keeps the paths in err from the owners.
func (l *Ledger) problem(err error) error {
	l.cfg.Logger.Error("cannot answer a request about usage", "err", err)
	return api.Problemf(api.ExitFailed, "the node cannot use its records of usage").WithHint("its operator finds the cause in formd's log")
}

// Loads implements api.Usage.
func (l *Ledger) Loads(ctx context.Context, o api.UsageOptions) ([]api.ReplicaLoad, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.refresh(ctx); err != nil {
		return nil, l.problem(err)
	}
	out := []api.ReplicaLoad{}
	for _, r := range *l.latest.Load() {
		if r.key().isSelected(o) {
			out = append(out, r.ReplicaLoad)
		}
	}
	return out, nil
}

func putValue(b *bolt.Bucket, key []byte, v any) error {
	data, err := stmt.Marshal(v)
	if err != nil {
		return err
	}
	return b.Put(key, data)
}

// getValue leaves v as it is if the key is missing.
func getValue(b *bolt.Bucket, key []byte, v any) error {
	if data := b.Get(key); data != nil {
		if err := stmt.Unmarshal(data, v); err != nil {
			return fmt.Errorf("%w: %w", boltfile.ErrDamaged, err)
		}
	}
	return nil
}
