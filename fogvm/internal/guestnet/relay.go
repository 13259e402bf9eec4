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
		_, err := io.Copy(to, from)
		if err != nil {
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
