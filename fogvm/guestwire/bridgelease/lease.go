// Package bridgelease reads the DHCP lease of a guest on the operator's bridge, for the guest and for its
// shim. It trusts no packet, and accepts no network that would divert the guest's other traffic.
package bridgelease

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Interface is the second network card, which a guest has if its node uses a bridge.
const Interface = "eth1"

// MinRenewal is the shortest time between two renewals, whatever the DHCP server asks for.
const MinRenewal = time.Second

// Lease is the address that a DHCP server on the bridge gives to a guest.
type Lease struct {
	Address netip.Prefix  // with the network's prefix length
	For     time.Duration // lease time, from now
	Renew   time.Duration // time until the guest renews the lease
}

// Read validates the acknowledgement of an untrusted DHCP server. It refuses a network
// that overlaps with the guest's fixed networks or the mesh, as that would divert their traffic.
func Read(ack *dhcpv4.DHCPv4, mesh netip.Prefix) (Lease, error) {
	address, ok := netip.AddrFromSlice(ack.YourIPAddr.To4())
	if !ok || !address.IsGlobalUnicast() || address == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
		return Lease{}, fmt.Errorf("the DHCP server offered %v, which is not a host address", ack.YourIPAddr)
	}
	bits, size := ack.SubnetMask().Size()
	if size != 32 || bits < 8 || bits > 30 {
		return Lease{}, fmt.Errorf("the DHCP server offered %s with the network mask %v; want 8 to 30 bits", address, ack.SubnetMask())
	}
	l := Lease{Address: netip.PrefixFrom(address, bits), For: ack.IPAddressLeaseTime(0)}
	if l.For < MinRenewal {
		return Lease{}, fmt.Errorf("the DHCP server offered %s without a lease time", address)
	}
	l.Renew = max(min(ack.IPAddressRenewalTime(l.For/2), l.For/2), MinRenewal)
	return l, CheckNetwork(l.Address, mesh)
}

// CheckNetwork returns an error if network overlaps with one that guests already use. mesh is
// the IPv4 prefix of the mesh, or zero if there is no mesh.
func CheckNetwork(network, mesh netip.Prefix) error {
	for _, taken := range []struct {
		prefix netip.Prefix
		by     string
	}{
		{netip.MustParsePrefix(guestwire.Subnet), "which every guest uses on its first network card"},
		{mesh, "the addresses of the mesh"},
		{guestwire.MeshVirtual, "which guests use to reach the mesh"},
	} {
		if taken.prefix.IsValid() && taken.prefix.Overlaps(network) {
			return fmt.Errorf("the network %s overlaps with %s, %s", network.Masked(), taken.prefix, taken.by)
		}
	}
	return nil
}

var errNoDHCP = errors.New("not a DHCP message")

// DHCPPayload returns the DHCP message in an IPv4 packet, whose length fields may be wrong.
func DHCPPayload(packet []byte) ([]byte, error) {
	const ipv4Header, udpHeader, udp, shortest = 20, 8, 17, 240
	if len(packet) < ipv4Header || packet[0]>>4 != 4 || packet[9] != udp {
		return nil, errNoDHCP
	}
	header, total := int(packet[0]&15)*4, int(binary.BigEndian.Uint16(packet[2:]))
	if header < ipv4Header || total > len(packet) || total < header+udpHeader+shortest {
		return nil, errNoDHCP
	}
	return packet[header+udpHeader : total], nil
}
