package store

import (
	"context"
	"fmt"

	"github.com/ipfs/go-cid"
	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/store/rootnode"
)

// Share is a complete pack with its base, as IPFS sees it. It never changes, and lists no chunks, so
// it is small.
type Share struct {
	Pack   cid.Cid
	Root   cid.Cid // the IPFS root
	Images []rootnode.Entry

	rootBlock []byte
	nodes     []cid.Cid // root nodes, signatures and interior nodes
}

// Share describes a pack or base for NewSubset. It returns ErrNotFound or ErrIncomplete if data is
// missing, and ErrCorrupt if a chunk is the root node of another pack of the store. Such a pack could
// only be made to get at a private root node by its public hash.
func (s *Store) Share(c cid.Cid) (*Share, error) {
	sh := &Share{Pack: c}
	if err := s.fillShare(sh, nil); err != nil {
		return nil, fmt.Errorf("share %s: %w", c, err)
	}
	return sh, nil
}

func (s *Store) fillShare(sh *Share, packages []keptImage) error {
	roots, images, err := s.exportedParts(sh.Pack, exportOptions{})
	if err != nil {
		return err
	}
	if sh.rootBlock, sh.Root, err = encodeIPFSRoot(roots, images, packages); err != nil {
		return err
	}
	for _, p := range packages {
		images = append(images, p.Image.Entry())
	}
	images = uniqueEntries(images)
	if whole, err := s.haveAll(images); err != nil {
		return err
	} else if !whole {
		return ErrIncomplete
	}
	for _, r := range roots {
		sh.nodes = append(sh.nodes, r.cid, r.sig)
	}
	for _, e := range images {
		t, err := readTree(e, s.readNode)
		if err != nil {
			return err
		}
		sh.nodes = append(sh.nodes, t.Nodes...)
		err = s.db.View(func(tx *bolt.Tx) error {
			for i := range t.NumLeaves() {
				if c := cidOfDigest(cid.DagCBOR, t.Digest(i)); tx.Bucket(bRoots).Get(c.Bytes()) != nil {
					return fmt.Errorf("%w: a chunk is the root node of %s", ErrCorrupt, c)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	sh.Images = images
	return nil
}

// Subset has the blocks of some packs, and no other block of the store. It never changes.
type Subset struct {
	s      *Store
	roots  map[digest][]byte // the IPFS roots, which the store may lack
	nodes  map[digest]uint64 // the codec of each node
	images map[string]bool   // by the bytes of the entry's root
}

// NewSubset returns the blocks of shares.
func (s *Store) NewSubset(shares []*Share) *Subset {
	u := &Subset{s: s, roots: map[digest][]byte{}, nodes: map[digest]uint64{}, images: map[string]bool{}}
	for _, sh := range shares {
		u.roots[digestOf(sh.Root)], u.nodes[digestOf(sh.Root)] = sh.rootBlock, cid.DagCBOR
		for _, c := range sh.nodes {
			u.nodes[digestOf(c)] = c.Type()
		}
		for _, e := range sh.Images {
			u.images[e.Root.KeyString()] = true
		}
	}
	return u
}

// Get returns a block, or ErrNotFound. c must have the block's own codec or raw, so that nobody can
// make a caller decode a chunk.
func (u *Subset) Get(_ context.Context, c cid.Cid) ([]byte, error) {
	if CheckCID(c) != nil {
		return nil, ErrNotFound
	}
	d := digestOf(c)
	codec, isNode := u.nodes[d]
	switch {
	case c.Type() != cid.Raw && (!isNode || c.Type() != codec):
		return nil, ErrNotFound
	case u.roots[d] != nil:
		return u.roots[d], nil
	case isNode:
		return u.s.readNode(c)
	}
	err := u.s.db.View(func(tx *bolt.Tx) error {
		for _, l := range leafLocations(tx, d) {
			var r imageRecord
			if err := getRecord(tx, bImages, imageKey(l.image), &r); err != nil || u.images[string(r.Root)] {
				return err
			}
		}
		return ErrNotFound
	})
	if err != nil {
		return nil, err
	}
	return u.s.readChunk(d)
}
