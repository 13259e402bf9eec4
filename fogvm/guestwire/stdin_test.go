package guestwire

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

// Input of any chunk size arrives in order, and the data in flight never exceeds the window.
func TestStdinWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		window, box, done := newStdinCredit(), NewStdinQueue(), make(chan struct{})
		pieces := rapid.SliceOfN(rapid.IntRange(1, MaxFrame), 1, 40).Draw(t, "pieces")
		var sent, got []byte
		copied := make(chan struct{})
		go func() {
			defer close(copied)
			box.CopyTo(writeTo(func(p []byte) { got = append(got, p...) }), func(cost int) error {
				window.addCredit(uint32(cost))
				return nil
			})
		}()
		for i, want := range pieces {
			size := window.reserveFrame(done)
			n := min(size, want)
			window.addCredit(uint32(size - n))
			chunk := bytes.Repeat([]byte{byte(i)}, n)
			sent = append(sent, chunk...)
			if !box.Enqueue(chunk) {
				t.Fatal("a chunk within the window was refused")
			}
		}
		box.EndInput()
		<-copied
		if !bytes.Equal(got, sent) {
			t.Fatalf("%d bytes of %d", len(got), len(sent))
		}
		if window.left != StdinWindow {
			t.Fatalf("the window has %d bytes of credit at the end, want the full window", window.left)
		}
	})
}

type writeTo func([]byte)

func (f writeTo) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

// Frames grow again after a phase of small reads, such as an archive of many small files.
func TestFramesOfInputGrowAgain(t *testing.T) {
	window, done := newStdinCredit(), make(chan struct{})
	var sent []int // not read by the command yet
	for i := range 2000 {
		for {
			window.mu.Lock()
			left := window.left
			window.mu.Unlock()
			if left >= StdinCost(MaxFrame) {
				break
			}
			if len(sent) == 0 {
				t.Fatal("the window lacks credit for a full frame although no data is in flight")
			}
			window.addCredit(uint32(StdinCost(sent[0])))
			sent = sent[1:]
		}
		size := window.reserveFrame(done)
		if size != MaxFrame {
			t.Fatalf("frame %d is limited to %d bytes, want MaxFrame", i, size)
		}
		n := size
		if i < 1000 {
			n = 512
		}
		window.addCredit(uint32(size - n))
		sent = append(sent, n)
	}
}
