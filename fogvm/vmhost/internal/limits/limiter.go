package limits

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/internal/wakeup"
)

// Limiter enforces the limits of one shim's guest, across its reboots. It is safe for concurrent use.
type Limiter struct {
	run      string
	changed  chan struct{} // wakes Enforce; buffered
	finished chan struct{}

	mu      sync.Mutex
	since   time.Time
	current update
	use     Rates
	queue   []entry        // not saved yet
	first   uint64         // the entries before queue[0]; a mark counts entries
	sent    uint64         // the highest mark that any stream has sent
	stream  *limiterStream // the newest; nil: none
}

// entry is a flow, or stands for those that were dropped from its Start to its Seen.
type entry struct {
	guestnet.Flow
	dropped bool
}

type limiterStream struct {
	conn  net.Conn
	wake  chan struct{} // buffered
	ended chan struct{}
}

// maxQueue limits the flows that wait for formd to 9 MiB of memory.
const maxQueue = 64 << 10

// NewLimiter returns a Limiter with the limits that apply until formd sends others; nil: none.
func NewLimiter(first *Limits) *Limiter {
	g := &Limiter{run: rand.Text(), changed: make(chan struct{}, 1), finished: make(chan struct{})}
	g.apply(update{Limits: first})
	return g
}

// NetworkLimits returns the limits for a new network.
func (g *Limiter) NetworkLimits() guestnet.Limits { return g.lastUpdate().Limits.ofNetwork() }

func (g *Limiter) lastUpdate() update {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.current
}

func (g *Limiter) apply(u update) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.current = u
	if u.Limits == nil {
		g.since = time.Time{}
	} else if g.since.IsZero() {
		g.since = time.Now()
	}
	if u.Saved > g.first && u.Saved <= g.sent {
		g.queue, g.first = append([]entry(nil), g.queue[u.Saved-g.first:]...), u.Saved
	}
	wakeup.Send(g.changed)
}

// AddFlow is the guestnet.Config.OnFlow of the guest. It ignores the flows of a guest without limits.
func (g *Limiter) AddFlow(f guestnet.Flow) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.current.Limits == nil {
		return
	}
	switch n := len(g.queue); {
	case n < maxQueue:
		g.queue = append(g.queue, entry{Flow: f})
	case g.queue[n-1].dropped && (g.first+uint64(n) > g.sent || n >= 2*maxQueue):
		g.queue[n-1].Seen = f.Seen
	default:
		g.queue = append(g.queue, entry{guestnet.Flow{Start: f.Seen, Seen: f.Seen}, true})
	}
	g.wakeStream()
}

// wakeStream needs mu.
func (g *Limiter) wakeStream() {
	if g.stream != nil {
		wakeup.Send(g.stream.wake)
	}
}

func (g *Limiter) setUse(use Rates) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.use != use {
		g.use = use
		g.wakeStream()
	}
}

// Serve talks to a Sharer until c or ctx ends, or until Finish. It closes c.
func (g *Limiter) Serve(ctx context.Context, c net.Conn) {
	var reading sync.WaitGroup
	defer reading.Wait()
	defer c.Close()
	lines, out := newLineReader(c), json.NewEncoder(c)
	g.mu.Lock()
	greeting := hello{g.run, g.since}
	g.mu.Unlock()
	var first update
	if out.Encode(greeting) != nil || lines.next(&first) != nil {
		return // formd is gone, or has another stream to this shim
	}
	g.apply(first)
	s := &limiterStream{c, make(chan struct{}, 1), make(chan struct{})}
	defer close(s.ended)
	g.mu.Lock()
	if g.stream != nil {
		g.stream.conn.Close()
	}
	g.stream = s
	g.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reading.Go(func() {
		defer cancel()
		for u := (update{}); lines.next(&u) == nil; u = (update{}) {
			g.apply(u)
		}
	})
	g.sendReports(ctx, out, s.wake)
}

// reportPause collects flows for the next report.
const reportPause = 20 * time.Millisecond

func (g *Limiter) sendReports(ctx context.Context, out *json.Encoder, wake <-chan struct{}) {
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	for mark := uint64(0); ; {
		finished := wakeup.IsClosed(g.finished) // first, so that no flow follows the last report
		r := g.reportAfter(mark)
		if mark, r.Last = r.Mark, finished && !r.More; out.Encode(r) != nil || r.Last {
			return
		}
		if r.More {
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-g.finished:
		case <-beat.C:
		case <-wake:
			wakeup.Sleep(ctx, reportPause)
		}
	}
}

func (g *Limiter) reportAfter(mark uint64) report {
	g.mu.Lock()
	defer g.mu.Unlock()
	mark = max(mark, g.first)
	waiting := g.queue[mark-g.first:]
	n := min(len(waiting), flowsPerReport)
	r := report{Mark: mark + uint64(n), More: n < len(waiting), Use: g.use}
	g.sent = max(g.sent, r.Mark)
	for _, e := range waiting[:n] {
		if e.dropped {
			r.Dropped = append(r.Dropped, span{e.Start, e.Seen})
		} else {
			r.Flows = append(r.Flows, e.Flow)
		}
	}
	return r
}

// finishTimeout limits the wait for a formd that does not read.
const finishTimeout = 2 * time.Second

// Finish sends the last flows to formd, if that is connected. Call it once, after the last network has ended.
func (g *Limiter) Finish() {
	close(g.finished)
	g.mu.Lock()
	s := g.stream
	g.mu.Unlock()
	if s == nil {
		return
	}
	wakeup.WaitAtMost(finishTimeout, s.ended)
}
