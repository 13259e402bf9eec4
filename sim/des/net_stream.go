package des

import (
	"bytes"
	"io"
)

// streamEnd is one end of a stream that exists within one event. A read that finds no data lets the
// other end run.
type streamEnd struct {
	in, out *bytes.Buffer
	wait    func() bool // returns false if no more data will come
	sent    func(size int)
}

func (c *streamEnd) Read(p []byte) (int, error) {
	for c.in.Len() == 0 {
		if !c.wait() {
			return 0, io.ErrUnexpectedEOF
		}
	}
	return c.in.Read(p)
}

// Write sends one frame. The protocol writes each frame in one call.
func (c *streamEnd) Write(p []byte) (int, error) {
	c.sent(len(p))
	return c.out.Write(p)
}
