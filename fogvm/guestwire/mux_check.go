package guestwire

import (
	"encoding/binary"
	"fmt"
	"io"
)

// A yamux header (version 0) has version and type, then flags, stream and length in big endian.
const (
	muxHeader = 12
	muxData   = 0 // length bytes follow
	muxPing   = 2
	muxSYN    = 1 // flag: opens a stream
)

// frameChecker checks the yamux stream from a guest, and fails on a ping or a new stream. A real agent
// sends neither. Each ping would cost the host a goroutine until the guest reads the answer, and
// each stream a buffer. The error ends the channel.
type frameChecker struct {
	io.ReadWriteCloser
	head [muxHeader]byte
	have int    // bytes of head read
	body uint32 // bytes of data still to come
}

// Read must be called by one goroutine. After an error the stream is unusable.
func (g *frameChecker) Read(p []byte) (int, error) {
	n, err := g.ReadWriteCloser.Read(p)
	if bad := g.checkFrames(p[:n]); bad != nil {
		return 0, bad
	}
	return n, err
}

func (g *frameChecker) checkFrames(p []byte) error {
	for len(p) > 0 {
		if g.body > 0 {
			n := min(uint64(g.body), uint64(len(p)))
			g.body -= uint32(n)
			p = p[n:]
			continue
		}
		n := copy(g.head[g.have:], p)
		g.have += n
		p = p[n:]
		if g.have < muxHeader {
			return nil
		}
		g.have = 0
		kind, flags := g.head[1], binary.BigEndian.Uint16(g.head[2:])
		if kind == muxPing || flags&muxSYN != 0 {
			return fmt.Errorf("%w: the guest sent a ping or opened a stream (type %d, flags %#x)", ErrFrame, kind, flags)
		}
		if kind == muxData {
			g.body = binary.BigEndian.Uint32(g.head[8:])
		}
	}
	return nil
}
