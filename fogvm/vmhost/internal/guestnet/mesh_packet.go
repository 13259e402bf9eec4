package guestnet

import (
	"encoding/binary"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// maxDatagram is the largest datagram between two hosts. It fits their Ethernet.
const maxDatagram = 1500 - header.IPv4MinimumSize - header.UDPMinimumSize

// maxLargeDatagram is the largest between two guests of one host. WireGuard adds 32 bytes.
const maxLargeDatagram = guestwire.LargeMeshMTU + 32

func isForMesh(frame []byte) bool {
	return len(frame) >= header.EthernetMinimumSize+header.IPv4MinimumSize && binary.BigEndian.Uint16(frame[12:]) == 0x0800 &&
		guestwire.MeshVirtual.Contains(netip.AddrFrom4([4]byte(frame[30:34])))
}

// meshDatagram extracts the datagram from a frame for the mesh. It accepts only valid, unfragmented
// datagrams from the guest's WireGuard port. b aliases frame.
func meshDatagram(frame []byte) (b []byte, to netip.AddrPort, ok bool) {
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	if !ip.IsValid(len(ip)) || !ip.IsChecksumValid() || ip.More() || ip.FragmentOffset() != 0 || ip.TransportProtocol() != header.UDPProtocolNumber {
		return nil, to, false
	}
	udp := header.UDP(ip.Payload())
	hasValidSize := len(udp) >= header.UDPMinimumSize && len(udp) <= header.UDPMinimumSize+maxLargeDatagram && int(udp.Length()) == len(udp)
	if !hasValidSize || udp.SourcePort() != guestwire.MeshPort || udp.DestinationPort() == 0 {
		return nil, to, false
	}
	b = udp.Payload()
	if udp.Checksum() != 0 && !udp.IsChecksumValid(ip.SourceAddress(), ip.DestinationAddress(), checksum.Checksum(b, 0)) {
		return nil, to, false
	}
	return b, netip.AddrPortFrom(netip.AddrFrom4(ip.DestinationAddress().As4()), udp.DestinationPort()), true
}

// appendMeshFrame appends a frame, with QEMU's length prefix, that delivers b to the guest's
// WireGuard. b has at most maxLargeDatagram bytes.
func appendMeshFrame(buf, b []byte, from netip.AddrPort) []byte {
	const headers = header.EthernetMinimumSize + header.IPv4MinimumSize + header.UDPMinimumSize
	buf = binary.BigEndian.AppendUint32(buf, uint32(headers+len(b)))
	at := len(buf)
	buf = append(buf, make([]byte, headers)...)
	buf = append(buf, b...)
	ip := encodeHeaders(buf[at:], from.Addr(), header.UDPProtocolNumber)
	udp := header.UDP(ip.Payload())
	udp.Encode(&header.UDPFields{SrcPort: from.Port(), DstPort: guestwire.MeshPort, Length: uint16(len(udp))})
	sum := header.PseudoHeaderChecksum(header.UDPProtocolNumber, ip.SourceAddress(), ip.DestinationAddress(), uint16(len(udp)))
	udp.SetChecksum(^udp.CalculateChecksum(checksum.Checksum(b, sum)))
	return buf
}

// encodeHeaders writes the Ethernet and IP headers of a frame to the guest, and returns the packet.
func encodeHeaders(frame []byte, from netip.Addr, protocol tcpip.TransportProtocolNumber) header.IPv4 {
	src, dst := tcpip.AddrFrom4(from.As4()), tcpip.AddrFrom4(guestAddress.As4())
	header.Ethernet(frame).Encode(&header.EthernetFields{
		SrcAddr: gatewayLink, DstAddr: tcpip.LinkAddress(guestMAC[:]), Type: header.IPv4ProtocolNumber,
	})
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	ip.Encode(&header.IPv4Fields{
		TotalLength: uint16(len(ip)), TTL: 64, Protocol: uint8(protocol), SrcAddr: src, DstAddr: dst,
		Flags: header.IPv4FlagDontFragment,
	})
	ip.SetChecksum(^ip.CalculateChecksum())
	return ip
}

var gatewayLink = tcpip.LinkAddress(mustParseMAC(gatewayMAC))
