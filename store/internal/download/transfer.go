package download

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

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/internal/chunks"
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
	job      *Job
	parts    []*Part
	entries  []cid.Cid
	ctx      context.Context // cancelled when the transfer ends
	group    *errgroup.Group
	first    *FirstPeer // nil once used, or if the description was local
	longest  int64      // bytes of the longest leaf
	buffers  chan []byte
	received chan receivedLeaf
	written  chan writtenLeaf
	ready    chan int // indexes of parts whose segments are all written

	mu         sync.Mutex
	sched      *scheduler
	wake       chan struct{} // closed and replaced when the schedule changes
	allWritten chan struct{} // closed when no leaf is missing
	lacking    []int         // leaves missing in the segments of each part
	known      map[peer.ID]bool
	waiting    []peer.ID // known peers beyond maxSources
	noBulk     bool      // a bulk stream to some peer could not be opened
	lastSeen   time.Time // when a bulk stream was last being read
	busyAt     time.Time // when a peer last had no stream to spare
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

func newTransfer(j *Job, parts []*Part, first *FirstPeer) *transfer {
	self := peer.ID("")
	if f, ok := j.Network.(interface{ ID() peer.ID }); ok {
		self = f.ID()
	}
	now := time.Now()
	t := &transfer{
		job: j, parts: parts, wake: make(chan struct{}), allWritten: make(chan struct{}),
		first: first, ready: make(chan int, len(parts)), known: map[peer.ID]bool{}, lastSeen: now,
		sched:   newScheduler(self, parts, now, rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))),
		lacking: make([]int, len(parts)),
	}
	for _, p := range parts {
		t.entries = append(t.entries, p.Root)
		for i := range p.Tree.NumLeaves() {
			_, length := p.Tree.Span(i)
			t.longest = max(t.longest, length)
		}
	}
	for _, s := range t.sched.segments {
		t.lacking[s.part] += s.count
	}
	// With tiny leaves, the channels alone would otherwise take hundreds of megabytes.
	t.buffers = make(chan []byte, min(max(6, leafBufferMem/t.longest), 1024))
	t.received = make(chan receivedLeaf, 2)
	t.written = make(chan writtenLeaf, cap(t.buffers)+wantInFlight)
	for range cap(t.buffers) {
		t.buffers <- nil // allocated on first use
	}
	return t
}

// Transfer downloads the missing leaves of parts, which must not be empty. first may be nil. When
// only repeated leaves of a part are missing, it calls finish with the part's index. It returns
// when all parts are finished, or at the first error that no other peer can fix.
func (j *Job) Transfer(parent context.Context, parts []*Part, first *FirstPeer, finish func(part int) error) error {
	t := newTransfer(j, parts, first)
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	t.ctx, t.group = ctx, group
	for i, n := range t.lacking {
		if n == 0 {
			t.ready <- i
		}
	}
	if t.sched.missing == 0 {
		close(t.allWritten)
	}
	network, stop := context.WithCancel(ctx)
	group.Go(panics.Contained(panics.Stream, func() error {
		defer cancel() // stops the goroutines below
		return t.finishParts(ctx, finish)
	}))
	group.Go(func() error {
		wakeup.Wait(ctx, t.allWritten)
		stop()
		return nil
	})
	if t.sched.missing > 0 {
		group.Go(panics.Contained(panics.Stream, func() error { return t.writeLeaves(network) }))
		group.Go(panics.Contained(panics.Stream, func() error { return t.hashFiles(network) }))
		group.Go(func() error { return t.superviseSources(network) })
		group.Go(func() error { return t.saveCheckpoints(network) })
		if first != nil {
			t.addPeer(network, first.from)
		}
		for _, p := range t.job.NamedPeers() {
			t.addPeer(network, p)
		}
	}
	err := group.Wait()
	if errors.Is(err, context.Canceled) && parent.Err() != nil {
		return parent.Err()
	}
	return err
}

