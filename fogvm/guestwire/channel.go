package guestwire

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// systemd restarts an agent that dies. The channel then still contains bytes of the old session in
// both directions. A random mark separates the sessions. The first agent announces the mark in its
// hello. A new agent sends the mark, the host echoes it, and each side drops all bytes before it.

const markSize = 32

var errNewSession = errors.New("the other end of the channel has begun a new session")

type markFinder struct {
	mark []byte
	seen []byte // the last bytes of the stream, fewer than len(mark)
}

// findMark reports whether the mark ends in p, and how many bytes of p come before the mark.
func (f *markFinder) findMark(p []byte) (before int, found bool) {
	kept := len(f.seen)
	f.seen = append(f.seen, p...)
	if at := bytes.Index(f.seen, f.mark); at >= 0 {
		f.seen = f.seen[:0]
		return max(at-kept, 0), true
	}
	f.seen = append(f.seen[:0], f.seen[max(len(f.seen)-len(f.mark)+1, 0):]...)
	return len(p), false
}

// skipPastMark reads r to the end of the mark. The other side must send nothing after the mark
// until it has an answer.
func (f *markFinder) skipPastMark(r io.Reader) error {
	buf := make([]byte, 4<<10)
	for {
		n, err := r.Read(buf)
		if _, found := f.findMark(buf[:n]); found {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// ExchangeMarks is a new agent's half of the exchange.
func ExchangeMarks(rw io.ReadWriter, mark []byte) error {
	if _, err := rw.Write(mark); err != nil {
		return fmt.Errorf("send the mark to the host: %w", err)
	}
	if err := (&markFinder{mark: mark}).skipPastMark(rw); err != nil {
		return fmt.Errorf("wait for the host: %w", err)
	}
	return nil
}

// Interruptible is a stream whose reads and writes can be interrupted without closing it.
type Interruptible interface {
	io.ReadWriteCloser
	SetDeadline(time.Time) error
}

// Channel is the host's end of the control channel for all agents of one boot. One
// goroutine uses it. The caller closes the underlying connection.
type Channel struct {
	conn    Interruptible
	session *session // the latest

	reading, writing sync.Mutex // held while a session uses conn
	finder           atomic.Pointer[markFinder]
	marked           bool // the mark was read but not answered yet; protected by reading
}

// NewChannel returns a Channel for a connection that no agent has used yet.
func NewChannel(conn net.Conn) *Channel { return &Channel{conn: conn} }

// Connect begins a session with the current agent, as the function Connect does. Closing the Conn
// leaves the channel open.
func (c *Channel) Connect(ctx context.Context) (*Conn, error) {
	c.session = &session{Channel: c}
	conn, err := Connect(ctx, c.session)
	if err != nil {
		return nil, err
	}
	if mark := markOf(conn.info.Mark); mark != nil {
		c.finder.CompareAndSwap(nil, &markFinder{mark: mark})
	}
	return conn, nil
}

// markOf returns the mark with a hexadecimal text, or nil if the text is no mark.
func markOf(text string) []byte {
	if mark, err := hex.DecodeString(text); err == nil && len(mark) == markSize {
		return mark
	}
	return nil
}

// ErrAgentNotRestarted is returned by AwaitAgent if the guest does not restart its agent.
var ErrAgentNotRestarted = errors.New("the guest does not restart its agent")

// AwaitAgent ends the session, and waits at most limit for the guest's next agent.
func (c *Channel) AwaitAgent(limit time.Duration) error {
	finder := c.finder.Load()
	if finder == nil {
		return ErrAgentNotRestarted
	}
	return c.answerMark(finder, limit)
}

// answerMark ends the session, waits at most limit for the mark, and echoes it.
func (c *Channel) answerMark(finder *markFinder, limit time.Duration) error {
	if err := c.session.Close(); err != nil {
		return err
	}
	c.reading.Lock()
	defer c.reading.Unlock()
	c.writing.Lock()
	defer c.writing.Unlock()
	if err := c.conn.SetDeadline(time.Now().Add(limit)); err != nil {
		return err
	}
	if !c.marked {
		if err := finder.skipPastMark(c.conn); err != nil {
			return fmt.Errorf("wait for another session: %w", err)
		}
	}
	c.marked = false
	if _, err := c.conn.Write(finder.mark); err != nil {
		return fmt.Errorf("begin another session: %w", err)
	}
	return c.conn.SetDeadline(time.Time{})
}

// session is the part of a Channel's stream that belongs to one agent and one host.
type session struct {
	*Channel
	closing sync.Once
	closed  atomic.Bool
}

func (s *session) Read(p []byte) (int, error) {
	s.reading.Lock()
	defer s.reading.Unlock()
	if s.closed.Load() {
		return 0, net.ErrClosed
	}
	if s.marked {
		return 0, errNewSession
	}
	n, err := s.conn.Read(p)
	if finder := s.finder.Load(); finder != nil {
		if n, s.marked = finder.findMark(p[:n]); s.marked {
			err = errNewSession
		}
	}
	return n, err
}

func (s *session) Write(p []byte) (int, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.closed.Load() {
		return 0, net.ErrClosed
	}
	return s.conn.Write(p)
}

// Close interrupts pending reads and writes.
func (s *session) Close() (err error) {
	s.closing.Do(func() {
		s.closed.Store(true)
		err = s.conn.SetDeadline(time.Unix(1, 0))
	})
	return err
}
