package download

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/internal/chunks"
)

// maxAttempts is how often a peer is tried, with growing pauses, before it is dropped.
const maxAttempts = 3

// runPeer downloads leaves from one peer until none is missing, and retries temporary failures. It waits
// for a busy peer as long as the transfer lasts.
func (t *transfer) runPeer(ctx context.Context, p *remotePeer) {
	defer t.retirePeer(ctx, p)
	for n := range maxAttempts {
		began := t.job.FetchedBytes.Load()
		err := t.downloadInTurn(ctx, p)
		if err == nil || ctx.Err() != nil {
			return
		}
		t.job.Log.Debug("peer failed", "peer", p.id, "pack", t.job.Root, "attempt", n+1, "err", err)
		if errors.Is(err, chunks.ErrCorrupt) {
			t.job.reportIfDishonest(p.id, err)
			return
		}
		pause := time.Second << n
		if t.job.FetchedBytes.Load() > began {
			pause = 100 * time.Millisecond
		}
		if !wakeup.Sleep(ctx, pause) {
			return
		}
	}
}

// downloadInTurn repeats downloadFrom while the peer is busy.
func (t *transfer) downloadInTurn(ctx context.Context, p *remotePeer) error {
	for refusals := 0; ; refusals++ {
		err := t.downloadFrom(ctx, p)
		if !isBusy(err) {
			return err
		}
		t.mu.Lock()
		t.busyAt = time.Now()
		t.mu.Unlock()
		if !waitForTurn(ctx, refusals) {
			return ctx.Err()
		}
	}
}

// retirePeer stops using a peer and starts the next waiting one.
func (t *transfer) retirePeer(ctx context.Context, p *remotePeer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.retired = true
	t.wakeRequesters()
	if len(t.waiting) > 0 && ctx.Err() == nil {
		next := t.waiting[0]
		t.waiting = t.waiting[1:]
		t.startPeer(ctx, next)
	}
}

// downloadFrom uses two streams to one peer: one to poll its bitmaps, and one to read leaves.
func (t *transfer) downloadFrom(ctx context.Context, p *remotePeer) (err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer func() {
		if cause := context.Cause(ctx); errors.Is(cause, chunks.ErrCorrupt) {
			err = cause
		}
	}()
	stream, err := t.openStream(ctx, p)
	if err != nil {
		return err
	}
	defer stream.Close()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(panics.Contained(panics.Stream, func() error { return t.keepPolling(ctx, p) }))
	if !t.job.BitswapOnly {
		group.Go(panics.Contained(panics.Stream, func() error {
			// Stop the poller when reading ends.
			defer fail(nil)
			t.job.ActivePeers.Add(1)
			defer t.job.ActivePeers.Add(-1)
			return t.readLeaves(ctx, stream, p, fail)
		}))
	}
	return group.Wait()
}

// openStream returns a stream to p, after recording which leaves p has.
func (t *transfer) openStream(ctx context.Context, p *remotePeer) (Stream, error) {
	t.mu.Lock()
	first := t.first
	if first != nil && first.from == p.id {
		t.first = nil
	} else {
		first = nil
	}
	t.mu.Unlock()
	if first == nil && t.job.Challenge != nil {
		answer := t.job.describeFrom(ctx, p.id, t.job.Challenge())
		if answer.err != nil {
			t.mu.Lock()
			p.markUnreachable()
			t.wakeRequesters()
			t.mu.Unlock()
			return nil, answer.err
		}
		first = &answer.FirstPeer
	}
	if first != nil {
		raw := make([][]byte, len(t.entries))
		for i, c := range t.entries {
			raw[i] = first.have[c]
		}
		if err := t.recordBitmaps(p, raw, first.others); err != nil {
			return nil, errors.Join(err, first.stream.Close())
		}
		return first.stream, nil
	}
	stream, err := t.job.Network.Bulk(ctx, p.id)
	if err != nil {
		t.mu.Lock()
		t.noBulk = true
		p.markUnreachable()
		t.wakeRequesters()
		t.mu.Unlock()
		return nil, err
	}
	if err := t.pollBitmaps(ctx, stream, p); err != nil {
		return nil, errors.Join(err, stream.Close())
	}
	return stream, nil
}

