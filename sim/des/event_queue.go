package des

import (
	"cmp"
	"slices"
	"sort"
	"time"
)

type eventKind uint8

const (
	evTick        eventKind = iota // of a node's detector
	evPlan                         // a node plans
	evCommitted                    // own statements are on disk
	evFlush                        // statements of others are on disk
	evSync                         // a node starts anti-entropy; a: the peer, or -1
	evWake                         // time to plan again
	evRefresh                      // periodic plan
	evVM                           // a VM has started or stopped
	evPack                         // a pack is complete, or a fetch may be retried
	evViaEnd                       // an indirect probe times out; a: nonce
	evResume                       // a paused node resumes
	evExtend                       // an extension reaches a shim; a: its deadline
	evKept                         // votes are on disk
	evDial                         // a node dials; a: the peer or anyPeer, b: failed attempts
	evBeat                         // a heartbeat of a node's router
	evGossip                       // message: statements
	evHint                         // message: a hint
	evControl                      // message between routers; a: its kind, b: number of messages named
	evGive                         // message: statements by anti-entropy
	evPing                         // message; a: nonce
	evEcho                         // message; a: nonce
	evVia                          // message: request for an indirect probe; a: the target, b: nonce
	evViaEcho                      // message: its result; a: the target, b: nonce and answer
	evAsk                          // message: a request for a lease; a: nonce
	evVote                         // message: the answer; a: nonce
	evDo                           // the scenario acts
	evCopyTick                     // a round of the service that keeps copies
	evCopyMessage                  // message: a request about a copy, or its answer
)

var kindNames = [...]string{
	"tick", "plan", "committed", "flush", "sync", "wake", "refresh", "vm", "pack", "via-end", "resume",
	"extend", "kept", "dial", "beat", "gossip", "hint", "control", "give", "ping", "echo", "via", "via-echo", "ask", "vote", "do",
	"copy-tick", "copy-message",
}

func (k eventKind) String() string { return kindNames[k] }

func (k eventKind) isMessage() bool { return k >= evGossip && k <= evVote || k == evCopyMessage }

// event is something that happens to one node at one time.
type event struct {
	at   time.Duration
	seq  uint64 // orders events with equal times
	a, b int64
	node int32 // -1: no node
	from int32 // of a message
	life uint32
	kind eventKind
	load any
}

func (e *event) isBefore(o *event) bool {
	if e.at != o.at {
		return e.at < o.at
	}
	return e.seq < o.seq
}

// A bucket of the queue spans 2^bucketBits nanoseconds. Together the buckets cover about a second.
const (
	bucketBits = 18
	buckets    = 1 << 12
)

// eventQueue is a priority queue of events. Most events are near, so those go into time buckets
// that are sorted only when they are due. The rest go into a heap.
type eventQueue struct {
	now   []event // the current bucket, sorted; done entries are consumed
	done  int
	at    int64 // number of the current bucket
	near  [buckets][]event
	count int // events in near
	far   eventHeap
}

func bucketOf(t time.Duration) int64 { return int64(t) >> bucketBits }

func (q *eventQueue) push(e event) {
	switch b := bucketOf(e.at); {
	case b <= q.at:
		i := q.done + sort.Search(len(q.now)-q.done, func(i int) bool { return e.isBefore(&q.now[q.done+i]) })
		q.now = slices.Insert(q.now, i, e)
	case b < q.at+buckets:
		at := &q.near[b%buckets]
		*at = append(*at, e)
		q.count++
	default:
		q.far.push(e)
	}
}

func (q *eventQueue) nextTime() (at time.Duration, ok bool) {
	if q.done == len(q.now) && !q.advanceBucket() {
		return 0, false
	}
	return q.now[q.done].at, true
}

// pop removes the next event. The queue must not be empty.
func (q *eventQueue) pop() event {
	if q.done == len(q.now) {
		q.advanceBucket()
	}
	e := q.now[q.done]
	q.now[q.done] = event{} // free the payload
	q.done++
	return e
}

// advanceBucket moves to the next bucket with events, and reports whether there is one.
func (q *eventQueue) advanceBucket() bool {
	if q.count == 0 && len(q.far) == 0 {
		return false
	}
	q.now, q.done = q.now[:0], 0
	for ok := false; !ok; {
		q.at++
		if q.count == 0 {
			q.at = bucketOf(q.far[0].at)
		}
		for len(q.far) > 0 && bucketOf(q.far[0].at) < q.at+buckets {
			e := q.far.pop()
			at := &q.near[bucketOf(e.at)%buckets]
			*at = append(*at, e)
			q.count++
		}
		ok = len(q.near[q.at%buckets]) > 0
	}
	here := &q.near[q.at%buckets]
	q.now, *here = *here, q.now
	q.count -= len(q.now)
	slices.SortFunc(q.now, func(a, b event) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.seq, b.seq)) })
	return true
}

// eventHeap is a 4-ary min-heap.
type eventHeap []event

func (q *eventHeap) push(e event) {
	*q = append(*q, e)
	h := *q
	for i := len(h) - 1; i > 0; {
		up := (i - 1) / 4
		if !h[i].isBefore(&h[up]) {
			break
		}
		h[i], h[up] = h[up], h[i]
		i = up
	}
}

// pop removes the next event. The heap must not be empty.
func (q *eventHeap) pop() event {
	h := *q
	top, last := h[0], len(h)-1
	h[0] = h[last]
	h[last] = event{} // free the payload
	h = h[:last]
	*q = h
	for i := 0; ; {
		best := i
		for c := 4*i + 1; c <= 4*i+4 && c < len(h); c++ {
			if h[c].isBefore(&h[best]) {
				best = c
			}
		}
		if best == i {
			return top
		}
		h[i], h[best] = h[best], h[i]
		i = best
	}
}
