package store

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/p2p/panics"
)

const (
	maxSources     = 12                     // peers used at once
	pollDownloader = 150 * time.Millisecond // how often another downloader is polled for its bitmaps
	pollOrigin     = 500 * time.Millisecond // how often an origin is polled for other downloaders
	checkpointLen  = 32 << 20               // maximum bytes between checkpoints
	checkpointAge  = 2 * time.Second        // maximum time between checkpoints
	leafBufferMem  = 8 << 20                // bytes of leaves buffered between network and disk
	maxRefusals    = 64                     // announced leaves that a peer may fail to send
)

// transfer moves the missing leaves of one job from peers into parts.
type transfer struct {
	job      *fetchJob
	parts    []*part
	entries  []cid.Cid
	ctx      context.Context // cancelled when the transfer ends
	group    *errgroup.Group
	first    *FirstPeer // nil once used, or if the description was local
	longest  int64      // bytes of the longest leaf
	buffers  chan []byte
	received chan receivedLeaf
	written  chan writtenLeaf
	ready    chan *part // parts whose segments are all written

	mu         sync.Mutex
	sched      *scheduler
	wake       chan struct{} // closed and replaced when the schedule changes
	allWritten chan struct{} // closed when no leaf is missing
	lacking    []int         // leaves missing in the segments of each part
	known      map[peer.ID]bool
	waiting    []peer.ID // known peers beyond maxSources
	noBulk     bool      // a bulk stream to some peer could not be opened
	lastSeen   time.Time // when a bulk stream was last being read
}

// receivedLeaf is a leaf that waits to be verified and written.
type receivedLeaf struct {
	from    *remotePeer
	request *request
	seg     int
	leaf    int
	data    []byte
	fail    context.CancelCauseFunc // stops the download from the sender
}

func newTransfer(j *fetchJob, parts []*part, first *FirstPeer) *transfer {
	self := peer.ID("")
	if f, ok := j.fetcher.(interface{ ID() peer.ID }); ok {
		self = f.ID()
	}
	now := time.Now()
	w := &transfer{
		job: j, parts: parts, wake: make(chan struct{}), allWritten: make(chan struct{}),
		first: first, ready: make(chan *part, len(parts)), known: map[peer.ID]bool{}, lastSeen: now,
		sched:   newScheduler(self, parts, now, rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))),
		lacking: make([]int, len(parts)),
	}
	for _, p := range parts {
		w.entries = append(w.entries, p.entry.Root)
		for i := range p.tree.NumLeaves() {
			_, length := p.tree.Span(i)
			w.longest = max(w.longest, length)
		}
	}
	for _, s := range w.sched.segments {
		w.lacking[s.part] += s.count
	}
	w.buffers = make(chan []byte, max(6, leafBufferMem/w.longest))
	w.received = make(chan receivedLeaf, 2)
	w.written = make(chan writtenLeaf, cap(w.buffers)+wantInFlight)
	for range cap(w.buffers) {
		w.buffers <- nil // allocated on first use
	}
	return w
}

// run returns when all parts are finished, or at the first error that no other peer can fix.
func (w *transfer) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	first := w.first
	group, ctx := errgroup.WithContext(ctx)
	w.ctx, w.group = ctx, group
	for i, n := range w.lacking {
		if n == 0 {
			w.ready <- w.parts[i]
		}
	}
	if w.sched.missing == 0 {
		close(w.allWritten)
	}
	network, stop := context.WithCancel(ctx)
	group.Go(panics.Contained(panics.Stream, func() error {
		defer cancel() // stops the goroutines below
		return w.finishParts(ctx)
	}))
	group.Go(func() error {
		select {
		case <-w.allWritten:
		case <-ctx.Done():
		}
		stop()
		return nil
	})
	if w.sched.missing > 0 {
		group.Go(panics.Contained(panics.Stream, func() error { return w.writeLeaves(network) }))
		group.Go(panics.Contained(panics.Stream, func() error { return w.hashFiles(network) }))
		group.Go(func() error { return w.superviseSources(network) })
		group.Go(func() error { return w.saveCheckpoints(network) })
		if first != nil {
			w.addPeer(network, first.from)
		}
		for _, p := range w.job.namedPeers() {
			w.addPeer(network, p)
		}
	}
	err := group.Wait()
	if errors.Is(err, context.Canceled) && w.job.ctx.Err() != nil {
		return w.job.ctx.Err()
	}
	return err
}

