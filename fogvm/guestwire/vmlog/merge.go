package vmlog

import (
	"bytes"
	"container/heap"
	"iter"
	"time"
)

// chunk is a part of one file, and a position in it.
type chunk struct {
	rest    []byte
	start   Start // of lines that have none
	current record
	at      int64 // the time of current, or the best guess
	order   int   // breaks ties
}

// newChunk places leading lines without a time as late as they can have been written.
func newChunk(data []byte, start Start, modified time.Time) chunk {
	for scan := (chunk{rest: data}); scan.advance(); {
		if scan.current.nanos != 0 {
			return chunk{rest: data, start: start, at: scan.at}
		}
	}
	return chunk{rest: data, start: start, at: modified.UnixNano()}
}

// cutLine returns the first line. It splits a long line, which a stored log may have.
func cutLine(data []byte) (line, rest []byte, complete bool) {
	limit := MaxLineBytes
	if parseRecord(data).nanos != 0 {
		limit += headerBytes
	}
	if end := bytes.IndexByte(data[:min(len(data), limit+1)], '\n'); end >= 0 {
		return data[:end], data[end+1:], true
	}
	if len(data) > limit {
		return data[:limit], data[limit:], true
	}
	return data, nil, false
}

func cutIncompleteLine(data []byte) (complete, partial []byte) {
	partial = data[bytes.LastIndexByte(data, '\n')+1:]
	for {
		_, rest, ok := cutLine(partial)
		if !ok {
			return data[:len(data)-len(partial)], bytes.Clone(partial)
		}
		partial = rest
	}
}

func (c *chunk) advance() bool {
	if len(c.rest) == 0 {
		return false
	}
	var line []byte
	line, c.rest, _ = cutLine(c.rest)
	if c.current = parseRecord(line); c.current.nanos != 0 {
		c.at, c.start = c.current.nanos, c.current.start
	}
	c.current.start = c.start
	return true
}

// merge returns the records of all chunks with their times, earliest first. The records of one
// chunk keep their order, even if the clock was set back.
func merge(chunks []chunk) iter.Seq2[record, int64] {
	return func(yield func(record, int64) bool) {
		var next chunkHeap
		for n, c := range chunks {
			if c.order = n; c.advance() {
				heap.Push(&next, &c)
			}
		}
		for len(next) > 0 && yield(next[0].current, next[0].at) {
			if next[0].advance() {
				heap.Fix(&next, 0)
			} else {
				heap.Pop(&next)
			}
		}
	}
}

type chunkHeap []*chunk

func (h chunkHeap) Len() int      { return len(h) }
func (h chunkHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *chunkHeap) Push(c any)   { *h = append(*h, c.(*chunk)) }

func (h chunkHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].order < h[j].order
}

func (h *chunkHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
