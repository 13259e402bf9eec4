// Package sleep has what a VM's shim and keeper need to let it sleep: the Gate, which orders requests and sleeps; the
// Image of its memory; and the Room that it needs on its host to wake.
//
// Guarantees: a VM never falls asleep under a request, except a Visit to a paused VM. No Image outlives its process, or
// can be read or changed without it.
package sleep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// Rule says when a VM sleeps. The zero value means never.
type Rule struct {
	After  time.Duration `json:"after,omitempty"` // without work
	Paused bool          `json:"paused,omitempty"`
}

// IsOn reports whether the VM may sleep.
func (r Rule) IsOn() bool { return r != Rule{} }

// Use is a kind of request.
type Use int

// The kinds of requests.
const (
	Visit Use = iota // work for the guest's programs
	Chore            // the host's own business with a running guest
	Copy             // needs QEMU, whose guest need not run
)

// ErrPaused is the answer to a Visit of a paused VM.
var ErrPaused = errors.New("its owner has paused it")

const (
	// Patience is how long a request waits for its VM to wake.
	Patience = 2 * time.Minute
	// LeastIdle replaces Rule.After in a Hurry.
	LeastIdle = 2 * time.Second
	hurryTime = 3 * time.Second
)

// Gate lets requests wait while their VM sleeps. The zero value is open, and has no rule.
type Gate struct {
	mu       sync.Mutex
	rule     Rule
	isClosed bool
	copies   bool // it is closed, but admits a Copy
	users    [Copy + 1]int
	caller   string // what has first asked the closed VM to run
	changed  chan struct{}

	workedAt, notBefore, hurriedAt time.Time
}

func (g *Gate) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

// await calls isDone with the lock, until it is true or ctx ends.
func (g *Gate) await(ctx context.Context, isDone func() bool) bool {
	for {
		g.mu.Lock()
		if isDone() {
			g.mu.Unlock()
			return true
		}
		if g.changed == nil {
			g.changed = make(chan struct{})
		}
		changed := g.changed
		g.mu.Unlock()
		if !wakeup.Wait(ctx, changed) {
			return false
		}
	}
}

// SetRule wakes a VM that is no longer paused, or may no longer sleep.
func (g *Gate) SetRule(r Rule) {
	g.update(func() {
		if !r.Paused && (g.rule.Paused || g.rule.After == 0 || r.After == 0) {
			g.workedAt = time.Now()
			g.call("its owner")
		}
		g.rule = r
	})
}

func (g *Gate) call(by string) {
	if g.isClosed {
		g.caller = cmp.Or(g.caller, by)
	}
}

// State returns the rule, and whether the VM sleeps, or is on its way into or out of a sleep.
func (g *Gate) State() (_ Rule, isClosed bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.rule, g.isClosed
}

// Enter waits until the VM can serve a request, and keeps it so until leave is called. by names the request for people.
// An open gate admits the request even if ctx has ended.
func (g *Gate) Enter(ctx context.Context, use Use, by string) (leave func(), err error) {
	g.update(func() {
		if use == Visit && g.rule.Paused {
			err = ErrPaused
		} else {
			g.users[use]++
			if use != Copy {
				g.call(by)
			}
		}
	})
	if err != nil {
		return nil, err
	}
	leave = func() {
		g.update(func() {
			g.users[use]--
			if use == Visit {
				g.workedAt = time.Now()
			}
		})
	}
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	if !g.await(ctx, func() bool { return !g.isClosed || use == Copy && g.copies }) {
		leave()
		return nil, fmt.Errorf("the VM has not woken in time; its host may lack the memory: %w", ctx.Err())
	}
	return leave, nil
}

// Knock wakes the VM unless it is paused. It does not count as work, so a VM that finds none soon sleeps again.
func (g *Gate) Knock(by string) {
	g.update(func() {
		if !g.rule.Paused {
			g.call(by)
		}
	})
}

// NoteWork makes the idle time begin anew.
func (g *Gate) NoteWork() { g.update(func() { g.workedAt = time.Now() }) }

// Postpone keeps the VM awake for so long, unless it is paused.
func (g *Gate) Postpone(d time.Duration) {
	g.update(func() { g.notBefore = time.Now().Add(max(d, time.Until(g.notBefore))) })
}

// Hurry tells that the host needs the memory. The caller repeats it while that lasts.
func (g *Gate) Hurry() { g.update(func() { g.hurriedAt = time.Now() }) }

// AwaitRule returns when the VM may sleep at all, or false when ctx ends.
func (g *Gate) AwaitRule(ctx context.Context) bool {
	return g.await(ctx, func() bool { return g.rule.IsOn() })
}

// IsDueWithin reports whether the VM should sleep after d, if nothing happens until then.
func (g *Gate) IsDueWithin(d time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isDue(time.Now().Add(d))
}

func (g *Gate) isDue(at time.Time) bool {
	after := g.rule.After
	if time.Since(g.hurriedAt) < hurryTime {
		after = min(after, LeastIdle)
	}
	isIdle := after > 0 && g.users[Visit] == 0 && at.Sub(g.workedAt) >= after && !at.Before(g.notBefore)
	return !g.isClosed && g.users[Chore]+g.users[Copy] == 0 && (isIdle || g.rule.Paused)
}

// TryClose closes the gate if the VM should sleep now.
func (g *Gate) TryClose() (closed bool) {
	g.update(func() {
		if closed = g.isDue(time.Now()); closed {
			g.isClosed = true
		}
	})
	return closed
}

// AwaitRequest returns when something needs the closed VM, or false when ctx ends.
func (g *Gate) AwaitRequest(ctx context.Context) bool {
	return g.await(ctx, func() bool { return g.caller != "" || g.users[Copy] > 0 })
}

// ServeCopies admits each Copy to a VM whose memory is loaded. It returns true as soon as the guest must run, and false
// when the last Copy has left.
func (g *Gate) ServeCopies(ctx context.Context) (mustRun bool) {
	g.update(func() { g.copies = g.caller == "" })
	defer g.update(func() { g.copies = false })
	g.await(ctx, func() bool {
		mustRun = g.caller != ""
		g.copies = !mustRun && g.users[Copy] > 0
		return !g.copies
	})
	return mustRun
}

// Open admits all requests, and returns what has woken the VM, if anything.
func (g *Gate) Open() (by string) {
	g.update(func() { by, g.caller, g.isClosed = g.caller, "", false })
	return by
}