func (w *transfer) finishParts(ctx context.Context) error {
	for range w.parts {
		select {
		case p := <-w.ready:
			gained, err := p.copyLocalChunks()
			w.job.local.Add(gained)
			if err != nil {
				return err
			}
			if err := p.Finish(); err != nil {
				return err
			}
			w.job.s.releasePart(p)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// writeLeaves verifies and writes received leaves. When ctx ends, it first empties the queue.
func (w *transfer) writeLeaves(ctx context.Context) error {
	for {
		select {
		case a := <-w.received:
			if err := w.writeLeaf(a); err != nil {
				return err
			}
			continue
		default:
		}
		select {
		case a := <-w.received:
			if err := w.writeLeaf(a); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

func (w *transfer) writeLeaf(a receivedLeaf) error {
	p := w.parts[w.sched.segments[a.seg].part]
	added, err := p.Put(a.leaf, a.data)
	if errors.Is(err, ErrCorrupt) {
		a.fail(err)
		w.releaseBuffer(a.data)
		w.settleLeaves(a.from, a.request, 1)
		return nil
	}
	if err != nil {
		return err
	}
	w.written <- writtenLeaf{p, a.leaf, a.data, true} // never blocks: its capacity exceeds the number of buffers
	if added {
		w.countLeaf(a)
	}
	w.settleLeaves(a.from, a.request, 1)
	return nil
}

// writtenLeaf is a leaf that is on disk and still in memory.
type writtenLeaf struct {
	part   *part
	leaf   int
	data   []byte
	pooled bool // data must be returned with releaseBuffer
}

// hashFiles advances the whole-file hashes in parallel with the writes. Leaves that arrive in file
// order are hashed from memory.
func (w *transfer) hashFiles(ctx context.Context) error {
	for {
		select {
		case l := <-w.written:
			err := l.part.tryAdvanceHash(l.leaf, l.data)
			if l.pooled {
				w.releaseBuffer(l.data)
			}
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// countLeaf updates the progress and the schedule after a new leaf was written.
func (w *transfer) countLeaf(a receivedLeaf) {
	_, length := w.parts[w.sched.segments[a.seg].part].tree.Span(a.leaf)
	w.job.fetched.Add(length)
	w.job.blocks.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sched.recordLeaf(a.seg, a.from, time.Now())
	n := w.sched.segments[a.seg].part
	if w.lacking[n]--; w.lacking[n] == 0 {
		w.ready <- w.parts[n]
	}
	if w.sched.missing == 0 {
		close(w.allWritten)
	}
}

func (w *transfer) saveCheckpoints(ctx context.Context) error {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	last, lastBytes := time.Now(), w.job.fetched.Load()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		for _, p := range w.parts {
			if err := p.startWriteback(); err != nil {
				return err
			}
		}
		got := w.job.fetched.Load() - lastBytes
		if got < checkpointLen && (got == 0 || time.Since(last) < checkpointAge) {
			continue
		}
		last, lastBytes = time.Now(), lastBytes+got
		for _, p := range w.parts {
			if missing, _ := p.Progress(); missing == 0 {
				continue // finishParts syncs it
			}
			if err := p.saveCheckpoint(); err != nil {
				return err
			}
		}
	}
}

// acquireBuffer waits for a buffer for a leaf of n bytes. It returns nil if ctx ends.
func (w *transfer) acquireBuffer(ctx context.Context, n int64) []byte {
	select {
	case b := <-w.buffers:
		if int64(cap(b)) < n {
			b = make([]byte, w.longest)
		}
		return b[:n]
	case <-ctx.Done():
		return nil
	}
}

func (w *transfer) releaseBuffer(b []byte) { w.buffers <- b[:0] }

// wakeRequesters wakes all goroutines that wait for a segment. The caller holds mu.
func (w *transfer) wakeRequesters() {
	close(w.wake)
	w.wake = make(chan struct{})
}

// addPeer starts or queues the download from a peer, unless the peer is already known.
func (w *transfer) addPeer(ctx context.Context, id peer.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.known[id] || id == w.sched.self {
		return
	}
	w.known[id] = true
	if w.countActivePeers() >= maxSources {
		w.waiting = append(w.waiting, id)
		return
	}
	w.startPeer(ctx, id)
}

// countActivePeers requires mu to be locked.
func (w *transfer) countActivePeers() int {
	n := 0
	for _, p := range w.sched.peers {
		if !p.retired {
			n++
		}
	}
	return n
}

// startPeer requires mu to be locked.
func (w *transfer) startPeer(ctx context.Context, id peer.ID) {
	p := &remotePeer{id: id, progressAt: time.Now()}
	w.sched.peers[id] = p
	w.group.Go(panics.Contained(panics.Stream, func() error {
		w.runPeer(ctx, p)
		return nil
	}))
}

// superviseSources searches for peers periodically, and starts bitswap when no bulk stream works.
// Bitswap ends the transfer with ErrNoPeer if it stalls too.
func (w *transfer) superviseSources(ctx context.Context) error {
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	var looked time.Time
	searching := make(chan struct{}, 1)
	bitswapping := false
	for {
		if time.Since(looked) > w.job.s.cfg.Stall {
			looked = time.Now()
			select {
			case searching <- struct{}{}:
				w.group.Go(func() error {
					defer func() { <-searching }()
					w.findProviders(ctx)
					return nil
				})
			default:
			}
		}
		for _, p := range w.job.namedPeers() { // a later caller may have named more peers
			w.addPeer(ctx, p)
		}
		w.mu.Lock()
		idle := time.Since(w.lastSeen)
		if w.job.peers.Load() > 0 {
			idle = 0
			w.lastSeen = time.Now()
		}
		noBulk := w.noBulk
		w.mu.Unlock()
		if !bitswapping && (w.job.bitswap || idle > hedgeDelay && noBulk || idle > w.job.s.cfg.Stall/2) {
			bitswapping = true
			w.group.Go(func() error { return w.runBitswap(ctx) })
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

func (w *transfer) findProviders(ctx context.Context) {
	peers, err := w.job.fetcher.Providers(ctx, w.job.root)
	if err != nil && ctx.Err() == nil {
		w.job.s.log.Debug("no providers", "pack", w.job.root, "err", err)
	}
	if len(peers) == 0 && w.job.peers.Load() == 0 {
		peers = w.job.randomMembers()
	}
	for _, p := range peers {
		w.addPeer(ctx, p)
	}
}

func (w *transfer) noPeerError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Errorf("%w: %d chunks are missing and %d peers were asked", ErrNoPeer, w.sched.missing, len(w.known))
}
