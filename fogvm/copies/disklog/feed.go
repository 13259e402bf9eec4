package disklog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/wakeup"
)

// feed streams to one member. It first sends what differs, and the pages of spilled writes, from the
// live disks. These may be newer than the queued writes that follow. So the next commit is at a position
// after the last read, where the queued writes have made the follower's content exact.
type feed struct {
	*sender
	l        *Log
	to       rules.Member
	wakeUp   chan struct{}
	needed   chan struct{}  // isSpare has turned false
	limiter  *rate.Limiter  // nil: no bound
	sizes    [Disks]int64   // of the last shape that was sent
	exactAt  rules.Position // earlier commits are left out
	pingedAt time.Time

	// Protected by Log.mu.
	queue        []*entry
	queued       int64
	unmarked     int64 // bytes that were queued since the last commit
	marked       rules.Position
	spilled      map[extent]*pageSet
	spilledBytes int64
	spilledShape *shape
	spills       int
	uncompared   int64
	unacked      []sentMark
	taken, acked int64 // bytes from the queue: in all, and up to the last ack
	streaming    bool
	isSpare      bool // no flush needed its last ack
	lag          lag
	rests        bool
	changedAt    time.Time // of the guest's last write, or the feed's start
	restedAt     time.Time // the end of the last rest
	// free is what the guest has written, and the feed may therefore send beyond its speed.
	free int64
	// losing says that the guest writes faster than the feed catches up. The guest may then write
	// credit bytes, which grows by half of what the feed sends.
	losing    bool
	credit    int64
	lastRound int64
}

// Feed implements Control.
func (l *Log) Feed(ctx context.Context, to rules.Member, conn io.ReadWriteCloser, speed int64) error {
	f := &feed{sender: newSender(ctx, conn), l: l, to: to, wakeUp: make(chan struct{}, 1), needed: make(chan struct{}, 1), spilled: map[extent]*pageSet{}}
	f.changedAt = f.began
	if speed > 0 {
		f.limiter = rate.NewLimiter(rate.Limit(speed), 2*blockSize)
	}
	l.mu.Lock()
	err, s, at := l.err, l.shape, l.position
	if err == nil {
		if i := slices.IndexFunc(l.feeds, func(o *feed) bool { return o.to.Node == to.Node }); i >= 0 {
			l.feeds[i].cancel(errors.New("a newer stream to the same node has replaced this one"))
			l.feeds = slices.Delete(l.feeds, i, i+1)
		}
		l.feeds = append(l.feeds, f)
		l.running.Add(1)
		l.wakeWaiters()
	}
	l.mu.Unlock()
	if err != nil {
		f.cancel(err)
		conn.Close()
		return err
	}
	defer l.running.Done()
	var comparing sync.WaitGroup
	defer comparing.Wait()
	comparing.Go(func() { l.compareInBackground(f.ctx) })
	return f.run(f.noteAck, func() error {
		defer f.leave()
		if err := f.catchUp(s, at); err != nil {
			return err
		}
		return f.stream()
	})
}

func (f *feed) leave() {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	f.l.feeds = slices.DeleteFunc(f.l.feeds, func(o *feed) bool { return o == f })
	f.l.wakeWaiters()
}

func (f *feed) link() Link {
	return Link{
		Member: f.to, Streaming: f.streaming, Silent: f.silence(), Idle: f.isIdle(), Rests: f.rests,
		BehindBytes: uint64(f.uncompared + f.spilledBytes + f.queued + f.taken - f.acked), SentBytes: f.sent.Load(),
	}
}

func (f *feed) noteAck(p rules.Position) error {
	l := f.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := context.Cause(f.ctx); err != nil {
		return err
	}
	if len(f.unacked) == 0 || f.unacked[0].position != p {
		return fmt.Errorf("%w: it acknowledges a commit that was not sent", errMalformed)
	}
	mark := f.unacked[0]
	f.unacked, f.acked = f.unacked[1:], mark.taken
	if mark.spills == f.spills {
		f.streaming, f.losing, f.lastRound = true, false, 0
	}
	wasSpare := f.isSpare
	if f.isSpare = l.rule.Confirms(l.acks, p, l.answered.lastOverdue()); wasSpare && !f.isSpare {
		wakeup.Send(f.needed)
	}
	if i := slices.IndexFunc(l.acks, func(a rules.Ack) bool { return a.Member.Node == f.to.Node }); i >= 0 {
		l.acks[i] = rules.Ack{Member: f.to, Position: p}
	} else {
		l.acks = append(l.acks, rules.Ack{Member: f.to, Position: p})
	}
	l.wakeWaiters()
	return nil
}

// catchUp sends what differs between the follower and the disks, which had this shape and position when
// the queue began.
func (f *feed) catchUp(s shape, at rules.Position) error {
	l := f.l
	w, err := f.greet(hello{Origin: l.origin, Epoch: at.Epoch})
	if err != nil {
		return err
	}
	l.mu.Lock()
	if l.position.Epoch != at.Epoch {
		l.mu.Unlock()
		return context.Cause(f.ctx)
	}
	req, related := w.differences(s, l.position)
	written := l.c.bounds.after(req.After)
	l.acks = slices.DeleteFunc(l.acks, func(a rules.Ack) bool {
		return a.Member.Node == f.to.Node && (a.Member.ID != w.ID || !w.Whole || w.Position.Before(a.Position))
	})
	l.mu.Unlock()
	if w.ID != f.to.ID {
		return errors.New("the node has another copy than the one that the stream is meant for")
	}
	if w.Whole && w.Position.Epoch == at.Epoch && req.After.Before(w.Position) && (related || !w.Position.Before(s.History[0].Start)) {
		return ErrAhead
	}
	f.sizes = s.Sizes
	return f.level(source{
		shape: s, files: l.disks, written: written,
		loadBlock: func(disk int, buf []byte, off, size int64) ([]byte, error) {
			return loadBlock(l.disks[disk], buf, off, size)
		},
		begin: func(x extent, remaining int) rules.Position {
			l.mu.Lock()
			defer l.mu.Unlock()
			f.uncompared, f.free = int64(remaining)*extentSize, 0
			if x.offset()+extentSize <= s.Sizes[x.disk()] {
				f.takeSpilled(x)
			}
			return l.c.bounds.of[x]
		},
		pace: f.pace,
	}, req)
}

