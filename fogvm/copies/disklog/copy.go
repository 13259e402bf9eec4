package disklog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

const (
	// Disks is the number of disks in one log. Disk 0 is the root disk, and disk 1 has the volumes.
	Disks = 2
	// MaxLabel is the most bytes in a label.
	MaxLabel = 16 << 10
)

// The errors that callers decide by. Feed and Give also return the follower's ErrSealed and ENOSPC.
var (
	ErrNoCopy   = errors.New("there is no copy of the disks")
	ErrBusy     = errors.New("the copy of the disks is in use")
	ErrSealed   = errors.New("the copy of the disks is sealed with a later epoch")
	ErrUnclean  = errors.New("the holder did not stop cleanly, so its epoch cannot continue")
	ErrNotWhole = errors.New("the copy of the disks is incomplete")
	ErrDamaged  = errors.New("the description of the copy is damaged")
	ErrClosed   = errors.New("the copy of the disks is closed")
	// ErrAhead means that the sender was put back to an earlier state, as by the restore of its host.
	ErrAhead = errors.New("the standby has writes of this epoch that the holder lacks")
)

// Files says where a copy is.
type Files struct {
	FS  FS     // nil: OS
	Dir string // the copy's own folder
	// Disks are raw sparse files. An absent disk has size 0.
	Disks [Disks]string
	// Label is the caller's description of the disks. It travels with commits. nil keeps the stored one.
	Label []byte
	// MayChange says that the holder may have replaced or removed a disk at rest. Otherwise a missing
	// or shorter disk makes the copy not Whole. A disk that is another file than recorded, or larger,
	// is always accepted, and all its extents count as written by the next Lead.
	MayChange [Disks]bool
	// MostBytes returns the sum of sizes up to which a stream may enlarge the disks. nil: no limit.
	MostBytes func() int64 `json:"-"`
}

// Paths lists the files that Open opens.
func (f Files) Paths() []string {
	return append(f.Disks[:], filepath.Join(f.Dir, metaName), filepath.Join(f.Dir, boundsName), filepath.Join(f.Dir, journalName))
}

// LockPath is the file that Open locks.
func (f Files) LockPath() string { return filepath.Join(f.Dir, lockName) }

// State describes a copy.
type State struct {
	Origin, ID uint64
	rules.Sealed
	SealedAt rules.Epoch
	// WasHolder is true from Lead until the copy receives a commit.
	WasHolder bool
	// Clean says that Lead may continue the epoch of Position.
	Clean bool
	Label []byte
	Sizes [Disks]int64
	// Unapplied says that the disk files lack commits of the journal, because the host's disk is full.
	// Seal and Give work. Follow and Lead try again to apply the commits.
	Unapplied bool
}

// Copy is one node's copy of the disks. Only one of Seal, Follow, Give and a Log runs at a time; the
// others fail with ErrBusy.
type Copy struct {
	fs    FS
	files Files
	lock  io.Closer

	// The running operation owns these fields.
	metaFile  File
	validSlot int
	stored    meta // as in the meta file
	now       meta // with the journal's commits, and with what load has found
	disks     [Disks]File
	bounds    *bounds
	journal   journal
	failed    atomic.Bool // a sync has failed

	mu      sync.Mutex
	state   State
	running *operation
	log     *Log
	closed  bool
}

type operation struct {
	cancel context.CancelCauseFunc
	done   chan struct{}
}

// Create makes a new copy in place of any earlier one, and leaves the disks alone. If whole, the disks
// are the data as they are, even if absent. Otherwise the first Follow overwrites what differs.
func Create(f Files, origin, id uint64, whole bool) (*Copy, error) {
	if err := MakeDir(f.FS, f.Dir); err != nil {
		return nil, err
	}
	return lockAndLoad(f, func(c *Copy) error {
		for _, name := range []string{metaName, boundsName, journalName} {
			if err := RemoveFile(c.fs, filepath.Join(f.Dir, name)); err != nil {
				return err
			}
		}
		m := meta{Origin: origin, ID: id, Salt: rand.Uint64(), Whole: whole, Label: c.files.Label}
		for disk := range Disks {
			info, err := c.openDisk(disk)
			if err != nil {
				return err
			}
			m.Sizes[disk], m.Identities[disk] = info.Size, info.Identity
		}
		if err := errors.Join(c.syncDisks(), c.syncNames()); err != nil {
			return err
		}
		for _, name := range []string{boundsName, journalName} {
			if err := WriteFile(c.fs, filepath.Join(f.Dir, name), make([]byte, pageSize)); err != nil {
				return err
			}
		}
		return createMeta(c.fs, f.Dir, m)
	})
}

