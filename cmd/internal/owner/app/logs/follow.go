package logs

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

// Follow calls line with the last tail lines of a slot's current release and with each new line,
// across releases, restarts and moves. It returns line's error, or nil when ctx ends or the instance
// is deleted.
func Follow(ctx context.Context, swarm client.Follower, id string, slot, tail int, line func(api.LogLine) error) error {
	return newLogFollower(id, slot, line).run(ctx, swarm, func(i api.Instance) api.LogOptions { return api.LogOptions{Tail: tail, Pack: i.Pack} })
}

// logCursor is how far a source has been read.
type logCursor struct {
	last   time.Time // of the latest line that has a time
	recent []string  // the latest lines without a time, by which their repetition is recognised
	wanted bool      // the node holds the slot
	active bool      // a goroutine reads the source
}

const maxRecentLines = 200

func (c *logCursor) advance(l api.LogLine) {
	if l.Time.IsZero() {
		c.recent = append(c.recent[max(0, len(c.recent)-maxRecentLines):], l.Text)
	} else {
		c.last, c.recent = l.Time, nil
	}
}

// logFollower reads the log of each node that holds a slot, for as long as the node does.
type logFollower struct {
	id   string
	slot int // negative: all

	mu      sync.Mutex // also held during calls of line
	line    func(api.LogLine) error
	cursors map[logSource]*logCursor
}

func newLogFollower(id string, slot int, line func(api.LogLine) error) *logFollower {
	return &logFollower{id: id, slot: slot, line: line, cursors: map[logSource]*logCursor{}}
}

func (f *logFollower) cursor(s logSource) *logCursor {
	if f.cursors[s] == nil {
		f.cursors[s] = &logCursor{}
	}
	return f.cursors[s]
}

// run follows until ctx ends, the instance is deleted or line fails. first selects the lines of
// a source of which none has been read yet.
func (f *logFollower) run(ctx context.Context, swarm client.Follower, first func(api.Instance) api.LogOptions) error {
	err := client.KeepFollowing(ctx, swarm, func(ctx context.Context, c *client.Client, _ api.Node) error { return f.runWith(ctx, c, first) })
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// runWith is the part of run that one connection lasts.
func (f *logFollower) runWith(ctx context.Context, c *client.Client, first func(api.Instance) api.LogOptions) error {
	ctx, stop := context.WithCancelCause(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer stop(nil)
	for _, cursor := range f.cursors {
		cursor.active = false
	}
	for warned := false; ; {
		_, err := await.Until(ctx, c, f.id, func(_ *client.Waiting, i api.Instance) (bool, error) {
			warned = false
			for _, s := range f.updateSources(i) {
				reading.Go(func() { f.followSource(ctx, c, stop, s, first(i)) })
			}
			return false, nil
		})
		isAbsent := api.ExitCode(err) == api.ExitNotFound
		if isAbsent {
			err = c.ConfirmGone(ctx, f.id, nil)
		}
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err == nil:
			progress.Note(ctx, client.KindSilent, "the instance was deleted")
			return nil
		case !isAbsent && client.IsSilence(err):
			return err
		case !warned:
			progress.Warn(ctx, client.KindSilent, "%v; form keeps trying", err)
			warned = true
		}
		wakeup.Sleep(ctx, client.FollowPause)
	}
}

// updateSources notes which nodes hold the slots, and returns the sources that need a reader.
func (f *logFollower) updateSources(i api.Instance) (fresh []logSource) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.cursors {
		c.wanted = false
	}
	for _, r := range i.Replicas {
		if f.slot >= 0 && r.Slot != f.slot || r.Live == "dead" {
			continue
		}
		s := logSource{r.Node, r.Slot}
		c := f.cursor(s)
		if !c.active {
			fresh = append(fresh, s)
		}
		c.wanted, c.active = true, true
	}
	return fresh
}

func (f *logFollower) followSource(ctx context.Context, c *client.Client, stop context.CancelCauseFunc, s logSource, first api.LogOptions) {
	for {
		err := f.readSource(ctx, c, stop, s, first)
		if api.ExitCode(err) == api.ExitNotAllowed {
			stop(err)
		}
		c.Logger().Debug("log stream ended", "instance", f.id, "slot", s.slot, "err", err) // normal at a move
		if !wakeup.Sleep(ctx, client.FollowPause) {
			return
		}
		f.mu.Lock()
		cursor := f.cursor(s)
		wanted := cursor.wanted
		cursor.active = wanted
		f.mu.Unlock()
		if !wanted {
			return
		}
	}
}

// readSource reads one stream, from where the last one has ended.
func (f *logFollower) readSource(ctx context.Context, c *client.Client, stop context.CancelCauseFunc, s logSource, o api.LogOptions) error {
	f.mu.Lock()
	cursor := f.cursor(s)
	repeated := slices.Clone(cursor.recent)
	if len(repeated) > 0 {
		o = api.LogOptions{Tail: len(repeated)}
	} else if !cursor.last.IsZero() {
		o = api.LogOptions{Since: cursor.last.Add(time.Nanosecond)}
	}
	f.mu.Unlock()
	mayFollow, release := c.ReserveLogStream(s.node)
	defer release()
	o.Slot, o.Follow = s.slot, mayFollow // without a stream, followSource asks again after a pause
	return c.ReplicaLog(ctx, s.node, f.id, o, func(l api.LogLine) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if at := slices.Index(repeated, l.Text); at >= 0 && l.Time.IsZero() {
			repeated = repeated[at+1:]
			return nil
		}
		repeated, l.Slot = nil, s.slot
		cursor.advance(l)
		err := f.line(l)
		if err != nil {
			stop(err)
		}
		return err
	})
}
