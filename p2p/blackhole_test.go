package p2p

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"
)

// Lost peers must not stop a node from dialling live ones. libp2p's defaults block all public UDP
// or IPv6 addresses once 95 of 100 dials have failed, which endless redialling soon reaches.
func TestLostPeersDoNotStopDialling(t *testing.T) {
	for _, family := range []struct{ name, self, there, gone string }{
		{"IPv4", "/ip4/44.128.0.1", "/ip4/44.128.0.2", "/ip4/44.128.1.%d"},
		{"IPv6", "/ip6/2a0e:b107::1", "/ip6/2a0e:b107::2", "/ip6/2a0e:b1%02x::1"},
	} {
		t.Run(family.name, func(t *testing.T) {
			t.Parallel()
			cable := &memNetwork{ends: make(map[netip.AddrPort]*memSocket)}
			on := func(ip string) *Node {
				n, _ := start(t, func(c *Config) {
					c.Simulated, c.ListenUDP, c.Listen = true, cable.listen, []string{ip + "/udp/4001/quic-v1"}
				})
				return n
			}
			a, b := on(family.self), on(family.there)
			var dials sync.WaitGroup
			for i := range 15 {
				at := fmt.Sprintf(family.gone, i+16) // distinct IPs, because connections per IP are limited
				lost := peer.AddrInfo{ID: peerOf(t)}
				for port := range 8 {
					lost.Addrs = append(lost.Addrs, ma.StringCast(fmt.Sprintf("%s/udp/%d/quic-v1", at, 7000+port)))
				}
				dials.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
					defer cancel()
					if err := a.inner.Connect(ctx, lost); err == nil {
						t.Error("connecting to a nonexistent peer succeeded")
					}
				})
			}
			dials.Wait()
			if _, err := a.Connect(ctxT(t), quicAddr(t, b)); err != nil {
				t.Errorf("connecting to a live peer failed after 120 dials to lost peers: %v", err)
			}
		})
	}
}

func peerOf(t *testing.T) peer.ID {
	t.Helper()
	id, err := peer.IDFromPublicKey(pubOf(t, newKey(t)))
	check(t, err)
	return id
}

// memNetwork carries datagrams in memory, so that tests can use public addresses without a network.
type memNetwork struct {
	mu   sync.Mutex
	ends map[netip.AddrPort]*memSocket
}

type datagram struct {
	payload []byte
	from    net.Addr
}

// memSocket is a socket of a memNetwork, buffered by a channel.
type memSocket struct {
	cable *memNetwork
	at    *net.UDPAddr
	queue chan datagram

	mu       sync.Mutex
	deadline time.Time
	changed  chan struct{} // closed when the deadline changes
	closed   bool
}

func (c *memNetwork) listen(_ string, at *net.UDPAddr) (net.PacketConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := &memSocket{cable: c, at: at, queue: make(chan datagram, 1024), changed: make(chan struct{})}
	if c.ends[at.AddrPort()] != nil {
		return nil, fmt.Errorf("%s is taken", at)
	}
	c.ends[at.AddrPort()] = e
	return e, nil
}

func (e *memSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	e.cable.mu.Lock()
	defer e.cable.mu.Unlock()
	if other := e.cable.ends[to.(*net.UDPAddr).AddrPort()]; other != nil {
		select {
		case other.queue <- datagram{append([]byte(nil), b...), e.at}:
		default: // a full buffer drops the datagram
		}
	}
	return len(b), nil
}

func (e *memSocket) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		e.mu.Lock()
		deadline, changed, closed := e.deadline, e.changed, e.closed
		e.mu.Unlock()
		if closed {
			return 0, nil, net.ErrClosed
		}
		var expired <-chan time.Time
		if !deadline.IsZero() {
			expired = time.After(time.Until(deadline))
		}
		select {
		case d := <-e.queue:
			return copy(b, d.payload), d.from, nil
		case <-expired:
			return 0, nil, os.ErrDeadlineExceeded
		case <-changed:
		}
	}
}

func (e *memSocket) change(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
	close(e.changed)
	e.changed = make(chan struct{})
}

func (e *memSocket) Close() error {
	e.cable.mu.Lock()
	defer e.cable.mu.Unlock()
	delete(e.cable.ends, e.at.AddrPort())
	e.change(func() { e.closed = true })
	return nil
}

func (e *memSocket) LocalAddr() net.Addr { return e.at }
func (e *memSocket) SetReadDeadline(at time.Time) error {
	e.change(func() { e.deadline = at })
	return nil
}
func (e *memSocket) SetDeadline(at time.Time) error   { return e.SetReadDeadline(at) }
func (e *memSocket) SetWriteDeadline(time.Time) error { return nil } // writes never block
func (e *memSocket) SetReadBuffer(int) error          { return nil }
func (e *memSocket) SetWriteBuffer(int) error         { return nil }

var _ net.PacketConn = (*memSocket)(nil)
