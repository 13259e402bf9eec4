package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/semaphore"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

const (
	// PackRetention is how long a pack that was fetched on request is kept without an instance that uses
	// it. That is long enough to sign a spec.
	PackRetention = 30 * time.Minute
	// collectEvery is the interval of garbage collection in the store. The first run waits as long,
	// so that a restarted node has planned before it collects.
	collectEvery = 10 * time.Minute
	// A failed fetch is tried again after retryMin, doubling up to retryMax.
	retryMin = time.Second
	retryMax = time.Minute
	// retryBad is the pause after a pack turned out to be invalid. That shows only after a full
	// fetch, and a retry helps only if this host damaged the pack.
	retryBad = 6 * time.Hour
	// badAttempts is how many failed attempts an invalid pack counts as: enough for plan to give up
	// the slot at once.
	badAttempts = 16
)

// packCache fetches the packs that the plan wants, a few at a time, and lets the store collect the
// others.
type packCache struct {
	content         Content
	keeper          Keeper
	checkpointPacks func() ([]string, error)
	vms             VMs
	aside           func() []vmhost.AsideDisk // may be nil
	now             func() time.Duration      // since boot
	log             *slog.Logger
	woke            func() time.Duration // when the host last woke from sleep
	changed         func()
	work            chan struct{}       // wakes the fetch loop
	found           chan struct{}       // wakes the announce loop
	slots           *semaphore.Weighted // one token per fetch in progress

	mu             sync.Mutex
	complete       map[string]bool
	volumes        map[string]uint64 // the size of each complete pack's volumes
	queue          []string          // wanted, most urgent first
	keep           []string
	used           map[string]bool // by any instance
	keepIsComplete bool            // keep lists every pack that is needed here
	asOf           time.Duration   // the result of woke when keep was set
	sources        map[string][]peer.ID
	state          map[string]*fetchState
	bytes          map[string]int64         // bytes to fetch for each kept pack; an upper bound during the fetch
	leases         map[string]time.Duration // expiry, by pack
}

type fetchState struct {
	running  bool
	attempts int
	reason   string
	next     time.Duration
	isBad    bool             // the last attempt found the pack itself invalid
	holders  map[peer.ID]bool // all that have been sources so far
}

// noteHolders forgets the failed attempts when a node has the pack for the first time. Each node
// counts once, so a false holder cannot keep the retries fast.
func (f *fetchState) noteHolders(holders []peer.ID) {
	for _, h := range holders {
		if !f.holders[h] && !f.isBad {
			f.attempts, f.next = 0, 0
		}
		f.holders[h] = true
	}
}

func newPacks(cfg Config, woke func() time.Duration, changed func()) *packCache {
	return &packCache{
		content: cfg.Content, keeper: cfg.Keeper, vms: cfg.VMs, aside: cfg.AsideDisks,
		checkpointPacks: cfg.CheckpointPacks, now: cfg.Now, log: cfg.Logger, woke: woke, changed: changed,
		work: make(chan struct{}, 1), found: make(chan struct{}, 1), slots: semaphore.NewWeighted(Fetching),
		complete: map[string]bool{}, state: map[string]*fetchState{}, bytes: map[string]int64{}, leases: map[string]time.Duration{},
	}
}

func (p *packCache) statusOf(cids []string) map[string]plan.PackStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[string]plan.PackStatus{}
	for _, c := range cids {
		s := plan.PackStatus{Bytes: p.bytes[c]}
		if f := p.state[c]; f != nil {
			s.Reason, s.Code, s.Attempts = f.reason, codes.FetchFailed, f.attempts
			switch {
			case f.running:
				s.State = plan.Fetching
			case f.attempts > 0:
				s.State = plan.Failed
			}
		}
		if p.complete[c] {
			s = plan.PackStatus{State: plan.Complete, Bytes: p.bytes[c], VolumeBytes: p.volumes[c]}
		}
		out[c] = s
	}
	return out
}

// completePacks lists the complete packs: first those that this node needs, then those that other
// instances use, then the rest, each group sorted. A node record has room for only the first few,
// which are the ones that peers look for.
func (p *packCache) completePacks() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	rank := func(c string) int {
		switch {
		case slices.Contains(p.keep, c):
			return 0
		case p.used[c]:
			return 1
		}
		return 2
	}
	return slices.SortedFunc(maps.Keys(p.complete), func(a, b string) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(a, b))
	})
}

