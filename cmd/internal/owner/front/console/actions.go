package console

import (
	"context"
	"net/http"
	"slices"
	"sync"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
)

// An action outlives its page. Another open page takes it over, or else the next that opens,
// so that nobody misses a failure.

const (
	maxKeptFrames = 200 // of one action
	maxAbandoned  = 32
)

// action is one call of a route of that kind. It is safe for concurrent use.
type action struct {
	title string

	mu      sync.Mutex
	frames  []Frame       // the latest
	sent    int           // the number of frames so far
	changed chan struct{} // closed at the next frame
}

func newAction(title string) *action { return &action{title: title, changed: make(chan struct{})} }

func (a *action) add(f Frame) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if f.Progress != nil && (f.Progress.Type == progress.TypeBytes || f.Progress.Type == progress.TypeOutput) {
		return // so many that they would displace the steps
	}
	f.Result = nil // it may be a ticket, and no other page could use it
	a.frames, a.sent = append(a.frames[max(0, len(a.frames)+1-maxKeptFrames):], f), a.sent+1
	close(a.changed)
	a.changed = make(chan struct{})
}

// since returns the kept frames after the first n, and the n of the next call.
func (a *action) since(n int) (frames []Frame, next int, changed <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.frames[max(0, len(a.frames)-(a.sent-n)):]), a.sent, a.changed
}

// replay sends the action's title and frames to a page, until the action or the socket ends.
func (a *action) replay(open context.Context, page *socket) {
	frames, n, changed := a.since(0)
	frames = slices.Insert(frames, 0, Frame{Result: a.title})
	for {
		for _, f := range frames {
			if page.send(f) != nil || f.Done {
				return
			}
		}
		if !wakeup.Wait(open, changed) {
			return
		}
		frames, n, changed = a.since(n)
	}
}

// abandoned has the actions whose end no page has seen or awaits, oldest first. It is safe for concurrent use.
type abandoned struct {
	mu      sync.Mutex
	actions []*action
	changed chan struct{} // closed when actions next changes; nil while no page waits for that
}

// notify wakes the pages that wait. The caller holds mu.
func (b *abandoned) notify() {
	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}

func (b *abandoned) add(a *action) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.actions = append(b.actions[max(0, len(b.actions)+1-maxAbandoned):], a)
	b.notify()
}

func (b *abandoned) take() (a *action) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.actions) > 0 {
		a, b.actions = b.actions[0], b.actions[1:]
		b.notify()
	}
	return a
}

func (b *abandoned) count() (n int, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.changed == nil {
		b.changed = make(chan struct{})
	}
	return len(b.actions), b.changed
}

// abandonUnlessSeen waits for the socket's end, and then offers the action to other pages unless this one has confirmed
// its last frame. A successful write proves nothing, because the page may already be gone.
func (c *Console) abandonUnlessSeen(open context.Context, page *socket, a *action) {
	<-open.Done()
	if !page.sawEnd.Load() {
		c.abandoned.add(a)
	}
}

// followAbandoned sends a page the number of abandoned actions, at once and after each change.
func (c *Console) followAbandoned(w http.ResponseWriter, r *http.Request, s *session) {
	c.withSocket(w, r, s, func(open context.Context, page *socket, _ []byte) {
		page.startReading(open, "")
		for {
			n, changed := c.abandoned.count()
			if page.send(Frame{Result: n}) != nil { // the page is gone
				return
			}
			if !wakeup.Wait(open, changed) {
				return
			}
		}
	})
}

// resumeAction gives a page the oldest abandoned action. The first frame has its title as the result.
func (c *Console) resumeAction(w http.ResponseWriter, r *http.Request, s *session) {
	c.withSocket(w, r, s, func(open context.Context, page *socket, _ []byte) {
		page.startReading(open, "")
		a := c.abandoned.take()
		if a == nil { // another tab was faster
			c.sendLast(page, "resume", Frame{Done: true})
			return
		}
		a.replay(open, page)
		c.abandonUnlessSeen(open, page, a)
	})
}
