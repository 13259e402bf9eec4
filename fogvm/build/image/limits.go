package image

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"
)

// Limits for an image, over all its layers.
const (
	MaxSourceLayers = 127       // before merging
	MaxBytes        = 32 << 30  // unpacked
	MaxEntries      = 2_000_000 // files, folders and links
	MaxAddedBytes   = 1 << 30   // of one call of AddFiles

	maxNameBytes = 512 << 20 // names, link targets and attributes, which are held in memory
	maxDocument  = 4 << 20   // an index, a manifest or a configuration
	maxPath      = 4095
	maxFileName  = 255
	maxDepth     = 256      // folders in a path
	maxXattrs    = 64 << 10 // bytes of one entry's attributes
	maxOwners    = 65000    // users and groups of a layer; squashfs counts them in 16 bits
	stallTimeout = 30 * time.Second
)

// limits lets tests reach the limits with small images, and stand in for any host.
type limits struct {
	bytes, entries int64
	stall, delay   time.Duration
	dial           func(ctx context.Context, network, address string) (net.Conn, error)
}

// quota counts usage against one limit. It is safe for concurrent use.
type quota struct {
	used    atomic.Int64
	limit   int64
	refusal string
}

func (q *quota) spend(n int64) error {
	if n < 0 || n > q.limit || q.used.Add(n) > q.limit {
		return invalidf("%s", q.refusal)
	}
	return nil
}

// Write counts the bytes of a stream.
func (q *quota) Write(p []byte) (int, error) {
	if err := q.spend(int64(len(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// budget limits one stage of an import. Streams and files are counted separately: a sparse file is
// larger than its stream, and padding belongs to no file.
type budget struct{ stream, content, entries, names quota }

func (l limits) newBudget() *budget {
	size, entries := cmp.Or(l.bytes, MaxBytes), cmp.Or(l.entries, MaxEntries)
	tooLarge := fmt.Sprintf("it is too large: more than %.3g GiB unpacked; keep large data in a volume", float64(size)/(1<<30))
	return &budget{
		stream:  quota{limit: size, refusal: tooLarge},
		content: quota{limit: size, refusal: tooLarge},
		entries: quota{limit: entries, refusal: fmt.Sprintf("it has too many entries: more than %d files and folders", entries)},
		names:   quota{limit: maxNameBytes, refusal: fmt.Sprintf("its file names and attributes take more than %d MiB", maxNameBytes>>20)},
	}
}

func (b *budget) spendEntry(nameBytes int) error {
	return cmp.Or(b.entries.spend(1), b.names.spend(int64(nameBytes)))
}
