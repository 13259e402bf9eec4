package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/internal/chunks"
)

// Source provides the store's data to the bulk server of p2p/exchange. It does not hash leaves:
// they were verified on arrival, and the receiver must verify them anyway.
type Source struct{ s *Store }

// Source returns the store's Source.
func (s *Store) Source() *Source { return &Source{s} }

// Describe sends all blocks of a pack or base except the leaves, each once. The order is: root
// node, signature, the base's node and signature, then each image's interior nodes level by level,
// the base's images first. It returns the entry roots in that order. At the first missing block it
// stops and returns nil.
func (src *Source) Describe(ctx context.Context, root cid.Cid, send func(data []byte) error) ([]cid.Cid, error) {
	if CheckCID(root) != nil { // peers can send any CID; the store has none of this kind
		return nil, nil
	}
	d := newDescription(root, src.s.cfg.MaxPack)
	for want, ok := d.nextWanted(); ok; want, ok = d.nextWanted() {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		data, err := src.s.readWanted(want)
		if errors.Is(err, ErrNotFound) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		if err := d.Add(data); err != nil {
			return nil, err
		}
		if err := send(data); err != nil {
			return nil, err
		}
	}
	return d.EntryRoots(), nil
}

func (s *Store) readWanted(w wantedBlock) ([]byte, error) {
	if !w.seal {
		return s.readNode(w.cid)
	}
	rec, err := s.loadRootRecord(w.cid)
	if err != nil {
		return nil, err
	}
	sig, err := cid.Cast(rec.Sig)
	if err != nil {
		return nil, fmt.Errorf("%w: signature CID: %w", ErrCorrupt, err)
	}
	return s.readNode(sig)
}

// Have returns the bitmap of an entry's leaves that the store has, or nil for an unknown entry.
// Leaf i is bit i%8 of byte i/8.
func (src *Source) Have(_ context.Context, entry cid.Cid) ([]byte, error) {
	s := src.s
	if p := s.activePart(entry); p != nil {
		return p.CopyBitmap(), nil
	}
	r, err := s.loadImageRecord(entry)
	if errors.Is(err, ErrNotFound) || err == nil && !r.Whole {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	t, err := s.treeOf(r)
	if err != nil {
		return nil, err
	}
	full := chunks.NewBitmap(t.NumLeaves())
	for i := range t.NumLeaves() {
		full.Set(i)
	}
	return full, nil
}

// Leaves sends count leaves, starting at first. It sends nil for a leaf that the store lacks.
func (src *Source) Leaves(ctx context.Context, entry cid.Cid, first, count int, send func(data []byte) error) error {
	buf := leafBuffers.Get().(*[]byte)
	defer leafBuffers.Put(buf)
	t, f, here, err := src.s.openLeaves(entry)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	if f != nil {
		defer f.Close()
	}
	for i := first; i < first+count; i++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		if f == nil || i >= t.NumLeaves() || !here(i) {
			if err := send(nil); err != nil {
				return err
			}
			continue
		}
		off, length := t.Span(i)
		if _, err := f.ReadAt((*buf)[:length], off); err != nil {
			return fmt.Errorf("image %s: %w", entry, err)
		}
		if err := send((*buf)[:length]); err != nil {
			return err
		}
	}
	return nil
}

var leafBuffers = sync.Pool{New: func() any { b := make([]byte, MaxChunk); return &b }}

// openLeaves opens the complete or partial file of an entry. here reports whether it has a leaf.
func (s *Store) openLeaves(entry cid.Cid) (t *chunks.Tree, f *os.File, here func(i int) bool, err error) {
	if p := s.activePart(entry); p != nil {
		f, err = os.Open(s.partPath(entry))
		if err == nil {
			return p.tree, f, p.Has, nil
		}
		if !errors.Is(err, os.ErrNotExist) {
			return nil, nil, nil, err
		} // otherwise the download has just finished
	}
	r, err := s.loadImageRecord(entry)
	if err != nil {
		return nil, nil, nil, err
	}
	if !r.Whole {
		return nil, nil, nil, ErrNotFound
	}
	if t, err = s.treeOf(r); err != nil {
		return nil, nil, nil, err
	}
	f, err = os.Open(s.imagePath(entry))
	return t, f, func(int) bool { return true }, err
}

func (s *Store) activePart(entry cid.Cid) *part {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts[entry]
}

// treeCache keeps the trees of images that are being served, up to cacheLeaves leaves.
type treeCache struct {
	trees  map[cid.Cid]*cachedTree
	leaves int
}

type cachedTree struct {
	tree *chunks.Tree
	used time.Time
}

const (
	cacheLeaves = 256 << 10 // about 11 MiB
	cacheTime   = time.Minute
)

func (s *Store) treeOf(r imageRecord) (*chunks.Tree, error) {
	e, err := r.toEntry()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	s.mu.Lock()
	if c, ok := s.trees.trees[e.Root]; ok {
		c.used = now
		s.mu.Unlock()
		return c.tree, nil
	}
	s.mu.Unlock()
	t, err := readTree(e, s.readNode)
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", e.Root, err)
	}
	s.mu.Lock()
	s.trees.add(e.Root, t, now)
	s.mu.Unlock()
	return t, nil
}

// add caches a tree. It first evicts idle trees, and all trees if that frees too little.
func (c *treeCache) add(root cid.Cid, t *chunks.Tree, now time.Time) {
	for k, v := range c.trees {
		if now.Sub(v.used) > cacheTime {
			c.leaves -= v.tree.NumLeaves()
			delete(c.trees, k)
		}
	}
	if c.leaves+t.NumLeaves() > cacheLeaves || c.trees == nil {
		c.trees, c.leaves = map[cid.Cid]*cachedTree{}, 0
	}
	if _, there := c.trees[root]; !there {
		c.trees[root] = &cachedTree{t, now}
		c.leaves += t.NumLeaves()
	}
}
