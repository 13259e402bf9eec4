package guestwire

import (
	"encoding/binary"
	"io"
	"sync"

	"github.com/formthefog/formation/internal/wakeup"
)

// StdinWindow limits the bytes of FrameStdin, with headers, that FrameTaken has not acknowledged
// yet. It is smaller than a stream's buffer, so that signals and a disconnect get through even if
// the command reads no input.
const StdinWindow = 128 << 10

func StdinCost(n int) int { return frameHeader + n }

func encodeTaken(n int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(n)) }

// stdinCredit is the part of the window that the client may still use.
type stdinCredit struct {
	mu   sync.Mutex
	left int
	more chan struct{}
}

func newStdinCredit() *stdinCredit {
	return &stdinCredit{left: StdinWindow, more: make(chan struct{}, 1)}
}

func (c *stdinCredit) addCredit(n uint32) {
	c.mu.Lock()
	c.left = int(min(int64(c.left)+int64(n), StdinWindow))
	c.mu.Unlock()
	wakeup.Send(c.more)
}

// reserveFrame waits until it can reserve a frame of MaxFrame bytes, and returns 0 if done closes
// first. It never reserves less: small frames return small credits, which would keep all later
// frames small. Only one goroutine may call it.
func (c *stdinCredit) reserveFrame(done <-chan struct{}) (size int) {
	for {
		c.mu.Lock()
		if c.left >= StdinCost(MaxFrame) {
			c.left -= StdinCost(MaxFrame)
			c.mu.Unlock()
			return MaxFrame
		}
		c.mu.Unlock()
		select {
		case <-c.more:
		case <-done:
			return 0
		}
	}
}

// StdinQueue is the guest's buffer for input that the command has not read, at most StdinWindow.
type StdinQueue struct {
	mu         sync.Mutex
	chunks     [][]byte
	usedWindow int // of chunks, and of the chunk being written
	ended      bool
	more       chan struct{}
}

// NewStdinQueue returns an empty queue.
func NewStdinQueue() *StdinQueue { return &StdinQueue{more: make(chan struct{}, 1)} }

// Enqueue adds p without blocking. It returns false if the client has exceeded its window.
func (b *StdinQueue) Enqueue(p []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.usedWindow+StdinCost(len(p)) > StdinWindow {
		return false
	}
	b.chunks, b.usedWindow = append(b.chunks, p), b.usedWindow+StdinCost(len(p))
	wakeup.Send(b.more)
	return true
}

// EndInput says that no more input follows.
func (b *StdinQueue) EndInput() {
	b.mu.Lock()
	b.ended = true
	b.mu.Unlock()
	wakeup.Send(b.more)
}

// CopyTo writes the queue to w until the input ends or taken fails, and calls taken for each chunk.
// It ignores write errors: a command need not read its input.
func (b *StdinQueue) CopyTo(w io.Writer, taken func(cost int) error) {
	for chunk := b.AwaitChunk(); chunk != nil; chunk = b.AwaitChunk() {
		_, _ = w.Write(chunk)
		if taken(b.ReleaseChunk(chunk)) != nil {
			return
		}
	}
}

// AwaitChunk returns the next chunk, or nil at the end of the input. The caller releases the chunk.
func (b *StdinQueue) AwaitChunk() []byte {
	for {
		if chunk, ended := b.nextChunk(); chunk != nil || ended {
			return chunk
		}
		<-b.more
	}
}

func (b *StdinQueue) nextChunk() (chunk []byte, ended bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.chunks) == 0 {
		return nil, b.ended
	}
	chunk, b.chunks = b.chunks[0], b.chunks[1:]
	return chunk, false
}

// ReleaseChunk frees the part of the window that a chunk has used, and returns its size.
func (b *StdinQueue) ReleaseChunk(chunk []byte) (cost int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.usedWindow -= StdinCost(len(chunk))
	return StdinCost(len(chunk))
}
