package disklog

import (
	"errors"
	"math/bits"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/wakeup"
)

// queueLimit bounds the writes that wait in memory for one feed. The feeds share the writes, so it bounds
// their sum too. A feed beyond it remembers only which pages have changed. Tests lower it.
var queueLimit int64 = 32 << 20

const (
	entryCost = 128 // what an entry counts besides its frames
	// markEvery is the most bytes between two commits of a guest that does not flush.
	markEvery = 4 << 20
	// maxUnacked ends a feed whose follower reads commits and never acknowledges them.
	maxUnacked = 1 << 16
)

// entry is an element of a feed's queue. It is never modified once it is queued.
type entry struct {
	encoded []byte
	disk    int
	off, n  int64          // the range that changes, within one extent
	shape   *shape         // a new shape
	mark    rules.Position // a commit, if not zero
}

// pageSet has one bit for each page of an extent.
type pageSet [extentSize / pageSize / 64]uint64

func (p *pageSet) has(i int64) bool { return p[i/64]>>(i%64)&1 != 0 }

func (p *pageSet) bytes() (n int64) {
	for _, word := range p {
		n += int64(bits.OnesCount64(word)) * pageSize
	}
	return n
}

type sentMark struct {
	position rules.Position
	taken    int64 // feed.taken at that time
	spills   int
}

// enqueue, mark and spill are called with Log.mu held.
func (f *feed) enqueue(e *entry) {
	cost := int64(len(e.encoded)) + entryCost
	f.queue = append(f.queue, e)
	f.queued += cost
	f.unmarked += cost
	if e.n > 0 {
		cost, f.changedAt = max(cost, pageSize), time.Now()
		f.free = min(f.free+cost, queueLimit)
		f.credit = max(f.credit-cost, -queueLimit/8)
	}
	if f.queued > queueLimit+f.l.burstLimit() {
		f.spill()
	}
	// A small write waits for its commit, so that both travel in one piece.
	if e.n == 0 || f.queued >= blockSize || !f.streaming || f.rests {
		f.endRest()
		wakeup.Send(f.wakeUp)
	}
}

// mark queues a commit at the present position, unless there is one.
func (f *feed) mark() {
	if f.marked != f.l.position {
		f.marked = f.l.position
		f.enqueue(&entry{mark: f.marked})
		f.unmarked = 0
	}
}

// spill replaces the queue by the set of pages that it changes.
func (f *feed) spill() {
	for _, e := range f.queue {
		if e.shape != nil {
			f.spilledShape = e.shape
		}
		if e.n == 0 {
			continue
		}
		x := extentAt(e.disk, e.off)
		pages := f.spilled[x]
		if pages == nil {
			pages = new(pageSet)
			f.spilled[x] = pages
		}
		for i := (e.off - x.offset()) / pageSize; x.offset()+i*pageSize < e.off+e.n; i++ {
			if !pages.has(i) {
				pages[i/64] |= 1 << (i % 64)
				f.spilledBytes += pageSize
			}
		}
	}
	f.queue, f.queued, f.streaming, f.marked = nil, 0, false, rules.Position{}
	f.spills++
	wakeup.Send(f.wakeUp)
	f.l.wakeWaiters()
}

func (f *feed) takeSpilled(x extent) *pageSet {
	pages := f.spilled[x]
	if pages != nil {
		f.spilledBytes -= pages.bytes()
		delete(f.spilled, x)
	}
	return pages
}

// takeBatch takes entries from the queue, unless spilled pages must go first. Of several commits it keeps
// the last, so a follower that is behind syncs less often.
func (f *feed) takeBatch() (batch []*entry, spilled bool, err error) {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	if len(f.spilled) > 0 || f.spilledShape != nil {
		return nil, true, nil
	}
	if len(f.unacked) > maxUnacked {
		return nil, false, errors.New("the standby does not acknowledge its commits")
	}
	n, last, wasFull := 0, -1, f.queued >= queueLimit/2
	var size int64
	for ; n < len(f.queue) && size < queueLimit/32; n++ {
		size += int64(len(f.queue[n].encoded)) + entryCost
		if f.queue[n].mark.Epoch != 0 {
			last = n
		}
	}
	for i, e := range f.queue[:n] {
		f.taken += int64(len(e.encoded))
		if e.mark.Epoch == 0 {
			batch = append(batch, e)
		} else if (i == last || e.encoded != nil) && !e.mark.Before(f.exactAt) {
			batch = append(batch, e)
			f.unacked = append(f.unacked, sentMark{e.mark, f.taken, f.spills})
		}
	}
	clear(f.queue[:n])
	f.queue, f.queued = f.queue[n:], f.queued-size
	if len(f.queue) > 0 {
		wakeup.Send(f.wakeUp)
	}
	f.grantCredit(size)
	if wasFull {
		f.l.wakeWaiters()
	}
	return batch, false, nil
}

func (f *feed) grantCredit(sent int64) {
	if f.credit = min(f.credit+sent/2, queueLimit/8); f.losing {
		f.l.wakeWaiters()
	}
}