// setWanted replaces the packs to fetch and to keep. whole is true if keep lists every pack that is
// needed here. Nothing is collected until then.
func (p *packCache) setWanted(fetch, keep []string, w world.World, whole bool) {
	sources := map[string][]peer.ID{}
	for _, c := range fetch {
		sources[c] = holdersOf(w, c)
	}
	used := map[string]bool{}
	for i := range w.Instances {
		used[w.Instances[i].Pack] = true
	}
	p.mu.Lock()
	p.queue, p.keep, p.used, p.sources, p.keepIsComplete, p.asOf = fetch, keep, used, sources, whole, p.woke()
	maps.DeleteFunc(p.bytes, func(c string, _ int64) bool { return !slices.Contains(keep, c) })
	p.mu.Unlock()
	wakeup.Send(p.work)
}

func holdersOf(w world.World, pack string) []peer.ID {
	var out []peer.ID
	for i := range w.Nodes {
		n := &w.Nodes[i]
		if _, dead := w.Dead[n.Key]; !dead && slices.Contains(n.Holds, pack) {
			out = append(out, peer.ID(n.Key.PeerID()))
		}
	}
	return out
}

// run fetches and collects until ctx ends.
func (p *packCache) run(ctx context.Context) error {
	p.scanStore(ctx)
	collect := time.NewTicker(collectEvery)
	defer collect.Stop()
	retry := time.NewTimer(retryMax)
	defer retry.Stop()
	var fetches sync.WaitGroup
	defer fetches.Wait()
	fetches.Go(func() { p.announceLoop(ctx) })
	for {
		for {
			c, wait := p.nextFetch()
			if c == "" {
				retry.Reset(wait)
				break
			}
			fetches.Go(func() { p.attemptFetch(ctx, c) })
		}
		select {
		case <-ctx.Done():
			return nil
		case <-p.work:
		case <-retry.C:
		case <-collect.C:
			p.collectGarbage(ctx)
		}
	}
}

func (p *packCache) scanStore(ctx context.Context) {
	list, err := p.content.List(ctx)
	if err != nil {
		p.log.Error("cannot list packs", "err", err)
		return
	}
	complete, volumes := map[string]bool{}, map[string]uint64{}
	for _, i := range list {
		if i.Complete {
			c := i.CID.String()
			complete[c], volumes[c] = true, i.VolumeBytes
		}
	}
	p.mu.Lock()
	same := maps.Equal(complete, p.complete)
	p.complete, p.volumes = complete, volumes
	p.mu.Unlock()
	if !same {
		wakeup.Send(p.found)
		p.changed()
	}
}

// nextFetch returns a pack to fetch now, and marks it as running. If there is none, it returns how
// long to wait.
func (p *packCache) nextFetch() (string, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, wait := p.now(), retryMax
	for _, c := range p.queue {
		f := p.state[c]
		if f == nil {
			f = &fetchState{holders: map[peer.ID]bool{}}
			p.state[c] = f
		}
		if f.running || p.complete[c] {
			continue
		}
		f.noteHolders(p.sources[c])
		if now < f.next {
			wait = min(wait, f.next-now)
			continue
		}
		if !p.slots.TryAcquire(1) {
			return "", retryMax // a fetch that ends wakes the loop
		}
		f.running = true
		return c, 0
	}
	return "", wait
}

func (p *packCache) attemptFetch(ctx context.Context, c string) {
	defer wakeup.Send(p.work)
	defer p.slots.Release(1)
	p.mu.Lock()
	from := p.sources[c]
	p.mu.Unlock()
	id, err := cid.Decode(c)
	if err == nil {
		p.log.Info("fetching", "pack", c, "holders", len(from))
		err = p.fetchUnpinned(ctx, id, from, func(s store.Progress) { p.recordSize(c, s) })
	} else {
		err = fmt.Errorf("%w: %w", store.ErrCorrupt, err)
	}
	p.mu.Lock()
	if err != nil {
		p.state[c].recordFailure(err, p.now())
	} else {
		delete(p.state, c)
	}
	p.mu.Unlock()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		p.log.Warn("fetch failed; will try again", "pack", c, "err", err)
		p.changed()
	default:
		p.log.Info("fetched", "pack", c)
		p.scanStore(ctx)
	}
}

