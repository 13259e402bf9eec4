package disks

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/clip"
)

const (
	mirrorChunk = 64 << 10
	// failureBit, in the length of a message, marks the reason why its sender gives up.
	failureBit = 1 << 31
)

var errBadMirror = errors.New("the other node has sent a malformed list of checkpoints")

// mirrorConn carries the messages of a mirror, each after its length. The two nodes take turns.
type mirrorConn struct {
	ctx     context.Context
	conn    io.ReadWriter
	limiter *rate.Limiter // for both directions; nil: no limit
	listens bool          // the other node waits for a message
	message []byte
}

func (c *mirrorConn) pace(n int) error {
	if c.limiter == nil {
		return c.ctx.Err()
	}
	return c.limiter.WaitN(c.ctx, n)
}

func (c *mirrorConn) Send(message []byte) error { return c.sendFlagged(message, 0) }

func (c *mirrorConn) sendFlagged(message []byte, flag uint32) error {
	c.listens = false
	for chunk := range slices.Chunk(append(binary.BigEndian.AppendUint32(nil, uint32(len(message))|flag), message...), mirrorChunk) {
		if err := c.pace(len(chunk)); err != nil {
			return err
		}
		if _, err := c.conn.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}

func (c *mirrorConn) Receive() ([]byte, error) {
	c.listens = false
	var head [4]byte
	if _, err := io.ReadFull(c.conn, head[:]); err != nil {
		return nil, err
	}
	word := binary.BigEndian.Uint32(head[:])
	n := int(word &^ failureBit)
	if n > blocks.MaxMessage {
		return nil, errBadMirror
	}
	c.message = slices.Grow(c.message[:0], n)[:n]
	for chunk := range slices.Chunk(c.message, mirrorChunk) {
		if err := c.pace(len(chunk)); err != nil {
			return nil, err
		}
		if _, err := io.ReadFull(c.conn, chunk); err != nil {
			return nil, err
		}
	}
	if word&failureBit != 0 {
		return nil, fmt.Errorf("the other node reports: %.500s", clip.Printable(string(c.message)))
	}
	c.listens = true
	return c.message, nil
}

func (c *mirrorConn) sendJSON(v any) error {
	message, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return c.Send(message)
}

func (c *mirrorConn) receiveJSON(v any) error {
	message, err := c.Receive()
	if err == nil && json.Unmarshal(message, v) != nil {
		err = errBadMirror
	}
	return err
}

// finish tells the other node about an error, if it listens.
func (c *mirrorConn) finish(err error) error {
	if err == nil || !c.listens || c.ctx.Err() != nil {
		return err
	}
	return errors.Join(err, c.sendFlagged(fmt.Appendf(nil, "%.500s", err.Error()), failureBit))
}
