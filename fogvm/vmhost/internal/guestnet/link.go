package guestnet

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/formthefog/formation/fogvm/guestwire"
)

var gatewayAddress = netip.MustParseAddr(guestwire.Gateway)

// gatewayCard is the stack's Ethernet card. It writes each frame to the guest at once, past the queue of the
// endpoint that it embeds. The card of gvisor-tap-vsock would link a packet decoder, whose tables take 6 MiB in
// every keeper and shim.
type gatewayCard struct {
	*channel.Endpoint
	wire *frameWriter
}

func newGatewayCard(wire *frameWriter) gatewayCard {
	c := gatewayCard{channel.New(0, mtu, gatewayLink), wire}
	c.LinkEPCapabilities = stack.CapabilityResolutionRequired | stack.CapabilityRXChecksumOffload // a socket damages no frame
	return c
}

func (gatewayCard) ARPHardwareType() header.ARPHardwareType { return header.ARPHardwareEther }
func (gatewayCard) MaxHeaderLength() uint16                 { return header.EthernetMinimumSize }

func (gatewayCard) AddHeader(p *stack.PacketBuffer) {
	fields := header.EthernetFields{SrcAddr: gatewayLink, DstAddr: p.EgressRoute.RemoteLinkAddress, Type: p.NetworkProtocolNumber}
	header.Ethernet(p.LinkHeader().Push(header.EthernetMinimumSize)).Encode(&fields)
}

func (c gatewayCard) WritePackets(list stack.PacketBufferList) (int, tcpip.Error) {
	for _, p := range list.AsSlice() {
		if !claimsOtherAddress(p) {
			c.wire.DeliverNetworkPacket(p.NetworkProtocolNumber, p)
		}
	}
	return list.Len(), nil
}

// claimsOtherAddress is needed because the stack answers for every address, even for the guest's own.
func claimsOtherAddress(p *stack.PacketBuffer) bool {
	if p.NetworkProtocolNumber != header.ARPProtocolNumber {
		return false
	}
	arp := header.ARP(p.NetworkHeader().Slice())
	return arp.Op() == header.ARPReply && [4]byte(arp.ProtocolAddressSender()) != gatewayAddress.As4()
}
