// Package pacer keeps bulk data to one peer from filling the queues on its way: those of the multiplexer, the
// socket and the uplink's router. Visitors, votes and probes would wait in them for seconds.
//
// A Pacer puts marks between the data, on a stream of their own, and the peer echoes them. An echo shows that the
// earlier data has arrived, and how long it has waited. The Pacer holds back what would wait too long.
//
// A second connection would not avoid the router's queue. A fixed speed would not do either, because few operators
// know their uplink, and it changes. Measuring takes up to 5 % of a far path. Backups to a bucket are not paced,
// because a bucket echoes nothing.
//
// Guarantees: small writes never wait. A peer that knows no echoes gets its data at once, and so does one whose
// echoes have stopped for longestWait. Its streams then have only their own flow control and deadlines.
package pacer

import (
	"context"
	"io"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// smallWrite covers a vote, an acknowledgement and a heartbeat.
	smallWrite  = 3 << 10
	longestWait = 5 * time.Second
	retryPause  = 30 * time.Second
	// drainEvery is how often a full path runs empty, to measure it. All pacers of a host do that at the same
	// moments, because they share its uplink.
	drainEvery = 5 * time.Second
)

// Echo serves the stream of a peer's Pacer, and closes it.
func Echo(c net.Conn) {
	defer c.Close()
	_, _ = io.CopyBuffer(c, c, make([]byte, 64)) // the Pacer sees any error too
}

// Pacer is safe for concurrent use.
type Pacer struct {
	start func()
	end   context.CancelFunc
	turn  chan struct{} // held by the writer that waits for room
	room  chan struct{} // wakes that writer
	due   chan struct{} // wakes the sender of marks

	mu                    sync.Mutex
	isOff                 bool // the peer sends no echoes
	window                window
	sent, marked, arrived int64 // bytes so far
	marks                 []mark
	isDraining            bool
	drainedAt, emptyAt    time.Time // when the last drain was due, and when it ended
}

// mark is one byte on the stream of echoes.
type mark struct {
	at          time.Time
	sent, ahead int64
}

// New returns a Pacer that calls open for a stream to Echo, once it has bulk data.
func New(open func(context.Context) (net.Conn, error)) *Pacer {
	ctx, end := context.WithCancel(context.Background())
	p := &Pacer{end: end, turn: make(chan struct{}, 1), room: make(chan struct{}, 1), due: make(chan struct{}, 1), window: window{bytes: firstWindow}}
	p.start = sync.OnceFunc(func() { go p.run(ctx, open) })
	return p
}

// Close ends the stream of echoes.
func (p *Pacer) Close() { p.end() }

// Write writes data to a stream of the peer. Once ctx has ended, it no longer waits.
func (p *Pacer) Write(ctx context.Context, to io.Writer, data []byte) (written int, err error) {
	if len(data) <= smallWrite {
		return to.Write(data)
	}
	for written < len(data) && err == nil {
		n := p.awaitRoom(ctx, len(data)-written)
		n, err = to.Write(data[written : written+n])
		written += n
		p.mu.Lock()
		p.wakeMarker()
		p.mu.Unlock()
	}
	return written, err
}

// awaitRoom returns how many of so many bytes the caller may write now.
func (p *Pacer) awaitRoom(ctx context.Context, wanted int) int {
	if !wakeup.Put(ctx, p.turn, struct{}{}) {
		return wanted
	}
	defer func() { <-p.turn }()
	p.mu.Lock()
	defer p.mu.Unlock()
	for ctx.Err() == nil && p.mustWait() {
		if now := time.Now().Truncate(drainEvery); !now.Equal(p.drainedAt) {
			p.isDraining, p.drainedAt = true, now
		}
		p.wakeMarker()
		p.mu.Unlock()
		var isSilent bool
		select {
		case <-p.room:
		case <-ctx.Done():
		case <-time.After(longestWait):
			isSilent = true
		}
		p.mu.Lock()
		p.isOff = p.isOff || isSilent
	}
	if p.isOff {
		return wanted
	}
	wanted = int(min(int64(wanted), p.window.piece()))
	// A far path takes its window during a whole round trip. Sent at once, most of it would wait in the queue.
	if due := p.emptyAt.Add(p.window.empty * time.Duration(p.sent-p.arrived) / time.Duration(p.window.bytes)); time.Until(due) > time.Millisecond {
		p.mu.Unlock()
		wakeup.Sleep(ctx, min(time.Until(due), longestWait))
		p.mu.Lock()
	}
	p.sent += int64(wanted)
	return wanted
}

// mustWait, wakeMarker and isMarkDue need p.mu.
func (p *Pacer) mustWait() bool {
	return !p.isOff && (p.isDraining || p.sent-p.arrived >= p.window.bytes)
}

func (p *Pacer) wakeMarker() {
	if p.isMarkDue() {
		p.start()
		wakeup.Send(p.due)
	}
}

func (p *Pacer) isMarkDue() bool {
	unmarked := p.sent - p.marked
	return unmarked >= p.window.piece() || p.isDraining && (unmarked > 0 || len(p.marks) == 0)
}

func (p *Pacer) run(ctx context.Context, open func(context.Context) (net.Conn, error)) {
	for {
		opening, cancel := context.WithTimeout(ctx, longestWait)
		c, err := open(opening)
		cancel()
		if err == nil {
			p.exchangeMarks(ctx, c)
		}
		p.reset(true)
		if !wakeup.Sleep(ctx, retryPause) {
			return
		}
		p.reset(false)
		if !wakeup.Wait(ctx, p.due) {
			return
		}
	}
}

func (p *Pacer) reset(isOff bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isOff, p.isDraining, p.marks, p.marked, p.arrived = isOff, false, nil, p.sent, p.sent
	wakeup.Send(p.room)
}

// exchangeMarks returns when the stream or ctx ends. It closes c.
func (p *Pacer) exchangeMarks(ctx context.Context, c net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	var sending sync.WaitGroup
	defer sending.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { c.Close() })
	sending.Go(func() {
		defer cancel()
		for ok := true; ok; ok = wakeup.Wait(ctx, p.due) {
			if !p.addMark() {
				continue
			}
			if _, err := c.Write([]byte{0}); err != nil {
				return
			}
		}
	})
	for echo := []byte{0}; ; {
		if _, err := io.ReadFull(c, echo); err != nil || !p.noteEcho() {
			return
		}
	}
}

func (p *Pacer) addMark() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	isDue := p.isMarkDue()
	if isDue {
		p.marks, p.marked = append(p.marks, mark{time.Now(), p.sent, p.sent - p.arrived}), p.sent
	}
	return isDue
}

// noteEcho reports false for the echo of a mark that was never sent.
func (p *Pacer) noteEcho() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.marks) == 0 {
		return false
	}
	m := p.marks[0]
	p.marks, p.arrived, p.isOff = p.marks[1:], m.sent, false
	if m.ahead == 0 {
		p.isDraining, p.emptyAt = false, time.Now()
	}
	p.window.noteEcho(time.Since(m.at), m.ahead, time.Now())
	p.wakeMarker()
	wakeup.Send(p.room)
	return true
}
