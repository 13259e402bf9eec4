package guestnet

import "sync/atomic"

// Counters count the Ethernet frames on the guest's NIC since NewNetwork, with their headers. They
// include the mesh, DNS and connections into the guest, and not the card on a bridge.
type Counters struct {
	SentBytes       uint64 `json:"sent_bytes"` // by the guest
	SentPackets     uint64 `json:"sent_packets"`
	ReceivedBytes   uint64 `json:"received_bytes"`
	ReceivedPackets uint64 `json:"received_packets"`
}

// Counters is cheap, and also works after Close.
func (n *Network) Counters() Counters {
	return Counters{
		SentBytes: n.sent.bytes.Load(), SentPackets: n.sent.packets.Load(),
		ReceivedBytes: n.wire.received.bytes.Load(), ReceivedPackets: n.wire.received.packets.Load(),
	}
}

type frameCounter struct{ bytes, packets atomic.Uint64 }

func (c *frameCounter) add(size int) {
	c.bytes.Add(uint64(size))
	c.packets.Add(1)
}
