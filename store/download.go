package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/internal/download"

	"github.com/formthefog/formation/store/rootnode"
	"golang.org/x/sync/errgroup"
)

// Fetch downloads a pack with its base, or a base. When it returns nil, the data is verified,
// durable and, unless NoPin is set, pinned; the announcement runs in the background. It requests
// only missing data, and keeps partial progress for the next Fetch. Callers that fetch the same CID
// share one download, which is cancelled when the last of them leaves.
//
// Errors include ErrNoPeer, ErrBusy, ErrTooLarge, ErrNoSpace (with the needed and free bytes) and
// ErrCorrupt. ErrCorrupt means that the pack itself is invalid; a peer that sends bad data is only
// skipped.
func (s *Store) Fetch(ctx context.Context, c cid.Cid, opts FetchOptions) error {
	if err := CheckCID(c); err != nil {
		return fmt.Errorf("fetch: %w", err)
	}
	for retries := 0; ; {
		j, addedLate, err := s.joinFetch(c, opts)
		if err != nil {
			return fmt.Errorf("fetch %s: %w", c, err)
		}
		again, err := j.wait(ctx, opts)
		if again {
			continue
		}
		if addedLate && errors.Is(err, ErrNoPeer) && retries < maxLateRetries { // it may not have asked this caller's peers
			retries++
			continue
		}
		if err != nil {
			return fmt.Errorf("fetch %s: %w", c, err)
		}
		return nil
	}
}

// maxLateRetries limits how often a caller tries again because other callers had started the fetch.
const maxLateRetries = 3

const progressInterval = 200 * time.Millisecond

// fetchJob is one fetch, shared by its callers.
type fetchJob struct {
	download.Job
	s      *Store
	cancel context.CancelFunc
	done   chan struct{}
	err    error // valid after done

	mu      sync.Mutex
	callers int
	from    []peer.ID
	pins    int // callers that want the root pinned

	total, local atomic.Int64             // bytes; see Progress
	started      atomic.Int64             // bytes present before this fetch
	base         atomic.Pointer[Progress] // nil unless the pack's base has a fetch of its own
}

// joinFetch adds a caller to the running fetch of a root, or starts the fetch. addedLate is true if the
// caller names a peer that a running fetch did not know.
func (s *Store) joinFetch(c cid.Cid, opts FetchOptions) (_ *fetchJob, addedLate bool, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, false, errors.New("store is closed")
	}
	j := s.jobs[c]
	fresh := j == nil
	if fresh {
		j = &fetchJob{s: s, done: make(chan struct{})}
		j.Job = download.Job{Root: c, Network: s.fetcher, NamedPeers: j.namedPeers, BitswapOnly: opts.Bitswap, Stall: s.cfg.Stall, Log: s.log}
		s.jobs[c] = j
	}
	j.mu.Lock()
	j.callers++
	if !opts.NoPin {
		j.pins++
	}
	for _, p := range opts.From {
		if !slices.Contains(j.from, p) {
			j.from, addedLate = append(j.from, p), !fresh
		}
	}
	j.mu.Unlock()
	if fresh {
		ctx, cancel := context.WithCancel(s.ctx)
		j.cancel = cancel
		s.work.Go(func() {
			defer cancel()
			j.err = j.run(ctx)
			close(j.done)
		})
	}
	return j, addedLate, nil
}

// wait reports progress to one caller until the job ends. again is true if the job was cancelled
// because its earlier callers left; this caller must then start a new one.
func (j *fetchJob) wait(ctx context.Context, opts FetchOptions) (again bool, err error) {
	report := opts.Progress
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case <-j.done:
			if report != nil {
				report(j.progress())
			}
			return errors.Is(j.err, context.Canceled) && j.s.ctx.Err() == nil && ctx.Err() == nil, j.err
		case <-tick.C:
			if report != nil {
				report(j.progress())
			}
		case <-ctx.Done():
			j.mu.Lock()
			j.callers--
			if !opts.NoPin {
				j.pins--
			}
			last := j.callers == 0
			j.mu.Unlock()
			if last {
				j.cancel()
				<-j.done // wait until the progress is on disk
			}
			return false, ctx.Err()
		}
	}
}

func (j *fetchJob) progress() Progress {
	local, fetched, base := j.local.Load(), j.FetchedBytes.Load(), cmp.Or(j.base.Load(), &Progress{})
	return Progress{
		Total: j.total.Load(), Done: j.started.Load() + local + fetched + base.Done, Fetched: fetched + base.Fetched, Local: local + base.Local,
		Blocks: j.FetchedLeaves.Load() + base.Blocks, Peers: max(int(j.ActivePeers.Load()), base.Peers),
	}
}

