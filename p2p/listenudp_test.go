package p2p

import (
	"net"
	"sync/atomic"
	"testing"
)

// counted is a UDP socket that counts its reads and tracks whether it is open.
type counted struct {
	net.PacketConn
	reads, open *atomic.Int64
}

func (c counted) Close() error {
	c.open.Add(-1)
	return c.PacketConn.Close()
}

func (c counted) ReadFrom(b []byte) (int, net.Addr, error) {
	n, a, err := c.PacketConn.ReadFrom(b)
	c.reads.Add(1)
	return n, a, err
}

// The sockets from ListenUDP carry inbound and outbound QUIC, and are closed with the node.
func TestListenUDPSuppliesQUICSockets(t *testing.T) {
	var reads, open [2]atomic.Int64
	t.Cleanup(func() { // runs after the nodes' cleanup
		for i := range open {
			if n := open[i].Load(); n != 0 {
				t.Errorf("node %d stopped but left %d sockets open", i, n)
			}
		}
	})
	var nodes [2]*Node
	for i := range nodes {
		nodes[i], _ = start(t, func(c *Config) {
			c.Listen = []string{"/ip4/127.0.0.1/udp/0/quic-v1"}
			c.ListenUDP = func(network string, addr *net.UDPAddr) (net.PacketConn, error) {
				u, err := net.ListenUDP(network, addr)
				if err != nil {
					return nil, err
				}
				open[i].Add(1)
				return counted{u, &reads[i], &open[i]}, nil
			}
			if i == 1 {
				c.Bootstrap = []string{quicAddr(t, nodes[0])}
			}
		})
	}
	eventually(t, "the nodes connect", func() bool {
		return len(nodes[0].Peers()) == 1 && len(nodes[1].Peers()) == 1
	})
	for i := range reads {
		if reads[i].Load() == 0 {
			t.Errorf("node %d read nothing from the socket it was given", i)
		}
	}
}