// Open locks a copy, and brings it to its last whole commit.
func Open(f Files) (*Copy, error) { return lockAndLoad(f, func(*Copy) error { return nil }) }

func lockAndLoad(f Files, prepare func(*Copy) error) (*Copy, error) {
	if err := checkLabel(f.Label); err != nil {
		return nil, err
	}
	f.Label = bytes.Clone(f.Label)
	c := &Copy{fs: cmp.Or(f.FS, OS), files: f}
	var err error
	if c.lock, err = c.fs.Lock(f.LockPath()); errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNoCopy
	} else if err != nil {
		return nil, err
	}
	if err = prepare(c); err == nil {
		err = c.load()
	}
	if err != nil {
		return nil, errors.Join(err, c.closeFiles(), c.lock.Close())
	}
	c.publish()
	return c, nil
}

func checkLabel(label []byte) error {
	if len(label) > MaxLabel {
		return fmt.Errorf("the label of the disks has %d bytes; the limit is %d", len(label), MaxLabel)
	}
	return nil
}

// publish shows the running operation's view to State.
func (c *Copy) publish() {
	m := c.now
	s := State{Origin: m.Origin, ID: m.ID, SealedAt: m.SealedAt, WasHolder: m.WasHolder, Label: m.Label}
	if m.Whole {
		s.Sealed, s.Clean, s.Sizes, s.Unapplied = m.Sealed, m.Clean, m.Sizes, c.journal.applied < c.journal.committed
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state = s
}

// State describes the copy. It may be called at any time.
func (c *Copy) State() State {
	c.mu.Lock()
	s, l := c.state, c.log
	c.mu.Unlock()
	if l != nil {
		l.mu.Lock()
		s.Position, s.Upper = l.synced, l.position
		l.mu.Unlock()
	}
	s.Label = bytes.Clone(s.Label)
	return s
}

// begin reserves the copy for one operation, until end. Close cancels the returned context.
func (c *Copy) begin(ctx context.Context) (context.Context, error) {
	c.mu.Lock()
	if c.closed || c.running != nil {
		defer c.mu.Unlock()
		if c.closed {
			return nil, ErrClosed
		}
		return nil, ErrBusy
	}
	ctx, cancel := context.WithCancelCause(ctx)
	c.running = &operation{cancel, make(chan struct{})}
	c.mu.Unlock()
	if c.failed.Load() {
		if err := c.load(); err != nil {
			c.end()
			return nil, err
		}
		c.publish()
	}
	return ctx, nil
}

func (c *Copy) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running.cancel(nil)
	close(c.running.done)
	c.running, c.log = nil, nil
}

// Seal makes the copy refuse all epochs below e, durably. It works on a full disk.
func (c *Copy) Seal(e rules.Epoch) (rules.Sealed, error) {
	if _, err := c.begin(context.Background()); err != nil {
		return rules.Sealed{}, err
	}
	defer c.end()
	if e < c.now.SealedAt {
		return rules.Sealed{}, ErrSealed
	}
	if err := c.amendMeta(func(m *meta) { m.SealedAt = e }); err != nil {
		return rules.Sealed{}, err
	}
	return c.State().Sealed, nil
}

// SetID gives the copy another ID, durably.
func (c *Copy) SetID(id uint64) error {
	if _, err := c.begin(context.Background()); err != nil {
		return err
	}
	defer c.end()
	return c.amendMeta(func(m *meta) { m.ID = id })
}

// amendMeta stores a change that is no commit. Unlike a checkpoint, it leaves the disks and the journal alone.
func (c *Copy) amendMeta(change func(*meta)) error {
	m := c.stored
	change(&m)
	if err := c.storeMeta(m); err != nil {
		return err
	}
	change(&c.now)
	c.publish()
	return nil
}

// Close ends a running Follow, Give or Log, and releases the lock. It may be called again.
func (c *Copy) Close() error {
	c.mu.Lock()
	l, running, closed := c.log, c.running, c.closed
	c.closed = true
	c.mu.Unlock()
	if closed {
		return nil
	}
	var err error
	if l != nil {
		err = l.stop()
	} else if running != nil {
		running.cancel(ErrClosed)
		<-running.done
	}
	return errors.Join(err, c.closeFiles(), c.lock.Close())
}

func (c *Copy) closeFiles() error {
	files := append(c.disks[:Disks:Disks], c.metaFile, c.journal.file)
	if c.bounds != nil {
		files = append(files, c.bounds.file)
	}
	var err error
	for _, f := range files {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	c.disks, c.metaFile, c.journal.file, c.bounds = [Disks]File{}, nil, nil, nil
	return err
}