// namedPeers returns the peers that callers have passed in FetchOptions.From.
func (j *fetchJob) namedPeers() []peer.ID {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.from)
}

// run fetches the root, records it as complete, and pins it if a caller wants that. The job stays
// in Store.jobs until then, which protects the root from GC and lets late callers join.
func (j *fetchJob) run(ctx context.Context) error {
	err := j.fetchMissing(ctx)
	for noted, pinned := false, false; ; noted = true {
		j.s.mu.Lock()
		pin := j.wantsPin()
		if err != nil || noted && (pinned || !pin) {
			delete(j.s.jobs, j.Root)
			j.s.mu.Unlock()
			break
		}
		j.s.mu.Unlock()
		err, pinned = j.s.markComplete(j.Root, pin), pin
	}
	if err == nil {
		j.s.announceInBackground(j.Root)
	}
	return err
}

func (j *fetchJob) wantsPin() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.pins > 0
}

func (j *fetchJob) fetchMissing(ctx context.Context) error {
	if whole, err := j.s.Complete(ctx, j.Root); whole || err != nil && !errors.Is(err, ErrCorrupt) {
		return err
	}
	d, first, err := j.loadDescription(ctx)
	if err != nil {
		return err
	}
	if first != nil {
		defer first.Close()
	}
	if err := j.s.putDescription(d, false); err != nil {
		return err
	}
	if err := j.countEntries(d); err != nil {
		return err
	}
	if d.root.pack == nil || j.s.cfg.Privacy == nil || !j.s.cfg.Privacy.MayBePrivate(j.Root) {
		return j.fetchEntries(ctx, d, d.entries, first)
	}
	j.Challenge = j.newDescription
	if hasBase, err := j.s.Complete(ctx, d.root.pack.Base); hasBase && err == nil {
		return j.fetchEntries(ctx, d, d.entries, first)
	}
	// The layers come only from peers that have the pack. The base has a fetch of its own, so that any peer can give it.
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return j.fetchEntries(ctx, d, d.root.pack.Layers, first) })
	group.Go(func() error {
		return j.s.Fetch(ctx, d.root.pack.Base, FetchOptions{From: j.namedPeers(), NoPin: true, Progress: func(p Progress) { j.base.Store(&p) }})
	})
	return group.Wait()
}

// countEntries sets the job's total, and checks that the disk has room for what is missing.
func (j *fetchJob) countEntries(d *description) error {
	for _, e := range d.entries {
		j.total.Add(e.Size)
	}
	need, err := j.s.unallocatedBytes(d.entries)
	if err != nil {
		return err
	}
	return j.s.checkSpace(need)
}

// fetchEntries downloads some of d's entries.
func (j *fetchJob) fetchEntries(ctx context.Context, d *description, wanted []rootnode.Entry, first *download.FirstPeer) error {
	parts, closeAll, err := j.openParts(ctx, d, wanted)
	if err != nil {
		return err
	}
	defer closeAll()
	if len(parts) == 0 {
		return nil
	}
	files := lists.Map(parts, func(p *part) *download.Part { return p.Part })
	return discardIfDiskFull(j.Transfer(ctx, files, first, func(i int) error { return j.finishPart(parts[i]) }), parts)
}

// finishPart copies the repeated leaves, commits the image, and unlocks it for other fetches.
func (j *fetchJob) finishPart(p *part) error {
	if err := j.copyLocalChunks(p); err != nil {
		return err
	}
	if err := p.Finish(); err != nil {
		return err
	}
	j.s.releasePart(p)
	return nil
}

// loadDescription reads the pack's nodes from this store or, if any is missing, from a peer.
func (j *fetchJob) loadDescription(ctx context.Context) (*description, *download.FirstPeer, error) {
	d := newDescription(j.Root, j.s.cfg.MaxPack)
	whole, err := j.s.describeLocal(ctx, d)
	if whole || err != nil {
		return d, nil, err
	}
	if j.Network == nil {
		return nil, nil, fmt.Errorf("%w: there is no network", ErrNoPeer)
	}
	remote, first, err := j.Describe(ctx, j.newDescription)
	if err != nil {
		return nil, nil, err
	}
	return remote.(*description), first, nil
}

func (j *fetchJob) newDescription() download.Description {
	return newDescription(j.Root, j.s.cfg.MaxPack)
}

