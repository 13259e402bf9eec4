package bridgelease

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
)

func TestReadBridgeLease(t *testing.T) {
	mesh := netip.MustParsePrefix("10.128.0.0/9")
	for _, c := range []struct {
		address string
		bits    int
		lease   time.Duration
		want    string // the address, or part of the error
	}{
		{"192.168.1.20", 24, time.Hour, "192.168.1.20/24"},
		{"203.0.113.9", 28, time.Hour, "203.0.113.9/28"},
		{"10.1.2.3", 16, time.Second, "10.1.2.3/16"},

		{"192.168.127.9", 24, time.Hour, "192.168.127.0/24 overlaps with 192.168.127.0/24, which every guest uses"},
		{"192.168.1.20", 16, time.Hour, "192.168.0.0/16 overlaps with 192.168.127.0/24"},
		{"10.1.2.3", 8, time.Hour, "10.0.0.0/8 overlaps with 10.128.0.0/9, the addresses of the mesh"},
		{"198.18.3.4", 24, time.Hour, "overlaps with 198.18.0.0/15"},
		{"0.0.0.0", 24, time.Hour, "not a host address"},
		{"255.255.255.255", 24, time.Hour, "not a host address"},
		{"127.0.0.1", 24, time.Hour, "not a host address"},
		{"224.0.0.1", 24, time.Hour, "not a host address"},
		{"192.168.1.20", 0, time.Hour, "want 8 to 30 bits"}, // it would be the default route
		{"192.168.1.20", 32, time.Hour, "want 8 to 30 bits"},
		{"192.168.1.20", 24, 0, "without a lease time"},
	} {
		ack, err := dhcpv4.New(dhcpv4.WithYourIP(net.ParseIP(c.address).To4()), dhcpv4.WithNetmask(net.CIDRMask(c.bits, 32)),
			dhcpv4.WithLeaseTime(uint32(c.lease/time.Second)))
		check(t, err)
		got, err := Read(ack, mesh)
		if text := got.Address.String(); err == nil && (text != c.want || got.For != c.lease) {
			t.Errorf("%s/%d: got %s for %s, want %s", c.address, c.bits, text, got.For, c.want)
		}
		if err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s/%d: %v; want %q", c.address, c.bits, err, c.want)
		}
	}
	if _, err := Read(&dhcpv4.DHCPv4{}, netip.Prefix{}); err == nil {
		t.Error("an empty DHCP reply was accepted as a lease")
	}
}

// For any packet, the payload lies within the packet.
func FuzzDHCPPayload(f *testing.F) {
	packet := make([]byte, 20+8+240)
	packet[0], packet[2], packet[3], packet[9] = 0x45, 1, 12, 17
	if payload, err := DHCPPayload(packet); err != nil || len(payload) != 240 {
		f.Fatalf("%d bytes, %v", len(payload), err)
	}
	f.Add(packet)
	short := append([]byte{}, packet...)
	short[2], short[3] = 0, 22 // padded: the UDP header is incomplete
	if _, err := DHCPPayload(short); err == nil {
		f.Error("a packet whose length field is shorter than its headers was accepted")
	}
	f.Add(short)
	f.Fuzz(func(t *testing.T, packet []byte) {
		payload, err := DHCPPayload(packet)
		if err == nil && (len(payload) < 240 || len(payload) > len(packet)-28) {
			t.Errorf("%d bytes of %d", len(payload), len(packet))
		}
	})
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
