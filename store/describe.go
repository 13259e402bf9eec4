package store

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/rootnode"
)

// description collects and verifies all blocks of a pack except its leaves. The blocks come in a
// fixed order: root node, signature, the base's node and signature, then each image's interior
// nodes. Sender and receiver therefore need not negotiate, and the first bad block ends the
// exchange.
type description struct {
	limit     int64
	roots     []signedNode // the requested pack or base, then the pack's base
	root      rootNode
	entries   []rootnode.Entry
	trees     []*chunks.Tree
	nodes     map[cid.Cid][]byte // interior nodes to store
	stage     int
	requested cid.Cid
	author    ed25519.PublicKey
	walk      *treeWalker
	pos       int
}

// Stages of a description.
const (
	stageRoot = iota
	stageSignature
	stageBase
	stageBaseSignature
	stageTrees
	stageDone
)

// wantedBlock identifies the block cid or, if seal is set, that block's signature.
type wantedBlock struct {
	cid  cid.Cid
	seal bool
}

func newDescription(root cid.Cid, limit int64) *description {
	return &description{requested: root, limit: limit, nodes: map[cid.Cid][]byte{}}
}

// nextWanted returns the block that Add expects; ok is false at the end.
func (d *description) nextWanted() (w wantedBlock, ok bool) {
	switch d.stage {
	case stageRoot:
		return wantedBlock{cid: d.requested}, true
	case stageSignature:
		return wantedBlock{cid: d.requested, seal: true}, true
	case stageBase:
		return wantedBlock{cid: d.root.pack.Base}, true
	case stageBaseSignature:
		return wantedBlock{cid: d.root.pack.Base, seal: true}, true
	case stageTrees:
		c, ok := d.walk.nextNode()
		return wantedBlock{cid: c}, ok
	}
	return wantedBlock{}, false
}

// Add verifies and copies the next block.
func (d *description) Add(data []byte) error {
	data = append([]byte(nil), data...)
	switch d.stage {
	case stageRoot, stageBase:
		return d.addRoot(data)
	case stageSignature, stageBaseSignature:
		return d.addSignature(data)
	case stageTrees:
		c, _ := d.walk.nextNode()
		if err := d.walk.addNode(data); err != nil {
			return fmt.Errorf("image %s: %w", d.entries[d.pos].Root, err)
		}
		d.nodes[c] = data
		return d.advanceToNextNode()
	}
	return fmt.Errorf("%w: unexpected block after the last node", ErrCorrupt)
}

func (d *description) addRoot(data []byte) error {
	w, _ := d.nextWanted()
	if len(data) > rootnode.MaxRoot {
		return fmt.Errorf("%w: root node of %d bytes", ErrCorrupt, len(data))
	}
	if err := verifyBlock(w.cid, data); err != nil {
		return err
	}
	n, err := decodeRoot(data)
	if err != nil {
		return fmt.Errorf("root %s: %w", w.cid, err)
	}
	kind := kindPack
	if n.base != nil {
		kind = kindBase
	}
	if d.stage == stageRoot {
		d.root = n
	} else if n.base == nil {
		return fmt.Errorf("%w: %s is linked as a base but is a pack", ErrCorrupt, w.cid)
	} else if err := d.root.pack.CheckBase(n.base); err != nil {
		return err
	}
	d.roots = append(d.roots, signedNode{cid: w.cid, kind: kind, data: data})
	d.author = n.author()
	if n.base != nil { // the base's images come first
		d.entries = n.base.Entries()
	}
	d.stage++
	return nil
}

func (d *description) addSignature(data []byte) error {
	r := &d.roots[len(d.roots)-1]
	if err := checkSignature(data, r.cid, d.author); err != nil {
		return fmt.Errorf("%w: %w", chunks.ErrWrongBytes, err)
	}
	r.sigBlock, r.sig = data, cidOf(cid.DagCBOR, data)
	if d.stage == stageSignature && d.root.pack != nil {
		d.stage = stageBase
		return nil
	}
	if d.root.pack != nil {
		d.entries = append(d.entries, d.root.pack.Layers...)
	}
	d.entries = uniqueEntries(d.entries)
	if _, err := totalSize(d.entries, d.limit); err != nil {
		return err
	}
	d.stage = stageTrees
	return d.advanceToNextNode()
}

// advanceToNextNode moves on to the next image that has an unread interior node.
func (d *description) advanceToNextNode() error {
	for {
		if d.walk != nil {
			if _, ok := d.walk.nextNode(); ok {
				return nil
			}
			d.trees = append(d.trees, d.walk.tree)
			d.pos++
		}
		if d.pos == len(d.entries) {
			d.stage, d.walk = stageDone, nil
			return nil
		}
		var err error
		if d.walk, err = newTreeWalker(d.entries[d.pos]); err != nil {
			return err
		}
	}
}

func (d *description) EntryRoots() []cid.Cid {
	return lists.Map(d.entries, func(e rootnode.Entry) cid.Cid { return e.Root })
}

// IsComplete reports whether the last block has been added.
func (d *description) IsComplete() bool {
	_, more := d.nextWanted()
	return !more
}

// describeLocal fills d from the store. It returns false if a node is missing or damaged.
func (s *Store) describeLocal(ctx context.Context, d *description) (bool, error) {
	for w, ok := d.nextWanted(); ok; w, ok = d.nextWanted() {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		data, err := s.readWanted(w)
		if errors.Is(err, ErrNotFound) || errors.Is(err, ErrCorrupt) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if err := d.Add(data); err != nil {
			return false, err
		}
	}
	return true, nil
}
