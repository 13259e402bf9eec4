// Package chunks describes how an image is split into chunks. The store and its downloads share it.
package chunks

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"
)

// MaxSize is the maximum size of a chunk in bytes.
const MaxSize = 1 << 20

// Package store exports and documents these errors.
var (
	ErrCorrupt    = errors.New("corrupt")
	ErrIncomplete = errors.New("incomplete")
)

// ErrWrongBytes is the kind of ErrCorrupt that proves a peer to be at fault: it sent bytes that do
// not match the requested hash. A peer is not at fault if the matching bytes are an invalid pack.
var ErrWrongBytes = fmt.Errorf("%w: the data differs from what was requested", ErrCorrupt)

// Tree lists the hashes and positions of an image's chunks, which are the leaves of its DAG. It
// needs only 40 bytes for each leaf, so that the tree of any image fits in memory.
type Tree struct {
	digests [][sha256.Size]byte
	ends    []int64   // where leaf i ends in the file; it starts where i-1 ends
	Nodes   []cid.Cid // distinct interior nodes, level by level
}

// Grow allocates room for n more leaves.
func (t *Tree) Grow(n int) {
	t.digests, t.ends = slices.Grow(t.digests, n), slices.Grow(t.ends, n)
}

// Append adds a leaf that ends at the file offset end.
func (t *Tree) Append(digest [sha256.Size]byte, end int64) {
	t.digests, t.ends = append(t.digests, digest), append(t.ends, end)
}

// NumLeaves returns the number of leaves.
func (t *Tree) NumLeaves() int { return len(t.ends) }

// Digest returns the SHA-256 of leaf i.
func (t *Tree) Digest(i int) [sha256.Size]byte { return t.digests[i] }

// LeafCID returns the CID of leaf i.
func (t *Tree) LeafCID(i int) cid.Cid {
	d := t.Digest(i)
	return cid.NewCidV1(cid.Raw, append([]byte{multihash.SHA2_256, sha256.Size}, d[:]...))
}

// Span returns the position of leaf i in the file.
func (t *Tree) Span(i int) (off, length int64) {
	if i > 0 {
		off = t.ends[i-1]
	}
	return off, t.ends[i] - off
}

// LeafAt returns the leaf that contains a file offset.
func (t *Tree) LeafAt(off int64) int {
	return sort.Search(len(t.ends), func(i int) bool { return t.ends[i] > off })
}

// Repeats maps each leaf whose content occurs earlier in the image to the first such leaf.
// Deduplicated images have few.
func (t *Tree) Repeats() map[int]int {
	order := make([]int32, t.NumLeaves())
	for i := range order {
		order[i] = int32(i)
	}
	slices.SortFunc(order, func(a, b int32) int {
		return cmp.Or(bytes.Compare(t.digests[a][:], t.digests[b][:]), cmp.Compare(a, b))
	})
	out := map[int]int{}
	for i := 1; i < len(order); i++ {
		if t.digests[order[i]] == t.digests[order[i-1]] {
			first := int(order[i-1])
			if f, ok := out[first]; ok {
				first = f
			}
			out[int(order[i])] = first
		}
	}
	return out
}

// Bitmap is a set of leaves, least significant bit first.
type Bitmap []byte

// NewBitmap returns an empty bitmap for n leaves.
func NewBitmap(n int) Bitmap { return make(Bitmap, (n+7)/8) }

// Has reports whether leaf i is in the set. i may be beyond the bitmap's end.
func (b Bitmap) Has(i int) bool { return i/8 < len(b) && b[i/8]>>(i%8)&1 == 1 }

// Set adds leaf i.
func (b Bitmap) Set(i int) { b[i/8] |= 1 << (i % 8) }
