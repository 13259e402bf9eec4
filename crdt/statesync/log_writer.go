package statesync

import (
	"errors"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

const (
	compactAbove  = 1 << 20 // a log of fewer bytes is never compacted
	compactFactor = 3       // a log that has grown by this factor is compacted at once
	// A log that has grown by compactSlack percent is compacted after compactEvery, so that an idle
	// node's log does not stay at three times its size.
	compactSlack = 25
	compactEvery = 10 * time.Minute
	// maxBacklog is the most bytes that wait for the disk. Beyond it, the log is rewritten from the
	// state instead.
	maxBacklog = 1 << 20
	// retryRewrite is the delay before a failed rewrite is retried.
	retryRewrite = 5 * time.Second
)

// errBehind means that the state has statements that could not be written to the log.
var errBehind = errors.New("crdt: the state log is behind")

// backlog is the statements that are in the state but not yet in the log. Nothing may be
// acknowledged until they are written, because later statements may depend on them.
type backlog struct {
	raws    [][]byte
	size    int
	failing bool      // the last append failed
	rewrite bool      // it exceeded maxBacklog, so the log must be rewritten
	retry   time.Time // the earliest time for the next rewrite
}

func (b *backlog) add(raw []byte) {
	if b.rewrite {
		return
	}
	b.raws, b.size = append(b.raws, raw), b.size+len(raw)
	if b.size > maxBacklog {
		b.raws, b.size, b.rewrite = nil, 0, true
	}
}

// logAccepted appends the newly accepted statements to the log and notifies the watchers. While the
// disk fails, the statements wait for the next commit or tick. The caller holds mu.
func (r *Replica) logAccepted() (news []*stmt.Statement) {
	news = r.state.TakeAccepted()
	if len(news) > 0 {
		r.stats.applied.Add(uint64(len(news)))
		r.notifyWatchers()
	}
	r.collectOmissions()
	r.collectEquivocations()
	for _, st := range news {
		r.backlog.add(st.Raw)
	}
	if !r.backlog.failing {
		_, _ = r.writeBacklog() // writeBacklog logs the error; nothing is acknowledged here
	}
	return news
}

// notifyWatchers announces a new View. The caller holds mu.
func (r *Replica) notifyWatchers() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// writeBacklog appends the backlog and returns the position to sync to. The caller holds mu.
func (r *Replica) writeBacklog() (pos int64, err error) {
	b := &r.backlog
	if b.rewrite {
		return 0, errBehind
	}
	pos, err = r.log.appendStatements(b.raws...)
	if err == nil {
		b.raws, b.size = nil, 0
	}
	switch {
	case err != nil && !b.failing:
		r.cfg.Logger.Error("the state log cannot be written", "err", err)
	case err == nil && b.failing:
		r.cfg.Logger.Info("the state log can be written again")
	}
	b.failing = err != nil
	return pos, err
}

// flushLog syncs the statements of peers to disk, and compacts the log if that is due. An error
// means that the log has failed.
func (r *Replica) flushLog() error {
	r.mu.Lock()
	if r.backlog.failing && !r.backlog.rewrite {
		_, _ = r.writeBacklog() // writeBacklog logs the error; the next tick retries
	}
	r.mu.Unlock()
	if err := r.log.syncAll(); err != nil {
		return err
	}
	if err := r.compactIfDue(time.Now()); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.saveExtent()
	return nil
}

// compactIfDue rewrites the log from the state. A full disk is not an error while the old log is
// intact.
func (r *Replica) compactIfDue(now time.Time) error {
	size := r.log.sizeBytes()
	r.mu.Lock()
	defer r.mu.Unlock()
	b := &r.backlog
	if r.liveSize == 0 && size >= compactAbove { // computed at the first tick, to keep Open fast
		r.liveSize = int64(len(logMagic)) + r.state.StoredBytes(frameHeader)
	}
	if most := r.maxLogSize(now); (!b.rewrite && size < max(compactAbove, most)) || now.Before(b.retry) {
		return nil
	}
	err := r.log.rewriteWith(r.state.Held())
	if errors.Is(err, errNotReplaced) {
		b.retry = now.Add(retryRewrite)
		r.cfg.Logger.Warn("the state log cannot be compacted", "err", err)
		return nil
	}
	if err != nil {
		return err
	}
	r.liveSize, r.compacted = r.log.sizeBytes(), now
	r.backlog = backlog{} // the new log includes it
	return nil
}

// maxLogSize returns the size at which the log is compacted. The caller holds mu.
func (r *Replica) maxLogSize(now time.Time) int64 {
	if now.Sub(r.compacted) < compactEvery {
		return compactFactor * r.liveSize
	}
	return r.liveSize + r.liveSize*compactSlack/100
}
