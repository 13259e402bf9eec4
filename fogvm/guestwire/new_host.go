package guestwire

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"time"
)

// After a live move, another host has the other end of the channel. The agent may be in the middle
// of a frame in either direction. A second mark, the host mark, separates the sessions like the mark
// of a restarted agent, with the roles swapped: the new host sends it, and the agent echoes it. It is
// random, because the input of a command could contain any fixed mark.

// Marks are what a new host must know of a running agent; see [Info].
type Marks struct {
	Agent string `json:"agent,omitempty"`
	Host  string `json:"host"`
}

// Marks returns the well-formed marks of a hello.
func (i Info) Marks() Marks {
	return Marks{hex.EncodeToString(markOf(i.Mark)), hex.EncodeToString(markOf(i.HostMark))}
}

// IsValid reports whether the agent accepts another host.
func (m Marks) IsValid() bool { return markOf(m.Host) != nil }

// NewMark returns the random mark of one boot; see Info.Mark.
func NewMark() []byte {
	mark := make([]byte, markSize)
	rand.Read(mark) // never fails
	return mark
}

// HostMarkOf derives the host mark, so that all agents of one boot have the same.
func HostMarkOf(mark []byte) string {
	sum := sha256.Sum256(mark)
	return hex.EncodeToString(sum[:])
}

// TakeOver ends the session of a running agent with its previous host. Call it first, and then
// Connect. It waits for the agent until the connection closes.
func (c *Channel) TakeOver(marks Marks) error {
	if !marks.IsValid() {
		return errors.New("the guest's agent has sent no valid mark for another host")
	}
	c.session = &session{Channel: c}
	if mark := markOf(marks.Agent); mark != nil {
		c.finder.Store(&markFinder{mark: mark})
	}
	err := ExchangeMarks(c.session, markOf(marks.Host))
	if errors.Is(err, errNewSession) { // the agent has died meanwhile
		return c.AwaitAgent(newHostTimeout)
	}
	return err
}

// MovingHandler is a handler that outlives its hosts.
type MovingHandler interface {
	Handler
	// ChangeHost is called between two sessions. It reports whether the handler has a configuration.
	ChangeHost() (configured bool)
	// SkipStoredOutput is called before ServeLogs, with the argument of Conn.LogsAfter.
	SkipStoredOutput(stored int64)
}

// newHostTimeout is how long an agent waits for the mark after a broken frame. The first bytes of
// the mark can break a frame before the rest has arrived.
const newHostTimeout = 20 * time.Second

// ServeHosts is ServeHost for the present host and each later one. A new host does not wait for the
// commands of the old host to end. It closes port.
func ServeHosts(ctx context.Context, port Interruptible, info Info, statuses <-chan Status, h MovingHandler) error {
	var streams sync.WaitGroup
	defer streams.Wait()
	defer port.Close()
	defer context.AfterFunc(ctx, func() { port.Close() })()
	c, finder := &Channel{conn: port}, &markFinder{mark: markOf(info.HostMark)}
	c.finder.Store(finder)
	for {
		c.session = &session{Channel: c}
		ended := ServeSession(ctx, c.session, info, statuses, h, &streams)
		err := c.answerMark(finder, newHostTimeout)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("%w (%w)", ended, err)
		}
		info.Configured = h.ChangeHost()
	}
}