// keepPolling polls a peer's bitmaps until ctx ends. A peer without a stream for that can still send leaves.
func (t *transfer) keepPolling(ctx context.Context, p *remotePeer) error {
	for refusals := 0; ; refusals++ {
		if err := t.pollOnNewStream(ctx, p); !isBusy(err) {
			return err
		}
		t.mu.Lock()
		p.polls++ // or the scheduler would hold segments back for an answer; see pickSegment
		t.wakeRequesters()
		t.mu.Unlock()
		if !waitForTurn(ctx, refusals) {
			return nil
		}
	}
}

func (t *transfer) pollOnNewStream(ctx context.Context, p *remotePeer) error {
	var talk Stream
	for {
		t.mu.Lock()
		pause := pollDownloader
		switch {
		case p.polls < 2: // see scheduler.pickSegment
			pause = 0
		case p.isOrigin:
			pause = pollOrigin
		}
		t.mu.Unlock()
		if !wakeup.Sleep(ctx, pause) {
			return nil
		}
		if talk == nil {
			var err error
			if talk, err = t.job.Network.Bulk(ctx, p.id); err != nil {
				return ignoreIfCancelled(ctx, err)
			}
			defer talk.Close()
		}
		if err := t.pollBitmaps(ctx, talk, p); err != nil {
			return ignoreIfCancelled(ctx, err)
		}
	}
}

func ignoreIfCancelled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (t *transfer) pollBitmaps(ctx context.Context, talk Stream, p *remotePeer) error {
	raw, others, err := talk.Have(ctx, t.entries)
	if err != nil {
		return err
	}
	return t.recordBitmaps(p, raw, others)
}

// recordBitmaps records which leaves a peer has, and adds the other downloaders that it named.
func (t *transfer) recordBitmaps(p *remotePeer, raw [][]byte, others []peer.ID) error {
	have := make([]chunks.Bitmap, len(t.parts))
	for i, b := range raw {
		if b == nil || i >= len(have) {
			continue
		}
		if len(b) != len(chunks.NewBitmap(t.parts[i].Tree.NumLeaves())) {
			return fmt.Errorf("%w: bitmap of %d bytes", chunks.ErrWrongBytes, len(b))
		}
		have[i] = b
	}
	t.mu.Lock()
	t.sched.updatePeer(p, have, time.Now())
	t.wakeRequesters()
	t.mu.Unlock()
	for _, o := range others {
		t.addPeer(t.ctx, o)
	}
	return nil
}

// request is a segment that was requested from a peer. next counts the leaves that the peer has
// answered. open counts the leaves that are not yet written, refused or abandoned.
type request struct{ seg, next, open int }

func (t *transfer) readLeaves(ctx context.Context, stream Stream, p *remotePeer, fail context.CancelCauseFunc) error {
	r := &leafReader{transfer: t, peer: p, fail: fail}
	defer r.abandonRequests()
	return stream.Read(ctx, r.nextRequest,
		func() []byte { return r.nextBuffer(ctx) },
		func(data []byte) error { return r.receiveLeaf(ctx, data) })
}

// leafReader is the state of one Stream.Read call: the unanswered requests, in order.
type leafReader struct {
	transfer *transfer
	peer     *remotePeer
	fail     context.CancelCauseFunc

	mu      sync.Mutex
	pending []*request
	buf     []byte
}

