package main

import (
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// inputPatience is how long input may be silent before form says so. The input stays open: a pipe
// that a script has inherited looks like one whose writer is slow.
const inputPatience = 10 * time.Second

// pipedInput is standard input that form offers to a command; see guestwire.Peeker.
type pipedInput struct {
	*os.File
	mode     os.FileMode
	patience time.Duration
	onSilent func() // called once, when the patience ends
	invited  atomic.Bool
	failed   atomic.Bool // this system cannot peek at the input
}

// findPipedInput returns nil unless stdin is a pipe, a socket, or a file that nobody has begun to
// read. The rest of a file belongs to its reader, such as a shell's loop.
func findPipedInput(stdin io.Reader, onSilent func()) *pipedInput {
	f, ok := stdin.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	if err != nil {
		return nil
	}
	if info.Mode().IsRegular() {
		if at, err := f.Seek(0, io.SeekCurrent); err != nil || at > 0 {
			return nil
		}
	} else if info.Mode()&(os.ModeNamedPipe|os.ModeSocket) == 0 {
		return nil
	}
	return &pipedInput{File: f, mode: info.Mode(), patience: inputPatience, onSilent: onSilent}
}

// Invite implements guestwire.Peeker.
func (p *pipedInput) Invite() { p.invited.Store(true) }

// Peek implements guestwire.Peeker.
func (p *pipedInput) Peek(done <-chan struct{}) []byte {
	noteSilence := sync.OnceFunc(p.onSilent)
	for end := time.Now().Add(p.patience); !p.isReadable(100 * time.Millisecond); {
		if wakeup.IsClosed(done) {
			return nil
		}
		if time.Now().After(end) {
			noteSilence()
		}
	}
	start, err := p.peekNow()
	p.failed.Store(err != nil)
	return start
}

// wasIgnored reports whether there is input that could not be offered.
func (p *pipedInput) wasIgnored() bool {
	if p.invited.Load() && !p.failed.Load() || !p.isReadable(0) {
		return false
	}
	start, err := p.peekNow()
	return len(start) > 0 || err != nil
}

// isReadable waits until a read would not block.
func (p *pipedInput) isReadable(timeout time.Duration) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(p.Fd()), Events: unix.POLLIN}}, int(timeout.Milliseconds()))
	return err == nil && n > 0
}

func (p *pipedInput) peekNow() ([]byte, error) {
	buf := make([]byte, guestwire.MaxOffer)
	var n int
	var err error
	switch {
	case p.mode.IsRegular():
		n, err = unix.Pread(int(p.Fd()), buf, 0)
	case p.mode&os.ModeSocket != 0:
		n, _, err = unix.Recvfrom(int(p.Fd()), buf, unix.MSG_PEEK|unix.MSG_DONTWAIT)
	default:
		n, err = peekPipe(int(p.Fd()), buf)
	}
	return buf[:max(n, 0)], err
}
