package store

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/ipfs/go-cid"
	"golang.org/x/sync/errgroup"
)

// ErrUnsigned means that a source has a pack, but cannot lead to its signature.
var ErrUnsigned = errors.New("the signature is missing")

// pullsAtOnce is the number of chunks that Pull requests at the same time.
const pullsAtOnce = 4

// BlockGetter returns a block of at most MaxChunk bytes. The store verifies it. It is called from
// several goroutines.
type BlockGetter func(ctx context.Context, c cid.Cid) ([]byte, error)

// Pull downloads and pins the pack or base that an IPFS root links to, and returns its CID. It makes
// the same checks as Fetch, requests only the chunks that the store lacks, and keeps partial progress.
// progress may be nil; its calls do not overlap. Errors include those of get, ErrCorrupt, ErrTooLarge,
// ErrNoSpace, and ErrUnsigned if root is the pack itself.
func (s *Store) Pull(ctx context.Context, root cid.Cid, get BlockGetter, progress func(Progress)) (cid.Cid, error) {
	d, _, err := s.pullDescription(ctx, root, get)
	if err == nil {
		err = s.pullImages(ctx, d, get, progress)
	}
	if err != nil {
		return cid.Undef, err
	}
	return d.requested, s.putDescription(d, true)
}

// PullWithPackages is Pull, and also keeps the packages that the IPFS root lists, if it lists any.
func (s *Store) PullWithPackages(ctx context.Context, root cid.Cid, get BlockGetter, progress func(Progress)) (cid.Cid, error) {
	d, w, err := s.pullDescription(ctx, root, get)
	if err != nil {
		return cid.Undef, err
	}
	packages, err := s.selectNewPackages(w.Packages, d.root)
	if err != nil {
		return cid.Undef, err
	}
	if err := d.addPackages(packages, func(c cid.Cid) ([]byte, error) { return get(ctx, c) }); err != nil {
		return cid.Undef, err
	}
	if err := s.pullImages(ctx, d, get, progress); err != nil {
		return cid.Undef, err
	}
	if err := s.keepImportedPackages(packages); err != nil {
		return cid.Undef, err
	}
	return d.requested, s.putDescription(d, true)
}

// pullImages stores the nodes of a description, and completes its images.
func (s *Store) pullImages(ctx context.Context, d *description, get BlockGetter, progress func(Progress)) error {
	if err := s.putDescription(d, false); err != nil {
		return err
	}
	j := &fetchJob{s: s}
	if err := j.countEntries(d); err != nil {
		return err
	}
	parts, closeAll, err := j.openParts(ctx, d, d.entries)
	if err != nil {
		return err
	}
	defer closeAll()
	var mu sync.Mutex
	report := func() {
		mu.Lock()
		defer mu.Unlock()
		if progress != nil {
			progress(j.progress())
		}
	}
	for _, p := range parts {
		err := j.pullChunks(ctx, p, get, report)
		if err == nil {
			err = j.finishPart(p)
		}
		if err != nil {
			return discardIfDiskFull(err, parts)
		}
	}
	report()
	return nil
}

// ReadIPFSRoot returns the pack or base that an IPFS root links to. It verifies data against c, and
// returns ErrUnsigned if the block is the root node of a pack or base.
func ReadIPFSRoot(c cid.Cid, data []byte) (cid.Cid, error) {
	w, err := verifyIPFSRoot(c, data)
	if err != nil {
		return cid.Undef, err
	}
	return w.pack(), nil
}

func verifyIPFSRoot(c cid.Cid, data []byte) (*wireIPFSRoot, error) {
	if err := verifyBlock(c, data); err != nil {
		return nil, err
	}
	w, err := decodeIPFSRoot(data)
	if w != nil {
		return w, nil
	}
	if err == nil {
		_, err = decodeRoot(data)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is not a pack: %w", c, err)
	}
	return nil, fmt.Errorf("pack %s: %w", c, ErrUnsigned)
}

func (s *Store) pullDescription(ctx context.Context, root cid.Cid, get BlockGetter) (*description, *wireIPFSRoot, error) {
	if err := CheckCID(root); err != nil {
		return nil, nil, err
	}
	data, err := get(ctx, root)
	if err != nil {
		return nil, nil, err
	}
	w, err := verifyIPFSRoot(root, data)
	if err != nil {
		return nil, nil, err
	}
	d := newDescription(w.pack(), s.cfg.MaxPack)
	for want, ok := d.nextWanted(); ok; want, ok = d.nextWanted() {
		data, err := s.readWanted(want)
		if errors.Is(err, ErrNotFound) || errors.Is(err, ErrCorrupt) {
			var c cid.Cid
			if c, err = w.locate(want); err == nil {
				data, err = get(ctx, c)
			}
		}
		if err == nil {
			err = d.Add(data)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return d, w, nil
}

// pullChunks downloads the missing chunks of an image, except those that repeat an earlier one.
func (j *fetchJob) pullChunks(ctx context.Context, p *part, get BlockGetter, report func()) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(pullsAtOnce)
	for i := 0; i < p.tree.NumLeaves() && running.Err() == nil; i++ {
		if _, repeats := p.Repeats[i]; repeats || p.Has(i) {
			continue
		}
		g.Go(func() error {
			data, err := get(running, p.tree.LeafCID(i))
			if err == nil {
				_, err = p.Put(i, data)
			}
			if err != nil {
				return err
			}
			j.FetchedBytes.Add(int64(len(data)))
			j.FetchedLeaves.Add(1)
			report()
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}
