package download

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/ipfs/boxo/exchange"
	"github.com/ipfs/go-cid"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/internal/chunks"
)

// A session keeps about 16 MiB of wants open. A larger window is no faster and needs memory for as
// many blocks, and boxo's servers drop wants above 1,024.
const (
	wantBatch    = 16
	wantInFlight = 4
	maxStalls    = 3 // consecutive sessions without a block
)

var errStalled = errors.New("no block arrived within the stall timeout")

// runBitswap downloads leaves over bitswap until none is missing. It replaces a stalled session.
func (t *transfer) runBitswap(ctx context.Context) error {
	stalls := 0
	for ctx.Err() == nil {
		before := t.job.FetchedBytes.Load()
		err := t.runBitswapSession(ctx)
		if err == nil || ctx.Err() != nil {
			return nil
		}
		if !errors.Is(err, errStalled) {
			return err
		}
		if t.job.FetchedBytes.Load() > before {
			stalls = 0
		}
		stalls++
		if err := t.judgeStalls(stalls); err != nil {
			return err
		}
		t.job.Log.Warn("bitswap stalled; starting a new session", "pack", t.job.Root)
	}
	return nil
}

func (t *transfer) runBitswapSession(ctx context.Context) error {
	if t.job.Challenge != nil { // only notice that the bulk streams have stalled
		wakeup.Sleep(ctx, t.job.Stall)
		return errStalled
	}
	group, ctx := errgroup.WithContext(ctx)
	t.mu.Lock()
	from := slices.Collect(maps.Keys(t.known))
	t.mu.Unlock()
	ses, err := t.job.Network.Session(ctx, from)
	if err != nil {
		t.job.Log.Debug("no bitswap session", "pack", t.job.Root, "err", err)
		wakeup.Sleep(ctx, t.job.Stall)
		return errStalled
	}
	alive := make(chan struct{}, 1)
	group.Go(func() error { return t.watchForStall(ctx, alive) })
	for range wantInFlight {
		group.Go(panics.Contained(panics.Stream, func() error {
			for {
				batch, ok := t.nextWantList(ctx)
				if !ok {
					return nil
				}
				if err := t.fetchWantList(ctx, ses, batch, alive); err != nil {
					return err
				}
			}
		}))
	}
	return group.Wait()
}

// watchForStall returns errStalled when no block arrives within the stall timeout.
func (t *transfer) watchForStall(ctx context.Context, alive <-chan struct{}) error {
	timer := time.NewTimer(t.job.Stall)
	defer timer.Stop()
	for {
		select {
		case <-alive:
			timer.Reset(t.job.Stall)
		case <-timer.C:
			return errStalled
		case <-t.allWritten:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

type leafRef struct{ seg, leaf int }

// wantList is a batch of leaves, in file order.
type wantList struct {
	keys   []cid.Cid
	leaves map[cid.Cid]leafRef
}

// nextWantList waits for unrequested segments and returns about wantBatch of their leaves.
func (t *transfer) nextWantList(ctx context.Context) (wantList, bool) {
	for {
		t.mu.Lock()
		out := wantList{leaves: map[cid.Cid]leafRef{}}
		for len(out.keys) < wantBatch {
			seg, ok := t.sched.pickInOrder()
			if !ok {
				break
			}
			s := &t.sched.segments[seg]
			s.requests++
			s.requestedAt = time.Now()
			for i := s.first; i < s.first+s.count; i++ {
				if part := t.parts[s.part]; !part.Has(i) {
					c := part.Tree.LeafCID(i)
					out.keys = append(out.keys, c)
					out.leaves[c] = leafRef{seg, i}
				}
			}
		}
		wake := t.wake
		t.mu.Unlock()
		if len(out.keys) > 0 {
			return out, true
		}
		select {
		case <-t.allWritten:
			return wantList{}, false
		case <-wake:
		case <-ctx.Done():
			return wantList{}, false
		}
	}
}

// fetchWantList downloads one batch, and returns the missing leaves to the scheduler.
func (t *transfer) fetchWantList(ctx context.Context, ses exchange.Fetcher, batch wantList, alive chan<- struct{}) error {
	p := &remotePeer{isOrigin: true} // stands for all peers of the session
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		segs := map[int]bool{}
		for _, l := range batch.leaves {
			segs[l.seg] = true
		}
		for seg := range segs {
			t.sched.closeRequest(p, seg)
		}
		t.wakeRequesters()
	}()
	got, err := ses.GetBlocks(ctx, batch.keys)
	if err != nil {
		return err
	}
	for {
		select {
		case b, ok := <-got:
			if !ok {
				return nil
			}
			l, wanted := batch.leaves[b.Cid()]
			if !wanted {
				continue
			}
			part := t.parts[t.sched.segments[l.seg].part]
			// Bitswap derives a block's CID from its bytes, so the hash is already verified.
			added, err := part.putVerified(l.leaf, b.RawData())
			if errors.Is(err, chunks.ErrCorrupt) {
				t.job.Log.Warn("a block's length differs from its declared length", "pack", t.job.Root, "err", err)
				continue
			}
			if err != nil {
				return err
			}
			wakeup.Put(ctx, t.written, writtenLeaf{part: part, leaf: l.leaf, data: b.RawData()})
			if added {
				t.countLeaf(receivedLeaf{seg: l.seg, leaf: l.leaf})
			}
			wakeup.Send(alive)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
