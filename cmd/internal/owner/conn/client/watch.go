package client

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// Waiting is one call of Watch or await.Until. Its methods arm timers, so that a condition that depends on
// time is checked again when that time comes.
type Waiting struct {
	Begun time.Time
	c     *Client
	judge failureJudge
	alarm time.Time // the earliest time that the latest check asked for; may be zero
}

// Passed reports whether d has passed since a time.
func (w *Waiting) Passed(since time.Time, d time.Duration) bool {
	if time.Since(since) >= d {
		return true
	}
	w.CheckAgainAt(since.Add(d))
	return false
}

// CheckAgainAt repeats the check by that time, even if nothing changes.
func (w *Waiting) CheckAgainAt(at time.Time) {
	if w.alarm.IsZero() || at.Before(w.alarm) {
		w.alarm = at
	}
}

// HasFailed reports whether the instance's release has failed for good. An app that is restarted until its
// database answers gets some time first.
func (w *Waiting) HasFailed(i api.Instance) bool {
	now := time.Now()
	failed := w.judge.hasFailed(i, now)
	for _, end := range []time.Time{w.judge.failing.Add(claimGrace), w.judge.failing.Add(RestartGrace)} {
		if i.Status == api.StatusFailure && end.After(now) {
			w.CheckAgainAt(end)
		}
	}
	return failed && !w.MayBeMended(i)
}

// Watch calls check until it is done: at once, and again when the instance or the
// holders of its pack change. With the id "", it calls check when any instance changes.
func (c *Client) Watch(ctx context.Context, id string, check func(*Waiting) (done bool, err error)) error {
	return c.watch(ctx, watched{instance: id}, check)
}

// WatchSwarm is Watch for all instances and all nodes.
func (c *Client) WatchSwarm(ctx context.Context, check func(*Waiting) (done bool, err error)) error {
	return c.watch(ctx, watched{nodes: true}, check)
}

// watched selects the changes that end the pause of a wait.
type watched struct {
	instance string // "" means all
	nodes    bool
}

func (c *Client) watch(ctx context.Context, what watched, check func(*Waiting) (done bool, err error)) error {
	now := time.Now()
	w := &Waiting{Begun: now, c: c}
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	changed := make(chan struct{}, 1)
	recheck := time.NewTicker(eventsSilence)
	defer recheck.Stop()
	for first := true; ; first = false {
		w.alarm = time.Time{}
		if done, err := check(w); done || err != nil {
			return err
		}
		if first {
			following.Go(func() { c.followChanges(ctx, what, changed, recheck) })
		}
		var alarm <-chan time.Time
		if !w.alarm.IsZero() {
			alarm = time.After(time.Until(w.alarm))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-alarm:
		case <-recheck.C:
		}
	}
}

const (
	// maxStreams limits the streams of events, and those of logs. That leaves room for requests: a node serves only 32 connections of one client.
	maxStreams = 12
	// ReopenPause is the time between two attempts to open a stream of events.
	ReopenPause = 500 * time.Millisecond
	// A wait reads the state again after such a silence, because a stream may be dead without a sign. The shorter time
	// applies until a stream has sent its first event.
	statusSilence = 30 * time.Second
	eventsSilence = 2 * time.Second
)

// ReserveLogStream reports whether one more log may be followed on a node. If not, the caller must poll, so that
// requests still get a connection. Call release in both cases.
func (c *Client) ReserveLogStream(node stmt.Key) (ok bool, release func()) {
	value, _ := c.logStreams.LoadOrStore(node, new(atomic.Int32))
	open := value.(*atomic.Int32)
	if open.Add(1) > maxStreams {
		open.Add(-1)
		return false, func() {}
	}
	return true, func() { open.Add(-1) }
}

// followChanges signals changed whenever the instance may have changed, until ctx ends. Each end of
// a stream counts as a change. So nothing is missed while no stream is open, a node that gives this
// caller no stream is polled, and the caller's own request reports a node that is gone.
func (c *Client) followChanges(ctx context.Context, what watched, changed chan<- struct{}, recheck *time.Ticker) {
	follow := func() error {
		defer c.streams.Add(-1)
		if c.streams.Add(1) > maxStreams {
			return errors.New("too many waits have a stream")
		}
		defer recheck.Reset(eventsSilence)
		event := func(api.Event) error {
			recheck.Reset(statusSilence)
			wakeup.Send(changed)
			return nil
		}
		if what.nodes {
			return c.API().SwarmEvents(ctx, event)
		}
		return c.API().StatusEvents(ctx, what.instance, event)
	}
	for {
		err := follow()
		if !wakeup.Sleep(ctx, ReopenPause) {
			return
		}
		c.cfg.Logger.Debug("no stream of events", "err", err)
		wakeup.Send(changed)
	}
}