func (t *transfer) finishParts(ctx context.Context, finish func(part int) error) error {
	for range t.parts {
		select {
		case i := <-t.ready:
			if err := finish(i); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// writeLeaves verifies and writes received leaves. When ctx ends, it first empties the queue.
func (t *transfer) writeLeaves(ctx context.Context) error {
	for ctx.Err() == nil || len(t.received) > 0 {
		select {
		case a := <-t.received:
			if err := t.writeLeaf(a); err != nil {
				return err
			}
		case <-ctx.Done():
		}
	}
	return nil
}

func (t *transfer) writeLeaf(a receivedLeaf) error {
	p := t.parts[t.sched.segments[a.seg].part]
	added, err := p.Put(a.leaf, a.data)
	if errors.Is(err, chunks.ErrCorrupt) {
		a.fail(err)
		t.releaseBuffer(a.data)
		t.settleLeaves(a.from, a.request, 1)
		return nil
	}
	if err != nil {
		return err
	}
	t.written <- writtenLeaf{p, a.leaf, a.data, true} // never blocks: its capacity exceeds the number of buffers
	if added {
		t.countLeaf(a)
	}
	t.settleLeaves(a.from, a.request, 1)
	return nil
}

// writtenLeaf is a leaf that is on disk and still in memory.
type writtenLeaf struct {
	part   *Part
	leaf   int
	data   []byte
	pooled bool // data must be returned with releaseBuffer
}

// hashFiles advances the whole-file hashes in parallel with the writes. Leaves that arrive in file
// order are hashed from memory.
func (t *transfer) hashFiles(ctx context.Context) error {
	for l := range wakeup.Values(ctx, t.written) {
		err := l.part.tryAdvanceHash(l.leaf, l.data)
		if l.pooled {
			t.releaseBuffer(l.data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// countLeaf updates the progress and the schedule after a new leaf was written.
func (t *transfer) countLeaf(a receivedLeaf) {
	_, length := t.parts[t.sched.segments[a.seg].part].Tree.Span(a.leaf)
	t.job.FetchedBytes.Add(length)
	t.job.FetchedLeaves.Add(1)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sched.recordLeaf(a.seg, a.from, time.Now())
	n := t.sched.segments[a.seg].part
	if t.lacking[n]--; t.lacking[n] == 0 {
		t.ready <- n
	}
	if t.sched.missing == 0 {
		close(t.allWritten)
	}
}

func (t *transfer) saveCheckpoints(ctx context.Context) error {
	last, lastBytes := time.Now(), t.job.FetchedBytes.Load()
	for range wakeup.Every(ctx, 100*time.Millisecond) {
		for _, p := range t.parts {
			if err := p.startWriteback(); err != nil {
				return err
			}
		}
		got := t.job.FetchedBytes.Load() - lastBytes
		if got < checkpointLen && (got == 0 || time.Since(last) < checkpointAge) {
			continue
		}
		last, lastBytes = time.Now(), lastBytes+got
		for _, p := range t.parts {
			if missing, _ := p.Progress(); missing == 0 {
				continue // Finish syncs it
			}
			if err := p.saveCheckpoint(); err != nil {
				return err
			}
		}
	}
	return nil
}

// acquireBuffer waits for a buffer for a leaf of n bytes. It returns nil if ctx ends.
func (t *transfer) acquireBuffer(ctx context.Context, n int64) []byte {
	select {
	case b := <-t.buffers:
		if int64(cap(b)) < n {
			b = make([]byte, t.longest)
		}
		return b[:n]
	case <-ctx.Done():
		return nil
	}
}

func (t *transfer) releaseBuffer(b []byte) { t.buffers <- b[:0] }

// wakeRequesters wakes all goroutines that wait for a segment. The caller holds mu.
func (t *transfer) wakeRequesters() {
	close(t.wake)
	t.wake = make(chan struct{})
}

// addPeer starts or queues the download from a peer, unless the peer is already known.
func (t *transfer) addPeer(ctx context.Context, id peer.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.known[id] || id == t.sched.self {
		return
	}
	t.known[id] = true
	if t.countActivePeers() >= maxSources {
		t.waiting = append(t.waiting, id)
		return
	}
	t.startPeer(ctx, id)
}

// countActivePeers requires mu to be locked.
func (t *transfer) countActivePeers() int {
	return lists.CountValues(t.sched.peers, func(p *remotePeer) bool { return !p.retired })
}

// startPeer requires mu to be locked.
func (t *transfer) startPeer(ctx context.Context, id peer.ID) {
	p := &remotePeer{id: id, progressAt: time.Now()}
	t.sched.peers[id] = p
	t.group.Go(panics.Contained(panics.Stream, func() error {
		t.runPeer(ctx, p)
		return nil
	}))
}

// superviseSources searches for peers periodically, and starts bitswap when no bulk stream works.
// Bitswap ends the transfer with ErrNoPeer if it stalls too.
func (t *transfer) superviseSources(ctx context.Context) error {
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	var looked time.Time
	searching := make(chan struct{}, 1)
	bitswapping := false
	for {
		if time.Since(looked) > t.job.Stall {
			looked = time.Now()
			if wakeup.TryPut(searching, struct{}{}) {
				t.group.Go(func() error {
					defer func() { <-searching }()
					t.findProviders(ctx)
					return nil
				})
			}
		}
		for _, p := range t.job.NamedPeers() { // a later caller may have named more peers
			t.addPeer(ctx, p)
		}
		t.mu.Lock()
		idle := time.Since(t.lastSeen)
		if t.job.ActivePeers.Load() > 0 {
			idle = 0
			t.lastSeen = time.Now()
		}
		noBulk := t.noBulk
		t.mu.Unlock()
		if !bitswapping && (t.job.BitswapOnly || idle > hedgeDelay && noBulk || idle > t.job.Stall/2) {
			bitswapping = true
			t.group.Go(func() error { return t.runBitswap(ctx) })
		}
		if !wakeup.Wait(ctx, tick.C) {
			return nil
		}
	}
}

func (t *transfer) findProviders(ctx context.Context) {
	peers, err := t.job.Network.Providers(ctx, t.job.Root)
	if err != nil && ctx.Err() == nil {
		t.job.Log.Debug("no providers", "pack", t.job.Root, "err", err)
	}
	if len(peers) == 0 && t.job.ActivePeers.Load() == 0 {
		peers = t.job.randomMembers()
	}
	for _, p := range peers {
		t.addPeer(ctx, p)
	}
}

// judgeStalls returns the error that ends a transfer after so many stalls in a row, or nil.
func (t *transfer) judgeStalls(stalls int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	isWaiting := time.Since(t.busyAt) < t.job.Stall+maxBusyPause
	switch {
	case stalls < maxStalls, isWaiting && stalls < maxBusyStalls:
		return nil
	case isWaiting:
		return ErrBusy
	}
	return fmt.Errorf("%w: %d chunks are missing and %d peers were asked", ErrNoPeer, t.sched.missing, len(t.known))
}