// discardIfDiskFull deletes the unfinished parts of a fetch that filled the disk. They can be
// fetched again, whereas the data of other writers would be lost.
func discardIfDiskFull(err error, parts []*part) error {
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	for _, p := range parts {
		if !p.record.Whole {
			err = errors.Join(err, p.Discard())
		}
	}
	return err
}

// putDescription stores a pack's nodes for later fetches and for peers. If pin is set, it also pins
// the root and records it as complete.
func (s *Store) putDescription(d *description, pin bool) error {
	err := s.updateCatalogue(func(tx *bolt.Tx) error {
		for i, r := range d.roots {
			if err := putSigned(tx, r, pin && i == 0); err != nil {
				return err
			}
		}
		for c, data := range d.nodes {
			if err := putNode(tx, c, data); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("store nodes: %w", err)
	}
	return nil
}

// markComplete records that all data of a root is present, and pins the root if pin is set.
func (s *Store) markComplete(root cid.Cid, pin bool) error {
	err := s.updateCatalogue(func(tx *bolt.Tx) error {
		var rec rootRecord
		if err := getRecord(tx, bRoots, root.Bytes(), &rec); err != nil {
			return err
		}
		rec.Whole = true
		if err := putRecord(tx, bRoots, root.Bytes(), rec); err != nil || !pin {
			return err
		}
		return tx.Bucket(bPins).Put(root.Bytes(), []byte{})
	})
	if err != nil {
		return fmt.Errorf("root %s: %w", root, err)
	}
	return nil
}

// announceInBackground calls Announce without delaying the fetch, because routing can be slow.
func (s *Store) announceInBackground(root cid.Cid) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fetcher == nil || s.closed {
		return
	}
	s.work.Go(func() {
		if err := s.Announce(s.ctx, root); err != nil && s.ctx.Err() == nil {
			// This is normal for a node without peers, which announces again later.
			s.log.Info("cannot announce a pack yet", "pack", root, "err", err)
		}
	})
}

// Announce tells the network that this node has a pack or base. It announces the root and a pack's
// base, but no layers, whose CIDs may be private. Announcements expire, so callers must repeat them.
func (s *Store) Announce(ctx context.Context, root cid.Cid) error {
	s.mu.Lock()
	f := s.fetcher
	s.mu.Unlock()
	if f == nil {
		return nil
	}
	n, err := s.loadRoot(root)
	if err != nil {
		return fmt.Errorf("announce %s: %w", root, err)
	}
	all := []cid.Cid{root}
	if n.pack != nil {
		all = append(all, n.pack.Base)
	}
	for _, c := range all {
		if err := f.Provide(ctx, c); err != nil {
			return fmt.Errorf("announce %s: %w", c, err)
		}
	}
	return nil
}

// openParts locks the wanted entries that are incomplete, opens their parts and copies in local chunks.
// closeAll closes the remaining parts and releases all locks.
func (j *fetchJob) openParts(ctx context.Context, d *description, wanted []rootnode.Entry) (parts []*part, closeAll func(), err error) {
	end := func() {
		for _, p := range parts {
			j.s.releasePart(p)
		}
	}
	defer func() {
		if err != nil {
			err = discardIfDiskFull(err, parts)
			end()
		}
	}()
	var order []int // all jobs lock in the same order, to avoid deadlock
	for i, e := range d.entries {
		if slices.ContainsFunc(wanted, func(w rootnode.Entry) bool { return w.Root == e.Root }) {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(a, b int) int {
		return slices.Compare(d.entries[a].Root.Bytes(), d.entries[b].Root.Bytes())
	})
	for _, i := range order {
		e := d.entries[i]
		release, err := j.s.lockEntry(ctx, e.Root)
		if err != nil {
			return parts, nil, err
		}
		r, err := j.s.touchImage(e.Root)
		if err == nil && r.Whole {
			release()
			j.started.Add(e.Size)
			continue
		}
		if err != nil && !errors.Is(err, ErrNotFound) {
			release()
			return parts, nil, err
		}
		p, err := j.s.openPart(e, d.trees[i])
		if err != nil {
			release()
			return parts, nil, err
		}
		p.unlock = release
		parts = append(parts, p)
		_, inPlace := p.Progress()
		j.started.Add(inPlace)
		if err := j.copyLocalChunks(p); err != nil {
			return parts, nil, err
		}
		j.s.mu.Lock()
		j.s.parts[e.Root] = p
		j.s.mu.Unlock()
	}
	return parts, end, nil
}

func (j *fetchJob) copyLocalChunks(p *part) error {
	gained, err := p.copyLocalChunks()
	j.local.Add(gained)
	return err
}