// pace waits until the speed allows n more bytes.
func (f *feed) pace(n int) error {
	if f.limiter == nil || n == 0 {
		return nil
	}
	until := time.Now().Add(f.limiter.ReserveN(time.Now(), n).Delay())
	for time.Now().Before(until) {
		wakeup.Sleep(f.ctx, min(time.Until(until), heartbeat-time.Since(f.lastSent)))
		if err := f.keepAlive(); err != nil {
			return err
		}
	}
	return nil
}

// finishReading queues the first commit that may follow reads from the live disks. It waits for a running
// write, which a read may have seen.
func (f *feed) finishReading() {
	f.l.writing.take()
	defer f.l.writing.release()
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	f.exactAt, f.uncompared = f.l.position, 0
	if f.ctx.Err() == nil {
		f.marked = rules.Position{}
		f.mark()
	}
}

func (f *feed) stream() error {
	f.finishReading()
	tick := time.NewTicker(heartbeat)
	defer tick.Stop()
	for f.ctx.Err() == nil {
		batch, spilled, err := f.takeBatch()
		switch {
		case err != nil:
		case spilled:
			err = f.sendSpilled()
		case len(batch) > 0:
			err = f.sendBatch(batch)
		default:
			err = f.idle(tick.C)
		}
		if err != nil {
			return err
		}
		select {
		case <-tick.C:
			f.markNow()
		default:
		}
	}
	return context.Cause(f.ctx)
}

// markNow commits writes that the guest has not flushed. It reports whether there is anything to send.
func (f *feed) markNow() bool {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	if f.ctx.Err() == nil {
		f.mark()
	}
	return len(f.queue) > 0
}

// spareEvery is the least time between two commits for a standby that no flush has waited for. It then
// syncs once for several of a busy guest's flushes. If the faster standby hangs, one flush waits that long.
const spareEvery = 10 * time.Millisecond

func (f *feed) gatherCommits() {
	f.l.mu.Lock()
	isSpare := f.isSpare
	f.l.mu.Unlock()
	if pause := spareEvery - time.Since(f.lastSent); isSpare && pause > 0 {
		wakeup.WaitEither(f.ctx, time.After(pause), f.needed)
	}
}

func (f *feed) idle(tick <-chan time.Time) error {
	if err := f.out.Flush(); err != nil {
		return err
	}
	f.gatherCommits()
	select {
	case <-f.wakeUp:
	case <-f.ctx.Done():
	case <-tick:
		f.rest()
		if !f.markNow() {
			f.pingedAt = time.Now()
			return f.put(frame{kind: kindPing})
		}
	}
	return nil
}

// sendBatch sends entries. The frames of a commit's entry follow the commit.
func (f *feed) sendBatch(batch []*entry) error {
	for _, e := range batch {
		if e.shape != nil {
			f.sizes = e.shape.Sizes
		}
		if e.mark.Epoch != 0 {
			if err := f.put(positionFrame(kindCommit, e.mark)); err != nil {
				return err
			}
		}
		if _, err := f.out.Write(e.encoded); err != nil {
			return err
		}
	}
	return nil
}

// sendSpilled sends the spilled pages once, from the live disks.
func (f *feed) sendSpilled() error {
	l := f.l
	l.mu.Lock()
	round := sortExtents(slices.Collect(maps.Keys(f.spilled)))
	f.losing = f.losing || f.lastRound > 0 && f.spilledBytes >= f.lastRound
	f.lastRound = f.spilledBytes
	l.mu.Unlock()
	for i := 0; i == 0 || i < len(round); i++ {
		var pages *pageSet
		l.mu.Lock()
		s := f.spilledShape
		f.spilledShape = nil
		if i < len(round) {
			pages = f.takeSpilled(round[i])
		}
		l.mu.Unlock()
		if s != nil {
			f.sizes = s.Sizes
			if err := f.put(jsonFrame(kindShape, s)); err != nil {
				return err
			}
		}
		if pages != nil {
			if err := f.sendPages(round[i], pages); err != nil {
				return err
			}
		}
	}
	f.finishReading()
	return nil
}

func (f *feed) sendPages(x extent, pages *pageSet) error {
	for i := int64(0); i < extentSize/pageSize; i++ {
		if !pages.has(i) {
			continue
		}
		off := x.offset() + i*pageSize
		for (i+1)%(blockSize/pageSize) != 0 && pages.has(i+1) {
			i++
		}
		content := f.block[:min(x.offset()+(i+1)*pageSize, f.sizes[x.disk()])-off]
		if _, err := f.l.disks[x.disk()].ReadAt(content, off); err != nil {
			return err
		}
		f.encoded = appendContent(f.encoded[:0], x.disk(), content, off, false)
		n, err := f.out.Write(f.encoded)
		if err != nil {
			return err
		}
		f.l.mu.Lock()
		free := min(f.free, int64(n))
		f.free -= free
		f.grantCredit(int64(n))
		f.l.mu.Unlock()
		if err := errors.Join(f.pace(n-int(free)), f.keepAlive()); err != nil {
			return err
		}
	}
	return nil
}
