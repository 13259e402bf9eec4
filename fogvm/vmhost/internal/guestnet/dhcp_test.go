package guestnet

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// broadcast returns a frame from the guest, with QEMU's prefix.
func broadcast(protocol tcpip.NetworkProtocolNumber, packet []byte) []byte {
	frame := make(header.Ethernet, header.EthernetMinimumSize)
	frame.Encode(&header.EthernetFields{SrcAddr: tcpip.LinkAddress(guestMAC[:]), DstAddr: header.EthernetBroadcastAddress, Type: protocol})
	return append([]byte{0, 0, byte((len(frame) + len(packet)) >> 8), byte(len(frame) + len(packet))}, append(frame, packet...)...)
}

// firstAnswer sends frames to a new network, and returns the packet in its first frame.
func firstAnswer(t *testing.T, frames []byte) []byte {
	t.Helper()
	n, err := NewNetwork(Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	guest, nic := net.Pipe()
	go n.Serve(t.Context(), nic) // ends with the network
	err = guest.SetDeadline(time.Now().Add(20 * time.Second))
	_, sendErr := guest.Write(frames)
	var answer []byte
	for part := make([]byte, 2000); err == nil && (len(answer) < 4 || len(answer) < 4+int(answer[2])<<8+int(answer[3])); {
		var size int
		size, err = guest.Read(part)
		answer = append(answer, part[:size]...)
	}
	if err := errors.Join(err, sendErr); err != nil {
		t.Fatal(err)
	}
	return answer[lengthPrefix+header.EthernetMinimumSize:]
}

func TestDHCPOffersTheGuestItsAddress(t *testing.T) {
	discovery, err := dhcpv4.NewDiscovery(guestMAC[:])
	if err != nil {
		t.Fatal(err)
	}
	ip := append(make(header.IPv4, header.IPv4MinimumSize+header.UDPMinimumSize), discovery.ToBytes()...)
	ip.Encode(&header.IPv4Fields{TotalLength: uint16(len(ip)), TTL: 64, Protocol: uint8(header.UDPProtocolNumber), SrcAddr: header.IPv4Any, DstAddr: header.IPv4Broadcast})
	header.UDP(ip.Payload()).Encode(&header.UDPFields{SrcPort: dhcpv4.ClientPort, DstPort: dhcpv4.ServerPort, Length: ip.PayloadLength()})
	answer := header.IPv4(firstAnswer(t, broadcast(header.IPv4ProtocolNumber, ip)))
	offer, err := dhcpv4.FromBytes(header.UDP(answer.Payload()).Payload())
	if err != nil {
		t.Fatal(err)
	}
	if offer.MessageType() != dhcpv4.MessageTypeOffer || !offer.YourIPAddr.Equal(guestAddress.AsSlice()) || !offer.Router()[0].Equal(gatewayAddress.AsSlice()) {
		t.Error(offer.Summary())
	}
}

func TestGatewayAnswersARPOnlyForItself(t *testing.T) {
	var questions []byte
	for _, address := range []netip.Addr{guestAddress, guestAddress.Next(), gatewayAddress} {
		arp := make(header.ARP, header.ARPSize)
		arp.SetIPv4OverEthernet()
		arp.SetOp(header.ARPRequest)
		copy(arp.HardwareAddressSender(), guestMAC[:])
		copy(arp.ProtocolAddressTarget(), address.AsSlice())
		questions = append(questions, broadcast(header.ARPProtocolNumber, arp)...)
	}
	if got := header.ARP(firstAnswer(t, questions)).ProtocolAddressSender(); [4]byte(got) != gatewayAddress.As4() {
		t.Errorf("the gateway claims %v", got)
	}
}
