package disklog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/wakeup"
)

// Control is the part of a Log that the node's service uses: directly at rest, and else over the
// shim's socket.
type Control interface {
	Status(ctx context.Context) (Status, error)
	// SetRule replaces the rule, and returns the status of the same moment. A rule with a later epoch
	// begins that epoch: the copy is sealed, acks are dropped and feeds end. Writes go on, and flushes
	// wait until the rule Holds. An earlier epoch fails with ErrSealed.
	SetRule(ctx context.Context, rule rules.Rule) (Status, error)
	// Feed streams to one member until conn or ctx ends, and returns the reason. A later Feed to the
	// same node ends the earlier one. speed bounds catching up, in bytes per second beyond what the
	// guest writes meanwhile; 0 means no bound. Feed closes conn.
	Feed(ctx context.Context, to rules.Member, conn io.ReadWriteCloser, speed int64) error
}

// Status describes a Log at one moment.
type Status struct {
	Rule     rules.Rule     `json:"rule"`
	Position rules.Position `json:"position"` // of the last write
	// Confirmed is the last answered flush, and at least the position at Lead.
	Confirmed rules.Position `json:"confirmed"`
	// Kept is the highest synced position for which Rule.Keeps has held. Zero means none.
	Kept rules.Position `json:"kept"`
	// Floor is Kept, but no more than the position that the copy would show after a power cut. It is
	// what voters may be told. While somebody asks for the Status, it follows Kept within seconds.
	Floor    rules.Position `json:"floor"`
	Acks     []rules.Ack    `json:"acks,omitempty"`  // they stay when a feed ends
	Links    []Link         `json:"links,omitempty"` // the running feeds
	Waiting  time.Duration  `json:"waiting"`         // the age of the oldest flush or write that waits for a standby
	Repaired uint64         `json:"repaired"`        // bytes that comparisons have repaired
	// FailedReads counts the guest's reads that the host's disk has failed.
	FailedReads uint64 `json:"failed_reads,omitempty"`
}

// Link describes a running Feed.
type Link struct {
	Member rules.Member `json:"member"`
	// Streaming says that the member has a whole commit of this epoch, and follows the log. Otherwise
	// it is catching up.
	Streaming bool `json:"streaming"`
	// Silent is the time since the member's last sign of life. A working link has one every 500 ms, or rests.
	Silent time.Duration `json:"silent"`
	// Idle says that the guest has written nothing for a minute. The link then Rests between rare heartbeats. That
	// time is no silence, and it ends with a write to the connection.
	Idle  bool `json:"idle,omitempty"`
	Rests bool `json:"rests,omitempty"`
	// BehindBytes is an estimate. An extent that is still to be compared counts in full.
	BehindBytes uint64 `json:"behind_bytes"`
	SentBytes   uint64 `json:"sent_bytes"`
}

// turn is a lock that may be held during slow I/O. Unlike with a mutex, testing/synctest sees its waiters.
type turn chan struct{}

func (t turn) take()    { t <- struct{}{} }
func (t turn) release() { <-t }

// takeWithin reports false if ctx ends first.
func (t turn) takeWithin(ctx context.Context) bool {
	return wakeup.Put(ctx, t, struct{}{})
}

// Log is the holder's copy while it accepts writes. Its methods may be called concurrently.
type Log struct {
	c      *Copy
	origin uint64
	disks  [Disks]File

	// The locks, in the order in which they are taken. position, shape and the copy's bounds change only
	// with both writing and mu.
	admitting turn // from a write's wait for room until it is queued
	writing   turn
	syncing   turn
	mu        sync.Mutex

	ahead      lookAhead // protected by writing
	comparison comparison

	rule      rules.Rule
	shape     shape
	position  rules.Position
	synced    rules.Position
	confirmed rules.Position
	kept      rules.Position
	floor     floor
	unsynced  [Disks]bool
	answered  answeredFlushes
	acks      []rules.Ack
	feeds     []*feed
	waiters   []*time.Time  // when each began, oldest first
	changed   chan struct{} // closed when a waiter should look again; nil without waiters
	refusing  bool
	doubted   bool // changes with both writing and mu
	repaired  uint64
	rhythm    flushRhythm
	err       error // ErrClosed, or the failure after which the disks cannot be trusted

	queuedSoFar int64     // what all writes have counted in a feed's queue; protected by mu
	speed       linkSpeed // protected by mu
	failedReads atomic.Uint64
	running     sync.WaitGroup // the calls of Feed, and the sync of the floor
}

var _ Control = (*Log)(nil)

// Lead makes the copy the holder's. If the rule's epoch is later than the copy's position, the log
// begins that epoch. Otherwise it continues the epoch, which needs a clean Close or a completed Give.
// Changed disks or a changed label count as one more write.
func (c *Copy) Lead(rule rules.Rule) (*Log, error) {
	if _, err := c.begin(context.Background()); err != nil {
		return nil, err
	}
	err := c.startSpan(rule.Epoch)
	if !c.failed.Load() {
		c.publish()
	}
	if err != nil {
		c.end()
		return nil, err
	}
	at := c.now.Position
	l := &Log{
		c: c, origin: c.now.Origin, disks: c.disks, admitting: make(turn, 1), writing: make(turn, 1), syncing: make(turn, 1),
		comparison: comparison{pacing: make(turn, 1), running: make(turn, 1)},
		rule:       rule, shape: c.now.shape, position: at, synced: at, confirmed: at, answered: answeredFlushes{overdue: at},
		floor: floor{noted: at, durable: at}, doubted: c.now.Doubted,
	}
	c.mu.Lock()
	closed := c.closed
	if !closed {
		c.log = l
	}
	c.mu.Unlock()
	if closed {
		return nil, errors.Join(ErrClosed, l.stop())
	}
	return l, nil
}

