package wgtest

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/tun/netstack"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/embedded"
)

// Station is a device with a user-space network stack, on a [Wire].
type Station struct {
	*embedded.Device
	Net     *netstack.Net
	Public  wg.Key
	Address netip.Addr // in the mesh: fd00::N
	At      netip.AddrPort
	Bind    *Bind
}

// NewStation creates station n with the given interface name. It is closed when the test ends.
func NewStation(t *testing.T, wire *Wire, n byte, name string) *Station {
	t.Helper()
	s := &Station{
		Address: netip.AddrFrom16([16]byte{0: 0xfd, 15: n}),
		At:      netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, n}), 51820),
	}
	private, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		t.Fatal(err)
	}
	s.Public = private.PublicKey()
	device, stack, err := netstack.CreateNetTUN([]netip.Addr{s.Address}, nil, 1280)
	if err != nil {
		t.Fatal(err)
	}
	s.Net, s.Bind = stack, wire.Bind(s.At)
	if s.Device, err = embedded.Open(embedded.Config{TUN: namedTUN{device, name}, Bind: s.Bind, Key: private}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

type namedTUN struct {
	tun.Device
	name string
}

func (n namedTUN) Name() (string, error) { return n.name, nil }

// Knows adds other as a peer of s at the endpoint at. Without one, s waits to be contacted.
func (s *Station) Knows(t *testing.T, other *Station, at ...netip.AddrPort) {
	t.Helper()
	c := wgtypes.PeerConfig{PublicKey: other.Public, ReplaceAllowedIPs: true, AllowedIPs: Routes(other.Address)}
	for _, a := range at {
		c.Endpoint = net.UDPAddrFromAddrPort(a)
	}
	if err := s.Configure([]wgtypes.PeerConfig{c}); err != nil {
		t.Fatal(err)
	}
}

// Echo sends a line to other over TCP, and checks that it comes back.
func (s *Station) Echo(t *testing.T, other *Station) {
	t.Helper()
	Echo(t, s.Net, other.Net, other.Address, []byte("over the mesh"))
}

// Echo sends text over TCP from one stack to an address of another, and waits until it comes back.
func Echo(t *testing.T, from, to *netstack.Net, address netip.Addr, text []byte) {
	t.Helper()
	l, err := to.ListenTCPAddrPort(netip.AddrPortFrom(address, 0))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = io.Copy(c, c) // the client checks the result
			c.Close()
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c, err := from.DialContextTCP(ctx, l.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal("dial over the mesh: ", err)
	}
	defer c.Close()
	go func() { _, _ = c.Write(text) }() // a failure shows in the read below
	got := make([]byte, len(text))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, text) {
		t.Fatalf("echo of %d bytes: %v", len(text), err)
	}
}

// Guest is a device with a user-space stack that sends through its host, as a guest does.
type Guest struct {
	*embedded.Device
	Net    *netstack.Net
	Public wg.Key

	wire *Wire
	at   netip.AddrPort
}

// NewGuest creates a guest that is closed when the test ends. key is its private key. send receives
// its outgoing datagrams, and must not retain b.
func NewGuest(t *testing.T, key wg.Key, addresses []netip.Addr, send func(b []byte, to netip.AddrPort)) *Guest {
	t.Helper()
	g := &Guest{Public: key.PublicKey(), at: netip.MustParseAddrPort("192.0.2.1:51820")}
	g.wire = NewWire(func(b []byte, _, to netip.AddrPort) bool {
		send(b, to)
		return false
	})
	device, stack, err := netstack.CreateNetTUN(addresses, nil, 1280)
	if err != nil {
		t.Fatal(err)
	}
	g.Net = stack
	if g.Device, err = embedded.Open(embedded.Config{TUN: device, Bind: g.wire.Bind(g.at), Key: key}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(g.Close)
	return g
}

// Deliver passes the guest a datagram with the source from.
func (g *Guest) Deliver(b []byte, from netip.AddrPort) { g.wire.Deliver(slices.Clone(b), from, g.at) }
