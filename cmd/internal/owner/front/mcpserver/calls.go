package mcpserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// Many clients cancel a request after 60 seconds, despite progress. A cancellation has no code for its reason, so
	// only its time tells that timeout from a person who wants the call to end.
	clientTimeoutFrom  = 58 * time.Second
	clientTimeoutUntil = 62 * time.Second
	// At most maxKeptCalls outlive their requests. Each result stays for resultLifetime.
	maxKeptCalls   = 32
	resultLifetime = 30 * time.Minute
)

// arrivalKey marks the time of a request in its context. The SDK may ask the person before it calls a tool again.
type arrivalKey struct{}

// call is one run of a tool. Several requests may wait for it.
type call struct {
	key     string // the tool and its input, without the time limits
	changes bool   // only such a call outlives its request; a read is simply repeated
	files   uint64 // see stampFiles
	began   time.Time
	report  *report
	cancel  context.CancelFunc
	done    chan struct{} // closed once out and err are set
	out     outcome
	err     error

	// calls.mu protects the rest.
	ended             time.Time
	requests, waiting int
	isKept            bool // it counts against maxKeptCalls
	isOwed            bool // its latest request has ended without the result
	isAnnounced       bool // the AI agent has been told that it goes on
	isOvertaken       bool // a later change has begun, and the AI agent may not know of this one
}

// calls are those that run, and those whose result the AI agent has yet to get.
type calls struct {
	running sync.WaitGroup
	mu      sync.Mutex
	list    []*call
}

// joinOrStart returns the earlier call that fresh repeats, or else starts fresh. turn counts the call's requests.
func (cs *calls) joinOrStart(ctx context.Context, fresh *call, run func(context.Context) (outcome, error)) (c *call, turn int, isOutdated bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.list = slices.DeleteFunc(cs.list, func(o *call) bool { return !o.ended.IsZero() && time.Since(o.ended) > resultLifetime })
	for _, o := range cs.list {
		// Some clients give up without a cancellation. Equal calls that start together are meant to run twice.
		if o.changes && o.key == fresh.key && (o.isKept || time.Since(o.began) >= clientTimeoutFrom) && (c == nil || !c.isOwed) {
			c = o
		}
	}
	if c == nil {
		for _, o := range cs.list {
			o.isOvertaken = o.isOvertaken || fresh.changes && !o.isAnnounced
		}
		c, cs.list = fresh, append(cs.list, fresh)
		ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
		cs.running.Go(func() {
			defer c.cancel()
			c.out, c.err = run(ctx)
			cs.mu.Lock()
			defer cs.mu.Unlock()
			c.ended = time.Now()
			close(c.done)
		})
	}
	c.requests, c.waiting, c.isOwed = c.requests+1, c.waiting+1, false
	return c, c.requests, c.isOvertaken || c.files != fresh.files
}

// keep lets a call outlive a request. It never makes room, because the repeat of a dropped call would run again.
func (cs *calls) keep(c *call, turn int, announces bool) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if !c.changes || !c.isKept && lists.Count(cs.list, func(o *call) bool { return o.isKept }) >= maxKeptCalls {
		return false
	}
	if announces && turn == 1 { // the AI agent has begun the other changes while it waited for this one
		c.isOvertaken = false
	}
	c.isKept, c.isOwed, c.isAnnounced = true, c.isOwed || turn == c.requests, c.isAnnounced || announces
	return true
}

// leave ends and forgets a call once nobody wants its result, or its latest request has got that.
func (cs *calls) leave(c *call, turn int) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c.waiting--; !c.isOwed && (c.waiting == 0 || turn == c.requests && !c.ended.IsZero()) {
		c.cancel()
		cs.list = slices.DeleteFunc(cs.list, func(o *call) bool { return o == c })
	}
}

// await returns the result of a call to one request. With a patience above 0, it may fail with codes.StillRunning.
func (cs *calls) await(ctx context.Context, c *call, turn int, patience time.Duration) (outcome, error) {
	defer cs.leave(c, turn)
	arrived := ctx.Value(arrivalKey{}).(time.Time)
	mayTimeOut := func() bool {
		return time.Since(arrived) >= clientTimeoutFrom && time.Since(arrived) <= clientTimeoutUntil
	}
	var impatient <-chan time.Time
	if patience > 0 {
		impatient = time.After(patience - time.Since(arrived))
	}
	for ctx.Err() == nil {
		select {
		case <-c.done:
			// A result that crossed the client's timeout would be lost, and the repeat would run again.
			if !c.changes || !mayTimeOut() || wakeup.Sleep(ctx, clientTimeoutUntil-time.Since(arrived)) {
				return c.out, c.err
			}
		case <-impatient:
			if cs.keep(c, turn, true) {
				return outcome{}, codes.StillRunning.Wrap(usererr.Errorf(api.ExitTimeout, "the call has not ended yet, and goes on").
					Hint("repeat it with the same arguments to get its result; it will not run twice"))
			}
		case <-ctx.Done():
		}
	}
	if mayTimeOut() {
		cs.keep(c, turn, false)
	}
	return outcome{}, ctx.Err()
}