func (c *Copy) startSpan(e rules.Epoch) error {
	switch {
	case e == 0:
		return errors.New("the holder's rule has no epoch")
	case e < c.now.SealedAt:
		return ErrSealed
	case !c.now.Whole:
		return ErrNotWhole
	case e == c.now.Position.Epoch && !c.now.Clean:
		return ErrUnclean
	}
	if c.journal.committed > 0 {
		if err := c.settle(func() {}); err != nil {
			return err
		}
	}
	m := c.now
	at := later(m.Position, rules.Position{Epoch: e})
	m.History = m.History.continued(m.Position, at)
	if m.Relabeled || m.Changed != [Disks]bool{} {
		at.Seq++
	}
	for disk, changed := range m.Changed {
		if changed {
			m.Replaced[disk] = at
		}
	}
	m.Position, m.Upper, m.SealedAt = at, at, e
	m.WasHolder, m.Clean, m.Changed, m.Relabeled = true, false, [Disks]bool{}, false
	return c.checkpoint(m)
}

// Status implements Control. It fails once the Log is closed, or a sync of its disks has failed.
func (l *Log) Status(context.Context) (Status, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.status(), l.err
}

func (l *Log) status() Status {
	l.raiseKept()
	s := Status{Rule: l.rule, Position: l.position, Confirmed: l.confirmed, Kept: l.kept, Acks: slices.Clone(l.acks), Repaired: l.repaired}
	s.Floor, s.FailedReads = l.raiseFloor(), l.failedReads.Load()
	if len(l.waiters) > 0 {
		s.Waiting = time.Since(*l.waiters[0])
	}
	for _, f := range l.feeds {
		s.Links = append(s.Links, f.link())
	}
	return s
}

func (l *Log) raiseKept() {
	try := func(p rules.Position) {
		if l.kept.Before(p) && l.rule.Keeps(l.acks, p) {
			l.kept = p
		}
	}
	try(l.synced)
	for _, a := range l.acks {
		try(earlier(a.Position, l.synced))
	}
}

// SetRule implements Control.
func (l *Log) SetRule(_ context.Context, rule rules.Rule) (Status, error) {
	l.mu.Lock()
	begins := rule.Epoch > l.rule.Epoch
	l.mu.Unlock()
	if begins {
		if err := l.beginEpoch(rule); err != nil {
			return Status{}, err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return Status{}, l.err
	}
	if rule.Epoch < l.rule.Epoch {
		return Status{}, ErrSealed
	}
	l.raiseKept()
	l.rule = rule
	l.wakeWaiters()
	return l.status(), nil
}

func (l *Log) beginEpoch(rule rules.Rule) error {
	l.writing.take()
	defer l.writing.release()
	if err := l.failure(); err != nil || rule.Epoch <= l.position.Epoch {
		return err
	}
	start, s := rules.Position{Epoch: rule.Epoch}, l.shape
	s.History = s.History.continued(l.position, start)
	return l.store(start, s, func() {
		l.raiseKept()
		l.rule, l.confirmed, l.answered, l.acks = rule, start, answeredFlushes{overdue: start}, nil
		l.endFeeds(errors.New("the holder has begun a new epoch"))
	})
}

// store makes all writes durable together with a new position and shape. It then calls announce with mu
// held. The caller holds writing.
func (l *Log) store(at rules.Position, s shape, announce func()) error {
	l.syncing.take()
	defer l.syncing.release()
	if err := l.failure(); err != nil {
		return err
	}
	m := l.c.now
	m.Position, m.Upper, m.SealedAt, m.shape, m.Doubted = at, at, at.Epoch, s, l.doubted
	l.ahead.reserved = nil // the checkpoint lowers the stored bounds to the exact ones
	if err := l.c.checkpoint(m); err != nil {
		return l.fail(err)
	}
	l.c.publish()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.position, l.synced, l.shape = at, at, s
	l.floor.noted, l.floor.durable = at, at
	announce()
	return nil
}

func (l *Log) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// fail ends the Log's service. The error is EIO whatever its cause: QEMU would repeat a request that
// failed with ENOSPC, but the writes that a failed sync has lost do not come back.
func (l *Log) fail(cause error) error {
	l.c.failed.Store(true)
	return l.end(fmt.Errorf("the host could not store the disks (%v): %w", cause, syscall.EIO))
}

func (l *Log) end(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = err
	}
	l.endFeeds(err)
	l.wakeWaiters()
	return err
}

func (l *Log) endFeeds(reason error) {
	for _, f := range l.feeds {
		f.cancel(reason)
	}
	l.feeds = nil
}

// Close syncs the disks, marks a clean close, ends the feeds, and closes the Copy. Waiting requests fail.
func (l *Log) Close() error { return l.c.Close() }

func (l *Log) stop() error {
	defer l.c.end()
	l.end(ErrClosed)
	l.running.Wait()
	l.writing.take()
	defer l.writing.release()
	l.syncing.take()
	defer l.syncing.release()
	if l.c.failed.Load() {
		return fmt.Errorf("the host could not store the disks: %w", syscall.EIO)
	}
	m := l.c.now
	m.Position, m.Upper, m.Clean = l.position, l.position, true
	if err := l.c.checkpoint(m); err != nil {
		return err
	}
	l.c.publish()
	return nil
}
