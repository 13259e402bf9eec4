package livemove

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/clip"
)

// A frame is one byte for its type, its length in three bytes, and its content.
const (
	frameMessage = 'm' // JSON
	frameError   = 'e' // an Error in JSON; it may stand in place of any other frame
	frameMemory  = 'd' // a part of the memory; an empty one ends it

	headerSize = 4
	maxFrame   = 256 << 10
	maxText    = 200
)

// Stream is one end of a connection. One goroutine may read while another one writes.
type Stream struct {
	conn     io.ReadWriteCloser
	patience time.Duration
	timedOut atomic.Bool
	frame    []byte // the last one read
}

// NewStream closes conn when a frame takes longer than patience to arrive or to leave. 0 means never.
func NewStream(conn io.ReadWriteCloser, patience time.Duration) *Stream {
	return &Stream{conn: conn, patience: patience}
}

// WithPatience returns the same end of the connection with another patience, for a step that takes longer.
func (s *Stream) WithPatience(patience time.Duration) *Stream { return NewStream(s.conn, patience) }

// Close interrupts all calls. It may be called again.
func (s *Stream) Close() { s.conn.Close() }

// ErrBroken means that the other end has gone, or has been silent for too long.
var ErrBroken = errors.New("the connection broke")

func (s *Stream) transfer(do func() error) error {
	if s.patience > 0 {
		defer time.AfterFunc(s.patience, func() { s.timedOut.Store(true); s.Close() }).Stop()
	}
	switch err := do(); {
	case err == nil:
		return nil
	case s.timedOut.Load():
		return fmt.Errorf("%w after %s of silence", ErrBroken, s.patience)
	}
	return ErrBroken
}

// writeFrame sends frame, whose first headerSize bytes it fills in.
func (s *Stream) writeFrame(kind byte, frame []byte) error {
	size := len(frame) - headerSize
	if size > maxFrame {
		return fmt.Errorf("a message has %d bytes; the limit is %d", size, maxFrame)
	}
	binary.BigEndian.PutUint32(frame, uint32(kind)<<24|uint32(size))
	return s.transfer(func() error { _, err := s.conn.Write(frame); return err })
}

// readFrame returns a frame of the wanted type, with its header. It is valid until the next call.
func (s *Stream) readFrame(want byte) ([]byte, error) {
	if s.frame == nil {
		s.frame = make([]byte, headerSize+maxFrame)
	}
	fill := func(p []byte) error {
		return s.transfer(func() error { _, err := io.ReadFull(s.conn, p); return err })
	}
	if err := fill(s.frame[:headerSize]); err != nil {
		return nil, err
	}
	kind, size := s.frame[0], binary.BigEndian.Uint32(s.frame)&(1<<24-1)
	if size > maxFrame || kind != want && kind != frameError {
		return nil, fmt.Errorf("an unexpected frame of type %q and %d bytes", kind, size)
	}
	frame := s.frame[:headerSize+size]
	if err := fill(frame[headerSize:]); err != nil || kind == want {
		return frame, err
	}
	failure := new(Error)
	if err := json.Unmarshal(frame[headerSize:], failure); err != nil {
		return nil, err
	}
	failure.Text = clip.Printable(strings.ToValidUTF8(clip.KeepStart(failure.Text, maxText), ""))
	return nil, failure
}

func (s *Stream) writeJSON(kind byte, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.writeFrame(kind, append(make([]byte, headerSize), data...))
}

// Send writes a message. nil is a message too, for a step that has no result.
func (s *Stream) Send(message any) error { return s.writeJSON(frameMessage, message) }

// Receive reads a message into a pointer, or drops it if into is nil. It returns the other end's Fail
// as an *Error.
func (s *Stream) Receive(into any) error {
	frame, err := s.readFrame(frameMessage)
	if err != nil || into == nil {
		return err
	}
	return json.Unmarshal(frame[headerSize:], into)
}

// Fail tells the other end why this one gives up, if that end still listens.
func (s *Stream) Fail(err error) {
	_ = s.writeJSON(frameError, Error{KindOf(err), err.Error()}) // it then sees a broken connection
}

// SendMemory writes all that memory has. EndMemory or Fail must follow.
func (s *Stream) SendMemory(memory io.Reader) error {
	frame := make([]byte, headerSize+maxFrame)
	for {
		n, err := memory.Read(frame[headerSize:])
		if n > 0 {
			if err := s.writeFrame(frameMemory, frame[:headerSize+n]); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// EndMemory tells the other end that the memory is complete.
func (s *Stream) EndMemory() error { return s.writeFrame(frameMemory, make([]byte, headerSize)) }

// ReceiveMemory copies the memory to a writer, until the other end's EndMemory.
func (s *Stream) ReceiveMemory(to io.Writer) error {
	for {
		frame, err := s.readFrame(frameMemory)
		if err != nil || len(frame) == headerSize {
			return err
		}
		if _, err := to.Write(frame[headerSize:]); err != nil {
			return err
		}
	}
}

// RelayMemory passes the memory and its end on to another Stream.
func (s *Stream) RelayMemory(to *Stream) error {
	for {
		frame, err := s.readFrame(frameMemory)
		if err == nil {
			err = to.writeFrame(frameMemory, frame)
		}
		if err != nil || len(frame) == headerSize {
			return err
		}
	}
}
