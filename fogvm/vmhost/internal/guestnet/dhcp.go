package guestnet

import (
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/formthefog/formation/internal/panics"
)

// startDHCP offers the guest its one address, until the stack ends. The agent needs no DHCP, but an owner may
// install a network manager.
func (n *Network) startDHCP(subnet netip.Prefix) error {
	queue := new(waiter.Queue)
	socket, failure := n.stack.NewEndpoint(udp.ProtocolNumber, ipv4.ProtocolNumber, queue)
	if failure == nil {
		socket.SocketOptions().SetBroadcast(true)
		failure = socket.Bind(tcpip.FullAddress{NIC: nicID, Port: dhcpv4.ServerPort})
	}
	if failure != nil {
		return errors.New("DHCP: " + failure.String())
	}
	c := gonet.NewUDPConn(queue, socket)
	n.servers.Go(func() {
		for message := make([]byte, 1500); ; {
			size, from, err := c.ReadFrom(message)
			if err != nil {
				return
			}
			to := from.(*net.UDPAddr)
			if !to.IP.Equal(guestAddress.AsSlice()) {
				to.IP = net.IPv4bcast.To4()
			}
			if answer := answerDHCP(message[:size], subnet); answer != nil {
				_, _ = c.WriteTo(answer, to) // the guest asks again
			}
		}
	})
	return nil
}

// answerDHCP returns nil for a message that needs no answer.
func answerDHCP(message []byte, subnet netip.Prefix) []byte {
	defer panics.Contain(panics.Packet, nil)
	request, err := dhcpv4.FromBytes(message)
	if err != nil {
		return nil
	}
	kind, isQuestion := map[dhcpv4.MessageType]dhcpv4.MessageType{
		dhcpv4.MessageTypeDiscover: dhcpv4.MessageTypeOffer, dhcpv4.MessageTypeRequest: dhcpv4.MessageTypeAck,
	}[request.MessageType()]
	gateway := net.IP(gatewayAddress.AsSlice())
	answer, err := dhcpv4.NewReplyFromRequest(request, dhcpv4.WithMessageType(kind),
		dhcpv4.WithYourIP(guestAddress.AsSlice()), dhcpv4.WithNetmask(net.CIDRMask(subnet.Bits(), 32)),
		dhcpv4.WithRouter(gateway), dhcpv4.WithDNS(gateway), dhcpv4.WithOption(dhcpv4.OptServerIdentifier(gateway)),
		dhcpv4.WithOption(dhcpv4.OptIPAddressLeaseTime(time.Hour)), dhcpv4.WithGeneric(dhcpv4.OptionInterfaceMTU, dhcpv4.Uint16(mtu).ToBytes()))
	if err != nil || !isQuestion {
		return nil
	}
	return answer.ToBytes()
}