// nextRequest waits for a segment to request from the peer.
func (r *leafReader) nextRequest(ctx context.Context) (entry cid.Cid, first, count int, ok bool) {
	for {
		r.transfer.mu.Lock()
		seg, found := r.transfer.sched.pickSegment(r.peer, time.Now())
		wake := r.transfer.wake
		s := segment{}
		if found {
			s = r.transfer.sched.segments[seg]
		}
		r.transfer.mu.Unlock()
		if found {
			r.mu.Lock()
			r.pending = append(r.pending, &request{seg: seg, open: s.count})
			r.mu.Unlock()
			return r.transfer.entries[s.part], s.first, s.count, true
		}
		select {
		case <-wake:
		case <-r.transfer.allWritten:
			return cid.Undef, 0, 0, false
		case <-time.After(50 * time.Millisecond): // the scheduler's choice also depends on time
		case <-ctx.Done():
			return cid.Undef, 0, 0, false
		}
	}
}

// expectedLeaf returns the leaf that the next frame must contain.
func (r *leafReader) expectedLeaf() (a *request, leaf int, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.pending) == 0 {
		return nil, 0, false
	}
	a = r.pending[0]
	return a, r.transfer.sched.segments[a.seg].first + a.next, true
}

func (r *leafReader) nextBuffer(ctx context.Context) []byte {
	a, leaf, ok := r.expectedLeaf()
	if !ok {
		return nil
	}
	_, length := r.transfer.parts[r.transfer.sched.segments[a.seg].part].Tree.Span(leaf)
	r.buf = r.transfer.acquireBuffer(ctx, length)
	return r.buf
}

// receiveLeaf queues a leaf for verification. Nil data means that the peer lacks the leaf.
func (r *leafReader) receiveLeaf(ctx context.Context, data []byte) error {
	a, leaf, ok := r.expectedLeaf()
	if !ok {
		return fmt.Errorf("%w: the peer sent a leaf that was not requested", chunks.ErrCorrupt)
	}
	buf := r.buf
	r.buf = nil
	if data == nil {
		r.transfer.releaseBuffer(buf)
		r.expectNextLeaf()
		r.transfer.settleLeaves(r.peer, a, 1)
		return r.recordRefusal(a.seg, leaf)
	}
	if !wakeup.Put(ctx, r.transfer.received, receivedLeaf{from: r.peer, request: a, seg: a.seg, leaf: leaf, data: data, fail: r.fail}) {
		r.transfer.releaseBuffer(buf)
		return ctx.Err()
	}
	r.expectNextLeaf()
	return nil
}

// recordRefusal records a leaf that the peer announced but did not send.
func (r *leafReader) recordRefusal(seg, leaf int) error {
	r.transfer.mu.Lock()
	defer r.transfer.mu.Unlock()
	part := r.transfer.sched.segments[seg].part
	if b := r.peer.have[part]; b != nil && leaf/8 < len(b) {
		b[leaf/8] &^= 1 << (leaf % 8)
		r.peer.isOrigin = false
	}
	if r.peer.refused++; r.peer.refused > maxRefusals {
		return fmt.Errorf("%w: the peer does not send the chunks that it announces", chunks.ErrCorrupt)
	}
	return nil
}

func (r *leafReader) expectNextLeaf() {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.pending[0]
	if a.next++; a.next == r.transfer.sched.segments[a.seg].count {
		r.pending = r.pending[1:]
	}
}

// abandonRequests returns the unanswered requests to the scheduler.
func (r *leafReader) abandonRequests() {
	if r.buf != nil {
		r.transfer.releaseBuffer(r.buf)
		r.buf = nil
	}
	r.mu.Lock()
	owed := r.pending
	r.pending = nil
	r.mu.Unlock()
	for _, a := range owed {
		r.transfer.settleLeaves(r.peer, a, r.transfer.sched.segments[a.seg].count-a.next)
	}
}

// settleLeaves closes n leaves of a request. When none is left open, the missing leaves of the
// segment may be requested again.
func (t *transfer) settleLeaves(p *remotePeer, a *request, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.open -= n; a.open == 0 {
		t.sched.closeRequest(p, a.seg)
		t.wakeRequesters()
	}
}
