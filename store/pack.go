package store

import (
	"fmt"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/rootnode"
)

// Limits of a pack. They are checked before a root is written and before its links are fetched.
const (
	MaxChunk     = chunks.MaxSize // 1 MiB: bytes of one leaf; buzhash makes at most 512 KiB
	MaxNode      = 256 << 10      // bytes of an interior node (1,024 links are about 50 KiB)
	MaxLinks     = 1024           // links of an interior node, as boxo's balanced layout makes them
	MaxDepth     = 5              // levels of an image's DAG; 1,024⁴ chunks need 5
	MaxSignature = 4 << 10        // bytes of a detached signature block
)

const maxInstalls = rootnode.MaxInstalls

// CallsServicesLabel marks a pack whose app calls a Service by name.
const CallsServicesLabel = rootnode.CallsServicesLabel

// DefaultChunker makes content-defined chunks of 128–512 KiB.
const DefaultChunker = rootnode.DefaultChunker

// SameFiles reports whether two lists of images contain the same files in the same order.
func SameFiles(a, b []rootnode.Entry) bool { return rootnode.SameFiles(a, b) }

// totalSize sums the sizes of entries. Comparing each size with limit also prevents overflow.
func totalSize(entries []rootnode.Entry, limit int64) (int64, error) {
	var sum int64
	for _, e := range entries {
		if e.Size > limit || sum+e.Size > limit {
			return 0, fmt.Errorf("%w: images of more than %d bytes", ErrTooLarge, limit)
		}
		sum += e.Size
	}
	return sum, nil
}
