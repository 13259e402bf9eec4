package store

import (
	"fmt"

	"github.com/ipfs/boxo/ipld/merkledag"
	"github.com/ipfs/boxo/ipld/unixfs"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/rootnode"
)

// treeWalker verifies an image's DAG one node at a time, so that a bad node is found before the
// next is requested. All leaves must be at the same depth, as in boxo's balanced layout.
type treeWalker struct {
	entry rootnode.Entry
	min   int64 // minimum chunk size
	max   int64 // maximum leaves for the declared size
	tree  *chunks.Tree
	level []sizedLink // the level being read
	below []sizedLink // the links collected for the next level
	pos   int
	depth int
	seen  map[digest][]sizedLink // children of the nodes read on this level, which may repeat
}

// sizedLink is a link with the file size that its parent declares.
type sizedLink struct {
	cid  cid.Cid
	size int64
}

func newTreeWalker(e rootnode.Entry) (*treeWalker, error) {
	if err := e.Validate(); err != nil {
		return nil, err
	}
	least, err := rootnode.MinChunkSize(e.Chunker)
	if err != nil {
		return nil, err
	}
	w := &treeWalker{
		entry: e, min: least, max: (e.Size + least - 1) / least,
		tree: &chunks.Tree{}, level: []sizedLink{{e.Root, e.Size}}, seen: map[digest][]sizedLink{},
	}
	return w, w.advanceToNextNode()
}

// nextNode returns the interior node that addNode expects; ok is false when the tree is complete.
func (w *treeWalker) nextNode() (c cid.Cid, ok bool) {
	if w.pos >= len(w.level) {
		return cid.Undef, false
	}
	return w.level[w.pos].cid, true
}

// addNode verifies and adds the data of the node that nextNode returned.
func (w *treeWalker) addNode(data []byte) error {
	it := w.level[w.pos]
	if len(data) > MaxNode {
		return fmt.Errorf("%w: interior node of %d bytes", ErrCorrupt, len(data))
	}
	if err := verifyBlock(it.cid, data); err != nil {
		return err
	}
	children, err := parseInterior(data, it.size)
	if err != nil {
		return fmt.Errorf("node %s: %w", it.cid, err)
	}
	w.seen[digestOf(it.cid)] = children
	w.tree.Nodes = append(w.tree.Nodes, it.cid)
	if err := w.queueChildren(children); err != nil {
		return err
	}
	return w.advanceToNextNode()
}

func (w *treeWalker) queueChildren(children []sizedLink) error {
	w.pos++
	w.below = append(w.below, children...)
	if int64(len(w.below)) > w.max {
		return fmt.Errorf("%w: more chunks than %d bytes can have", ErrCorrupt, w.entry.Size)
	}
	return nil
}

// advanceToNextNode skips repeated nodes and finished levels, up to an unread node or the leaves.
func (w *treeWalker) advanceToNextNode() error {
	for {
		for w.pos < len(w.level) {
			if w.level[w.pos].cid.Type() == cid.Raw {
				if w.pos > 0 {
					return fmt.Errorf("%w: chunks at different depths", ErrCorrupt)
				}
				return w.collectLeaves()
			}
			children, ok := w.seen[digestOf(w.level[w.pos].cid)]
			if !ok {
				return nil
			}
			var sum int64
			for _, c := range children {
				sum += c.size
			}
			if sum != w.level[w.pos].size {
				return fmt.Errorf("%w: one node with two sizes", ErrCorrupt)
			}
			if err := w.queueChildren(children); err != nil {
				return err
			}
		}
		if w.depth++; w.depth > MaxDepth {
			return fmt.Errorf("%w: more than %d levels", ErrCorrupt, MaxDepth)
		}
		w.level, w.below, w.pos = w.below, nil, 0
		clear(w.seen)
	}
}

func (w *treeWalker) collectLeaves() error {
	var off int64
	w.tree.Grow(len(w.level))
	for i, it := range w.level {
		last := i == len(w.level)-1
		switch {
		case it.cid.Type() != cid.Raw:
			return fmt.Errorf("%w: chunks at different depths", ErrCorrupt)
		case it.size < 1 || it.size > MaxChunk || (!last && it.size < w.min):
			return fmt.Errorf("%w: chunk of %d bytes", ErrCorrupt, it.size)
		}
		off += it.size
		w.tree.Append(digestOf(it.cid), off)
	}
	if off != w.entry.Size {
		return fmt.Errorf("%w: chunks of %d bytes, %d declared", ErrCorrupt, off, w.entry.Size)
	}
	w.level, w.pos, w.seen = nil, 0, nil
	return nil
}

// parseInterior decodes a UnixFS file node that has links and no data of its own.
func parseInterior(data []byte, size int64) ([]sizedLink, error) {
	n, err := merkledag.DecodeProtobuf(data)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	fs, err := unixfs.FSNodeFromBytes(n.Data())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	links, sizes := n.Links(), fs.BlockSizes()
	switch {
	case fs.Type() != unixfs.TFile || len(fs.Data()) != 0:
		return nil, fmt.Errorf("%w: not an interior file node", ErrCorrupt)
	case len(links) == 0 || len(links) > MaxLinks || len(links) != len(sizes):
		return nil, fmt.Errorf("%w: %d links with %d sizes", ErrCorrupt, len(links), len(sizes))
	}
	out := make([]sizedLink, len(links))
	left := size
	for i, l := range links {
		if err := CheckCID(l.Cid); err != nil {
			return nil, err
		}
		if t := l.Cid.Type(); t != cid.Raw && t != cid.DagProtobuf {
			return nil, fmt.Errorf("%w: link of codec %d", ErrCorrupt, t)
		}
		if sizes[i] < 1 || sizes[i] > uint64(left) {
			return nil, fmt.Errorf("%w: links of more than %d bytes", ErrCorrupt, size)
		}
		left -= int64(sizes[i])
		out[i] = sizedLink{l.Cid, int64(sizes[i])}
	}
	if left != 0 {
		return nil, fmt.Errorf("%w: links lack %d of %d bytes", ErrCorrupt, left, size)
	}
	return out, nil
}

func readTree(e rootnode.Entry, get func(cid.Cid) ([]byte, error)) (*chunks.Tree, error) {
	w, err := newTreeWalker(e)
	if err != nil {
		return nil, err
	}
	for c, ok := w.nextNode(); ok; c, ok = w.nextNode() {
		data, err := get(c)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w", c, err)
		}
		if err := w.addNode(data); err != nil {
			return nil, err
		}
	}
	return w.tree, nil
}
