package guestwire

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
)

// ExecIO is a client's side of a command. Stdin may be nil (empty input).
// Stdout and Stderr must not be nil. Resize and Signals may be nil.
type ExecIO struct {
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Resize  <-chan WindowSize
	Signals <-chan byte // signal numbers 1–31
	// Offer, in place of Stdin, is consumed only if the command reads. It needs ExecRequest.OfferStdin.
	Offer Peeker
}

// RunExec drives a command until it ends, and closes conn. conn is a stream of exec frames, from
// Conn.Exec or a relay of it. The exit code is 128 + signal if a signal ended the command. A
// blocked read of Stdin may outlive the call; its goroutine ends when that read returns. If the input
// fails after its first byte, the exit code 0 becomes an error.
func RunExec(ctx context.Context, conn net.Conn, stdio ExecIO) (code int, err error) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	done := make(chan struct{})
	defer close(done)
	defer conn.Close()
	out := NewFrameWriter(conn)
	window := newStdinCredit()
	inputErr := make(chan error, 1)
	go func() {
		if stdio.Offer == nil {
			out.copyStdin(stdio.Stdin, window, done, inputErr)
		} else if out.offerStdin(stdio.Offer, window, done) {
			out.hasSentInput = true
			out.copyStdin(stdio.Offer, window, done, inputErr)
		}
	}()
	go out.copyEvents(done, stdio.Resize, stdio.Signals)
	var cause codes.Code
	for {
		t, payload, err := ReadFrame(conn)
		if err != nil {
			if ctx.Err() != nil {
				return 0, ctx.Err()
			}
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return 0, fmt.Errorf("exec: connection to the guest ended: %w", err)
		}
		switch t {
		case FrameStdout:
			_, err = stdio.Stdout.Write(payload)
		case FrameStderr:
			_, err = stdio.Stderr.Write(payload)
		case FrameTaken:
			if stdio.Offer != nil && binary.BigEndian.Uint32(payload) == 0 {
				stdio.Offer.Invite()
			}
			window.addCredit(binary.BigEndian.Uint32(payload))
		case FrameExit:
			if code = int(int32(binary.BigEndian.Uint32(payload))); code == 0 && len(inputErr) > 0 {
				return 0, fmt.Errorf("the command got only a part of its input: %w", <-inputErr)
			}
			return code, nil
		case FrameCode:
			cause = codes.Code(payload)
		case FrameError:
			return 0, cause.Or(string(payload)).Wrap(fmt.Errorf("exec: %s", payload))
		default:
			err = fmt.Errorf("%w: type %d from the guest", ErrFrame, t)
		}
		if err != nil {
			return 0, err
		}
	}
}

// FrameWriter serialises frames of several goroutines.
type FrameWriter struct {
	mu sync.Mutex
	w  io.Writer

	hasSentInput bool // belongs to the goroutine that sends the input
}

// NewFrameWriter returns a FrameWriter for an exec stream.
func NewFrameWriter(w io.Writer) *FrameWriter { return &FrameWriter{w: w} }

// SendExit ends the stream with a command's exit code.
func (f *FrameWriter) SendExit(code int) error { return f.Send(FrameExit, encodeExit(code)) }

// SendError ends the stream with the reason why a command could not run. It keeps the end of a long text.
func (f *FrameWriter) SendError(err error) error {
	return f.Send(FrameError, []byte(clip.KeepEnd(err.Error(), maxExecError)))
}

// SendTaken gives the client credit for so many more bytes of input.
func (f *FrameWriter) SendTaken(cost int) error { return f.Send(FrameTaken, encodeTaken(cost)) }

// Send writes one frame.
func (f *FrameWriter) Send(t FrameType, payload []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return WriteFrame(f.w, t, payload)
}

// copyStdin sends r as fast as the window allows, and then FrameEOF. Before that frame, it reports a
// read error to failed. Input that is unreadable from the start, as under nohup, counts as empty.
func (f *FrameWriter) copyStdin(r io.Reader, window *stdinCredit, done <-chan struct{}, failed chan<- error) {
	buf := make([]byte, MaxFrame)
	for r != nil {
		size := window.reserveFrame(done)
		if size == 0 {
			return
		}
		n, err := r.Read(buf[:size])
		window.addCredit(uint32(size - n))
		if n == 0 {
			window.addCredit(frameHeader)
		} else if f.Send(FrameStdin, buf[:n]) != nil {
			return // the connection is lost; RunExec reports that
		}
		f.hasSentInput = f.hasSentInput || n > 0
		if err != nil {
			if f.hasSentInput && !errors.Is(err, io.EOF) {
				failed <- err
			}
			break
		}
	}
	_ = f.Send(FrameEOF, nil)
}

func (f *FrameWriter) copyEvents(done <-chan struct{}, sizes <-chan WindowSize, signals <-chan byte) {
	for {
		var err error
		select {
		case <-done:
			return
		case s, ok := <-sizes:
			if !ok {
				sizes = nil
				continue
			}
			err = f.Send(FrameResize, encodeSize(s))
		case sig, ok := <-signals:
			if !ok {
				signals = nil
				continue
			}
			err = f.Send(FrameSignal, []byte{sig})
		}
		if err != nil {
			return
		}
	}
}

func encodeSize(s WindowSize) []byte {
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, s.Rows), s.Cols)
}

// DecodeSize decodes the payload of a FrameResize from ReadFrame.
func DecodeSize(b []byte) WindowSize {
	return WindowSize{Rows: binary.BigEndian.Uint16(b), Cols: binary.BigEndian.Uint16(b[2:])}
}

func encodeExit(code int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(int32(code))) }
