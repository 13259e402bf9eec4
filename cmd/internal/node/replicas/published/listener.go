package published

import (
	"net"
	"net/netip"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p/fair"
)

const (
	// maxConnections also limits memory: a connection has one request at a time, with a few blocks.
	maxConnections = 64
	// stallTimeout is how long a client may leave a part of the response unread.
	stallTimeout = 30 * time.Second
)

// LimitConnections limits the open connections. One address may use all of them, as a reverse proxy
// must, but loses its oldest ones to other addresses.
func LimitConnections(l net.Listener) net.Listener {
	return &fairListener{l, fair.New(maxConnections, maxConnections), stallTimeout}
}

type fairListener struct {
	net.Listener
	places *fair.Semaphore
	stall  time.Duration
}

func (l *fairListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		drop := func() { _ = c.Close() } // nobody waits for the result
		if place := l.places.Acquire(clientOf(c.RemoteAddr()), drop); place != nil {
			return &limitedConn{c, l, place}, nil
		}
		drop()
	}
}

// clientOf returns an IPv4 address, or the /64 of an IPv6 address, as the semaphore's key.
func clientOf(remote net.Addr) peer.ID {
	from, err := netip.ParseAddrPort(remote.String())
	if err != nil {
		return ""
	}
	ip := from.Addr().Unmap()
	return peer.ID(netip.PrefixFrom(ip, min(64, ip.BitLen())).Masked().String())
}

type limitedConn struct {
	net.Conn
	listener *fairListener
	place    *fair.Place
}

func (c *limitedConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.listener.stall)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c *limitedConn) Close() error {
	c.listener.places.Release(c.place)
	return c.Conn.Close()
}