func (p *packCache) recordSize(c string, s store.Progress) {
	if s.Total == 0 {
		return
	}
	p.mu.Lock()
	isFirst := p.bytes[c] == 0
	p.bytes[c] = max(s.Total-s.Local, 1)
	p.mu.Unlock()
	if isFirst {
		p.changed()
	}
}

func (f *fetchState) recordFailure(err error, now time.Duration) {
	f.running, f.reason = false, err.Error()
	f.attempts++
	pause := min(retryMin<<min(f.attempts-1, 10), retryMax)
	if f.isBad = isBadPack(err); f.isBad {
		f.attempts, pause = max(f.attempts, badAttempts), retryBad
	}
	f.next = now + pause
}

// isBadPack reports whether a fetch failed because of the pack itself, and not because of its
// peers. If every peer sent corrupt data, the error is also ErrNoPeer. A pack that is too large was
// signed that way.
func isBadPack(err error) bool {
	return errors.Is(err, store.ErrTooLarge) || errors.Is(err, store.ErrCorrupt) && !errors.Is(err, store.ErrNoPeer)
}

// fetchUnpinned fetches without a pin, because collectGarbage decides what is kept.
func (p *packCache) fetchUnpinned(ctx context.Context, c cid.Cid, from []peer.ID, progress func(store.Progress)) error {
	return p.keeper.Fetch(ctx, c, store.FetchOptions{From: from, Progress: progress, NoPin: true})
}

// fetchNow fetches a pack on request and keeps it for PackRetention.
func (p *packCache) fetchNow(ctx context.Context, c cid.Cid, from []peer.ID, progress func(store.Progress)) error {
	if err := store.CheckCID(c); err != nil {
		return err
	}
	p.mu.Lock()
	p.leases[c.String()] = p.now() + PackRetention
	p.mu.Unlock()
	if err := p.fetchUnpinned(ctx, c, from, progress); err != nil {
		return err
	}
	p.mu.Lock()
	p.leases[c.String()] = p.now() + PackRetention
	p.mu.Unlock()
	p.scanStore(ctx)
	return nil
}

// collectGarbage lets the store drop the packs that are not wanted, leased, pinned or needed by a
// disk here. After a sleep it does nothing until the node has planned again.
func (p *packCache) collectGarbage(ctx context.Context) {
	p.mu.Lock()
	whole := p.keepIsComplete && p.asOf == p.woke()
	p.mu.Unlock()
	if !whole {
		return
	}
	freed, err := p.keeper.GC(ctx, p.packsToKeep)
	if err != nil {
		p.log.Warn("cannot collect unused packs", "err", err)
		return
	}
	if freed > 0 {
		p.log.Info("collected packs", "bytes", freed)
	}
	p.scanStore(ctx)
}

// packsOfDisks returns the packs that the disks on this node last ran with. A disk fits only that
// pack's files, so its owner may want both back.
func (p *packCache) packsOfDisks() []string {
	var out []string
	if p.vms == nil {
		return nil
	}
	for _, s := range p.vms.List() {
		out = append(out, s.Pack)
	}
	// List these second: a disk that is replaced meanwhile moves from the first list to this one.
	if p.aside != nil {
		for _, d := range p.aside() {
			out = append(out, d.Pack)
		}
	}
	if p.checkpointPacks != nil {
		packs, err := p.checkpointPacks()
		if err != nil {
			p.log.Warn("cannot list the packs of all checkpoints", "err", err)
		}
		out = append(out, packs...)
	}
	return out
}

func (p *packCache) packsToKeep() []cid.Cid {
	disks := p.packsOfDisks()
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.now()
	maps.DeleteFunc(p.leases, func(_ string, until time.Duration) bool { return now > until })
	names := slices.AppendSeq(slices.Clone(p.keep), maps.Keys(p.leases))
	var out []cid.Cid
	for _, w := range append(names, disks...) {
		if c, err := cid.Decode(w); err == nil && store.CheckCID(c) == nil && !slices.Contains(out, c) {
			out = append(out, c)
		}
	}
	return out
}

// PeerOf returns the libp2p identity of a node.
func PeerOf(k stmt.Key) peer.ID { return peer.ID(k.PeerID()) }

// KeyOf returns the node key of a libp2p identity.
func KeyOf(p peer.ID) (stmt.Key, error) { return stmt.KeyOfPeerID(string(p)) }

var _ State = (*statesync.Replica)(nil)
