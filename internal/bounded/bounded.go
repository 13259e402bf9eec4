// Package bounded collects output and files of unknown length in limited memory.
package bounded

import (
	"fmt"
	"sync"
)

// Buffer keeps up to Max bytes. A write beyond that fails, and keeps nothing.
type Buffer struct {
	Max   int
	Bytes []byte
}

func (b *Buffer) Write(p []byte) (int, error) {
	if len(b.Bytes)+len(p) > b.Max {
		return 0, fmt.Errorf("the output is too long: over %d bytes", b.Max)
	}
	b.Bytes = append(b.Bytes, p...)
	return len(p), nil
}

// Head keeps the first Max bytes, and discards the rest.
type Head struct {
	Max   int
	Bytes []byte
}

func (h *Head) Write(p []byte) (int, error) {
	h.Bytes = append(h.Bytes, p[:min(len(p), h.Max-len(h.Bytes))]...)
	return len(p), nil
}

// Tail keeps the last Max bytes. It is safe for concurrent use.
type Tail struct {
	Max  int
	mu   sync.Mutex
	kept []byte
}

func (t *Tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.kept = append(t.kept, p...)
	t.kept = t.kept[max(0, len(t.kept)-t.Max):]
	return len(p), nil
}

func (t *Tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.kept)
}
