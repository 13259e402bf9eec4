package guestnet

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// Connection is a TCP connection of the guest that ends in a Network.
type Connection struct {
	Port   uint16         `json:"port"` // the guest's
	Remote netip.AddrPort `json:"remote"`
}

// maxConnections bounds a list of connections to 56 KiB of JSON. One with IPv6 counts twice.
const maxConnections = 1024

// Connections lists the guest's open connections, for the Network that follows this one.
func (n *Network) Connections() []Connection {
	var all []Connection
	room := maxConnections
	for _, e := range n.stack.RegisteredEndpoints() {
		ep, ok := e.(*tcp.Endpoint)
		if !ok || ep.EndpointState() == tcp.StateTimeWait || room < 2 {
			continue
		}
		inside, unconnected := ep.GetRemoteAddress()
		outside, unbound := ep.GetLocalAddress()
		if at, ok := netip.AddrFromSlice(outside.Addr.AsSlice()); ok && unconnected == nil && unbound == nil {
			all = append(all, Connection{inside.Port, netip.AddrPortFrom(at, outside.Port)})
			room--
			if at.Is6() {
				room--
			}
		}
	}
	return all
}

// Reset ends connections that the guest had with another Network. A program that only waits for data
// would never notice that they are gone. Serve must be running.
//
// The guest ignores a reset without the right sequence number. So Reset sends a SYN, which the guest
// answers with an acknowledgement (RFC 5961). The stack answers that with the right reset.
func (n *Network) Reset(connections []Connection) error {
	// Only a few hundred resets could wait for the answer to an ARP request.
	if err := n.stack.AddStaticNeighbor(nicID, header.IPv4ProtocolNumber, tcpip.AddrFrom4(guestAddress.As4()), tcpip.LinkAddress(guestMAC[:])); err != nil {
		return errors.New(err.String())
	}
	for _, c := range connections[:min(len(connections), maxConnections)] {
		if c.Remote.IsValid() {
			n.wire.sendFrames(probeFrame(c), 1)
		}
	}
	return nil
}

// probeFrame returns a frame with a SYN, and with QEMU's length prefix.
func probeFrame(c Connection) []byte {
	from, size := c.Remote.Addr(), header.EthernetMinimumSize+header.IPv4MinimumSize+header.TCPMinimumSize
	if from.Is6() {
		size += header.IPv6MinimumSize - header.IPv4MinimumSize
	}
	buf := append(binary.BigEndian.AppendUint32(nil, uint32(size)), make([]byte, size)...)
	var ip header.Network
	if from.Is6() {
		ip = encodeHeaders6(buf[4:], from, header.TCPProtocolNumber)
	} else {
		ip = encodeHeaders(buf[4:], from, header.TCPProtocolNumber)
	}
	segment := header.TCP(ip.Payload())
	segment.Encode(&header.TCPFields{SrcPort: c.Remote.Port(), DstPort: c.Port, DataOffset: header.TCPMinimumSize, Flags: header.TCPFlagSyn})
	sum := header.PseudoHeaderChecksum(header.TCPProtocolNumber, ip.SourceAddress(), ip.DestinationAddress(), header.TCPMinimumSize)
	segment.SetChecksum(^segment.CalculateChecksum(sum))
	return buf
}
