package guestnet

import (
	"io"
	"net"
	"sync"

	"github.com/formthefog/formation/p2p/panics"
)

// CloseWrite ends the sending half of a connection, or all of it if it has no halves.
func CloseWrite(c net.Conn) error {
	if h, ok := c.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return c.Close()
}

// Relay moves bytes both ways until both directions have ended, passing half
// closes on, and closes both ends. If the transfer breaks, it calls abort for each end.
func Relay(a, b net.Conn, abort func(net.Conn)) {
	var both sync.WaitGroup
	move := func(to, from net.Conn) {
		defer panics.Contain(panics.Stream, func(error) {
			defer b.Close()
			a.Close()
		})
		if err := copyStream(to, from); err != nil {
			// If one direction breaks, end the other too.
			abort(a)
			abort(b)
			return
		}
		// The peer may be gone already, which the other direction notices.
		_ = CloseWrite(to)
	}
	both.Go(func() { move(a, b) })
	both.Go(func() { move(b, a) })
	both.Wait()
	a.Close()
	b.Close()
}

// bulkBuffer holds eight of the largest TCP segments, whose headers have 52 bytes.
type bulkBuffer [8 * (mtu - 52)]byte

var bulkBuffers = sync.Pool{New: func() any { return new(bulkBuffer) }}

// copyStream is io.Copy with a large buffer while data is waiting, and a small one otherwise. A guest
// may have hundreds of idle connections.
func copyStream(to io.Writer, from io.Reader) error {
	small := make([]byte, 16<<10)
	for {
		n, err := copyOnce(to, from, small)
		if n == len(small) && err == nil {
			bulk := bulkBuffers.Get().(*bulkBuffer)
			for n >= len(small) && err == nil {
				n, err = copyOnce(to, from, bulk[:])
			}
			bulkBuffers.Put(bulk)
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func copyOnce(to io.Writer, from io.Reader, buf []byte) (int, error) {
	n, err := from.Read(buf)
	if n > 0 {
		if _, err := to.Write(buf[:n]); err != nil {
			return n, err
		}
	}
	return n, err
}
