// Package applog keeps the output of a guest's programs until the host reads it, and summarizes it for a
// status. Its memory is bounded: a slow reader loses the oldest output, and never blocks a program.
package applog

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// Buffer buffers the entrypoint's output for the host. Writes never block: if the reader is
// slow, the oldest bytes are dropped.
type Buffer struct {
	mu      sync.Mutex
	buf     []byte
	max     int
	dropped int64
	wake    chan struct{}
	sent    []byte // the last bytes that CopyTo took; see Rewind
	taken   int64  // how many bytes the latest CopyTo took
	again   []byte // the end of those bytes, which the next CopyTo repeats
	rewinds int
}

// resentBytes is how much output a new host gets again, because the old host may not have read it.
const resentBytes = 64 << 10

// NewBuffer returns a Buffer that keeps at most max unread bytes.
func NewBuffer(max int) *Buffer {
	return &Buffer{max: max, wake: make(chan struct{}, 1)}
}

func (r *Buffer) Write(p []byte) (int, error) {
	r.mu.Lock()
	r.buf = append(r.buf, p...)
	if over := len(r.buf) - r.max; over > 0 {
		r.dropped += int64(over)
		r.buf = append(r.buf[:0], r.buf[over:]...)
	}
	r.mu.Unlock()
	wakeup.Send(r.wake)
	return len(p), nil
}

// CopyTo moves all buffered and future output to w, until ctx ends or w fails.
func (r *Buffer) CopyTo(ctx context.Context, w io.Writer) error {
	r.mu.Lock()
	rewinds := r.rewinds
	r.buf, r.again, r.taken = append(r.again, r.buf...), nil, 0
	r.mu.Unlock()
	for {
		r.mu.Lock()
		if r.rewinds != rewinds { // the output belongs to the next reader
			r.mu.Unlock()
			return nil
		}
		chunk, dropped := r.buf, r.dropped
		r.buf, r.dropped = nil, 0
		if dropped > 0 {
			chunk = append(fmt.Appendf(nil, "[%d bytes of output dropped]\n", dropped), chunk...)
		}
		r.taken += int64(len(chunk))
		if r.sent = append(r.sent, chunk[max(0, len(chunk)-2*resentBytes):]...); len(r.sent) > 2*resentBytes {
			r.sent = append(r.sent[:0], lastLines(r.sent, resentBytes)...)
		}
		r.mu.Unlock()
		for frame := range slices.Chunk(chunk, guestwire.MaxFrame) {
			if _, err := w.Write(frame); err != nil {
				return err
			}
		}
		r.mu.Lock()
		empty := len(r.buf) == 0
		r.mu.Unlock()
		if !empty {
			continue
		}
		if !wakeup.Wait(ctx, r.wake) {
			return nil
		}
	}
}

// ForgetSent keeps Rewind from repeating the output until now.
func (r *Buffer) ForgetSent() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sent = nil
}

// Rewind ends the present reader, and makes the next one begin with the last output that was sent.
func (r *Buffer) Rewind() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.again, r.sent = append(r.again, lastLines(r.sent, resentBytes)...), nil
	r.rewinds++
}

// SkipStored shortens what Rewind repeats. stored is how many bytes the former reader has kept.
func (r *Buffer) SkipStored(stored int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if missed := r.taken - stored; missed >= 0 && missed < int64(len(r.again)) {
		r.again = r.again[len(r.again)-int(missed):]
	}
}

// lastLines returns at most the last n bytes of text, from the start of a line if they contain one.
func lastLines(text []byte, n int) []byte {
	if len(text) <= n {
		return text
	}
	text = text[len(text)-n:]
	return text[bytes.IndexByte(text[:n-1], '\n')+1:]
}

// Peek returns a copy of the buffered output, and how many bytes were dropped before it.
func (r *Buffer) Peek() (text []byte, dropped int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Clone(r.buf), r.dropped
}

// Discard drops the buffered output.
func (r *Buffer) Discard() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropped += int64(len(r.buf))
	r.buf = nil
}
