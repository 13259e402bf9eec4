package guestnet

import (
	"context"
	"errors"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// IPv6 carries only the guest's outgoing TCP and UDP. Both ends know each other's card, so there is no neighbour
// discovery, and the stack never parses ICMPv6 or extension headers.

var guestAddress6 = tcpip.AddrFrom16(netip.MustParseAddr(guestwire.Address6).As16())

func (n *Network) routeIPv6() error {
	n.stack.AddRoute(tcpip.Route{Destination: guestAddress6.WithPrefix().Subnet(), NIC: nicID})
	if err := n.stack.AddStaticNeighbor(nicID, header.IPv6ProtocolNumber, guestAddress6, tcpip.LinkAddress(guestMAC[:])); err != nil {
		return errors.New(err.String())
	}
	return nil
}

func isAllowedIPv6(p header.IPv6) bool {
	if !p.IsValid(len(p)) || p.SourceAddress() != guestAddress6 {
		return false
	}
	to, protocol := netip.AddrFrom16(p.DestinationAddress().As16()), p.TransportProtocol()
	return to.IsGlobalUnicast() && !to.Is4In6() && (protocol == header.TCPProtocolNumber || protocol == header.UDPProtocolNumber)
}

// reachesIPv6 reports whether the guest may connect to an address, and the host has a route there.
func (f *forwarder) reachesIPv6(ctx context.Context, to netip.Addr) bool {
	const anyPort = 443
	return f.checkDestination(ctx, netip.AddrPortFrom(to, anyPort)) == nil
}

// encodeHeaders6 is encodeHeaders for IPv6.
func encodeHeaders6(frame []byte, from netip.Addr, protocol tcpip.TransportProtocolNumber) header.IPv6 {
	header.Ethernet(frame).Encode(&header.EthernetFields{SrcAddr: gatewayLink, DstAddr: tcpip.LinkAddress(guestMAC[:]), Type: header.IPv6ProtocolNumber})
	ip := header.IPv6(frame[header.EthernetMinimumSize:])
	ip.Encode(&header.IPv6Fields{
		PayloadLength: uint16(len(ip) - header.IPv6MinimumSize), HopLimit: 64,
		TransportProtocol: protocol, SrcAddr: tcpip.AddrFrom16(from.As16()), DstAddr: guestAddress6,
	})
	return ip
}
