package guestnet

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/server4"
	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/bridgelease"
	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// Hosts on the operator's network.
const (
	bridgeHost   = "192.168.77.1" // has the bridge
	lanMachine   = "192.168.77.9" // also the DHCP server
	allowedByLAN = "192.168.77.10"
	leasedToVM   = "192.168.77.50"
)

// operatorLAN is a host with the bridge br0, and another machine on its network.
type operatorLAN struct {
	t         testing.TB
	host, lan *wgtest.Namespace
	dhcp      *server4.Server

	mu    sync.Mutex
	lease time.Duration
	asked int // DHCP requests so far
}

// renewAfter is when DHCP clients renew, regardless of the length of their lease.
const renewAfter = time.Second

func newOperatorLAN(t testing.TB, lease time.Duration) *operatorLAN {
	t.Helper()
	x := &operatorLAN{t: t, host: wgtest.NewNamespace(t, "host"), lan: wgtest.NewNamespace(t, "lan"), lease: lease}
	x.host.Run("ip", "link", "add", "br0", "type", "bridge")
	wgtest.Link(x.host, "lan0", "192.0.2.1/32", x.lan, "eth0", lanMachine+"/24")
	x.host.Run("ip", "address", "flush", "dev", "lan0")
	x.host.Run("ip", "link", "set", "lan0", "master", "br0")
	x.host.Run("ip", "address", "add", bridgeHost+"/24", "dev", "br0")
	x.host.Run("ip", "link", "set", "br0", "up")
	x.lan.Run("ip", "address", "add", allowedByLAN+"/24", "dev", "eth0")
	x.do(x.lan, func() (err error) {
		x.dhcp, err = server4.NewServer("eth0", &net.UDPAddr{IP: net.IPv4zero, Port: 67}, x.answer)
		return err
	})
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = x.dhcp.Serve() // until it is closed
	}()
	t.Cleanup(func() {
		x.dhcp.Close()
		<-served
	})
	return x
}

func (x *operatorLAN) do(ns *wgtest.Namespace, f func() error) {
	x.t.Helper()
	if err := ns.Do(f); err != nil {
		x.t.Fatal(err)
	}
}

// answer offers every client the same address, with the usual options.
func (x *operatorLAN) answer(conn net.PacketConn, peer net.Addr, m *dhcpv4.DHCPv4) {
	kind := dhcpv4.MessageTypeOffer
	x.mu.Lock()
	lease := x.lease
	if m.MessageType() == dhcpv4.MessageTypeRequest {
		kind = dhcpv4.MessageTypeAck
		x.asked++
	}
	x.mu.Unlock()
	server := net.ParseIP(lanMachine).To4()
	reply, err := dhcpv4.NewReplyFromRequest(m, dhcpv4.WithMessageType(kind), dhcpv4.WithYourIP(net.ParseIP(leasedToVM).To4()),
		dhcpv4.WithServerIP(server), dhcpv4.WithNetmask(net.CIDRMask(24, 32)), dhcpv4.WithRouter(server), dhcpv4.WithDNS(server),
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(server)), dhcpv4.WithLeaseTime(uint32(lease/time.Second)),
		dhcpv4.WithOption(dhcpv4.OptRenewTimeValue(renewAfter)))
	if err != nil {
		x.t.Error(err)
		return
	}
	_, _ = conn.WriteTo(reply.ToBytes(), peer) // the client asks again
}

func (x *operatorLAN) requests() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.asked
}

// leaseFor changes the lease time, and waits until the guest has renewed.
func (x *operatorLAN) leaseFor(lease time.Duration) {
	x.t.Helper()
	x.mu.Lock()
	x.lease = lease
	before := x.asked
	x.mu.Unlock()
	testwait.Until(x.t, soon, "a renewal", func() bool { return x.requests() > before })
}

// serve echoes at ports of an address in a namespace, by TCP and UDP.
func (x *operatorLAN) serve(ns *wgtest.Namespace, address string, ports ...int) {
	x.t.Helper()
	x.do(ns, func() error {
		for _, port := range ports {
			l, err := net.Listen("tcp4", fmt.Sprintf("%s:%d", address, port))
			if err != nil {
				return err
			}
			x.t.Cleanup(func() { l.Close() })
			go func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					go func() {
						defer c.Close()
						_, _ = io.Copy(c, c)
					}()
				}
			}()
			p, err := net.ListenPacket("udp4", fmt.Sprintf("%s:%d", address, port))
			if err != nil {
				return err
			}
			x.t.Cleanup(func() { p.Close() })
			go func() {
				buf := make([]byte, 100)
				for n, from, err := p.ReadFrom(buf); err == nil; n, from, err = p.ReadFrom(buf) {
					_, _ = p.WriteTo(buf[:n], from)
				}
			}()
		}
		return nil
	})
}

// reaches reports whether an address of the LAN answers in time, over "tcp" or "udp".
func reaches(ns *wgtest.Namespace, network, address string, port int, within time.Duration) bool {
	return ns.Do(func() error {
		c, err := net.DialTimeout(network+"4", fmt.Sprintf("%s:%d", address, port), within)
		if err != nil {
			return err
		}
		defer c.Close()
		if !echoed(c, within) {
			return os.ErrDeadlineExceeded
		}
		return nil
	}) == nil
}

const (
	soon   = time.Minute
	silent = 300 * time.Millisecond // how long to wait for an answer that the rules should block
)

// wiredGuest returns a namespace that stands in for a VM, linked to the card's tap device.
func (x *operatorLAN) wiredGuest(card *Card, expose []guestwire.Port, allowed ...string) *wgtest.Namespace {
	x.t.Helper()
	ns := wgtest.NewNamespace(x.t, "guest")
	wgtest.Link(x.host, card.tapName(), "192.0.2.1/32", ns, bridgelease.Interface, "192.0.2.2/32")
	ns.Run("ip", "address", "flush", "dev", bridgelease.Interface)
	ns.Run("ip", "link", "set", bridgelease.Interface, "address", card.GuestMAC())
	x.do(x.host, func() error { return card.attachToBridge(expose, mustParsePrefixes(allowed...)) })
	return ns
}

func TestGuestOnABridge(t *testing.T) {
	t.Parallel()
	x := newOperatorLAN(t, time.Hour)
	card := (&Bridge{Name: "br0", Node: "n"}).cardNamed("web-0")
	vm := x.wiredGuest(card, []guestwire.Port{{Port: 80}, {Port: 53, Proto: "udp"}}, allowedByLAN+"/32")
	x.serve(vm, "", 80, 81, 53)
	x.serve(x.lan, lanMachine, 9000)
	x.serve(x.lan, allowedByLAN, 9000)
	x.serve(x.host, "", 80)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var parts sync.WaitGroup
	defer parts.Wait()
	defer cancel()
	type word struct {
		address netip.Prefix
		problem string
	}
	words := make(chan word, 100)
	var watch *LeaseWatch
	x.do(x.host, func() error {
		packets, err := (&OpenCard{Card: card}).CaptureDHCP()
		if err == nil {
			watch, err = card.WatchLease(packets, card.AllowAddress, func(a netip.Prefix, problem string) { words <- word{a, problem} })
		}
		return err
	})
	parts.Go(func() {
		if err := x.host.Do(func() error { return watch.Run(ctx) }); err != nil {
			t.Error(err)
		}
	})
	parts.Go(func() {
		err := vm.Do(func() error {
			return guest.KeepBridgeAddress(ctx, bridgelease.Interface, netip.Prefix{}, slog.New(slog.DiscardHandler))
		})
		if err != nil {
			t.Error(err)
		}
	})
	select {
	case w := <-words:
		if w.address.String() != leasedToVM+"/24" || w.problem != "" {
			t.Fatalf("the host reported %+v, want the leased address and no problem", w)
		}
	case <-time.After(soon):
		t.Fatal("the guest got no address")
	}

	if !reaches(x.lan, "tcp", leasedToVM, 80, soon) || !reaches(x.lan, "udp", leasedToVM, 53, soon) || !reaches(x.host, "tcp", leasedToVM, 80, soon) {
		t.Error("an exposed port is unreachable from the LAN or the host")
	}
	if routes := vm.Run("ip", "route"); strings.Contains(routes, "default") {
		t.Errorf("the bridge gave the guest a default route:\n%s", routes)
	}
	if !reaches(vm, "tcp", allowedByLAN, 9000, soon) || !reaches(vm, "udp", allowedByLAN, 9000, soon) {
		t.Error("the guest cannot reach an address that the operator allows")
	}
	for _, c := range []struct {
		what    string
		from    *wgtest.Namespace
		network string
		to      string
		port    int
	}{
		{"the LAN reached a port that is not exposed", x.lan, "tcp", leasedToVM, 81},
		{"the LAN reached a UDP port that is exposed only for TCP", x.lan, "udp", leasedToVM, 80},
		{"the host reached a port that is not exposed", x.host, "tcp", leasedToVM, 81},
		{"the guest reached a forbidden LAN address by TCP", vm, "tcp", lanMachine, 9000},
		{"the guest reached a forbidden LAN address by UDP", vm, "udp", lanMachine, 9000},
		{"the guest reached the host", vm, "tcp", bridgeHost, 80},
	} {
		if reaches(c.from, c.network, c.to, c.port, silent) {
			t.Error(c.what)
		}
	}

	t.Run("the address is renewed", func(t *testing.T) {
		before := x.requests()
		testwait.Until(t, soon, "two more DHCP requests arrive", func() bool { return x.requests() >= before+2 })
		if !reaches(x.lan, "tcp", leasedToVM, 80, soon) {
			t.Error("the guest is unreachable after renewing its DHCP lease")
		}
	})
	t.Run("traffic with a spoofed guest address is dropped", func(t *testing.T) {
		vm.Run("ip", "address", "add", "192.168.77.66/24", "dev", bridgelease.Interface)
		vm.Run("ip", "route", "add", allowedByLAN, "dev", bridgelease.Interface, "src", "192.168.77.66")
		if reaches(vm, "tcp", allowedByLAN, 9000, silent) {
			t.Error("the guest reached the LAN from a spoofed address")
		}
		if reaches(x.lan, "tcp", "192.168.77.66", 80, silent) {
			t.Error("the LAN reached the guest at a spoofed address")
		}
		vm.Run("ip", "route", "del", allowedByLAN, "dev", bridgelease.Interface)
		vm.Run("ip", "address", "del", "192.168.77.66/24", "dev", bridgelease.Interface)
	})
	t.Run("the guest cannot forge its own DHCP lease", func(t *testing.T) {
		ack, err := dhcpv4.New(dhcpv4.WithHwAddr(net.HardwareAddr(hardware(t, card.GuestMAC()))), dhcpv4.WithMessageType(dhcpv4.MessageTypeAck),
			dhcpv4.WithYourIP(net.IPv4(192, 168, 77, 66).To4()), dhcpv4.WithNetmask(net.CIDRMask(24, 32)), dhcpv4.WithLeaseTime(3600))
		if err != nil {
			t.Fatal(err)
		}
		for _, port := range []int{67, 68} {
			x.do(vm, func() error {
				c, err := net.DialUDP("udp4", nil, &net.UDPAddr{IP: net.ParseIP(lanMachine), Port: port})
				if err != nil {
					return err
				}
				defer c.Close()
				_, err = c.Write(ack.ToBytes())
				return err
			})
		}
		before := x.requests()
		testwait.Until(t, soon, "two more DHCP requests arrive", func() bool { return x.requests() >= before+2 })
		if len(words) > 0 {
			t.Errorf("after the forged DHCP reply, the host reported a change: %+v", <-words)
		}
	})
	t.Run("frames with a forged sender do not reach the LAN", func(t *testing.T) { x.forgedFrames(t, vm, card) })
	t.Run("no frame bypasses the bridge to reach the host", func(t *testing.T) { x.reservedFrame(t, vm, card) })
	t.Run("the address expires without renewal", func(t *testing.T) {
		x.leaseFor(2 * time.Second)
		x.dhcp.Close()
		for w := range words {
			if w.problem != "" {
				if w.address.IsValid() || !strings.Contains(w.problem, "no DHCP server answers on br0") {
					t.Errorf("the host reported %+v, want no address and a missing DHCP server", w)
				}
				break
			}
		}
		testwait.Until(t, soon, "the guest drops the expired address", func() bool { return !strings.Contains(vm.Run("ip", "address"), leasedToVM) })
	})
	x.do(x.host, card.RemoveRules)
	if left := x.host.Run("nft", "list", "ruleset"); left != "" {
		t.Errorf("nftables rules were not removed:\n%s", left)
	}
}

// raw is a socket for whole frames on an interface of a namespace.
func (x *operatorLAN) raw(t *testing.T, ns *wgtest.Namespace, name string, protocol int) *packet.Conn {
	t.Helper()
	var conn *packet.Conn
	x.do(ns, func() error {
		link, err := net.InterfaceByName(name)
		if err != nil {
			return err
		}
		conn, err = packet.Listen(link, packet.Raw, protocol, nil)
		return err
	})
	t.Cleanup(func() { conn.Close() })
	return conn
}

func hardware(t *testing.T, text string) tcpip.LinkAddress {
	t.Helper()
	a, err := net.ParseMAC(text)
	if err != nil {
		t.Fatal(err)
	}
	return tcpip.LinkAddress(a)
}

// forgedFrames makes the guest send ARP requests for .200, .201, …, all but the last with a forged
// sender. A bridge keeps frames in order.
func (x *operatorLAN) forgedFrames(t *testing.T, vm *wgtest.Namespace, card *Card) {
	own, other := hardware(t, card.GuestMAC()), hardware(t, "02:00:00:00:00:01")
	lan, out := x.raw(t, x.lan, "eth0", unix.ETH_P_ARP), x.raw(t, vm, bridgelease.Interface, unix.ETH_P_ARP)
	const first = 200
	asks := []struct {
		what             string
		source, hardware tcpip.LinkAddress
		address          string
		tag              []byte
	}{
		{"another MAC address", other, own, leasedToVM, nil},
		{"ARP for another MAC address", own, other, leasedToVM, nil},
		{"ARP for another IP address", own, own, lanMachine, nil},
		{"another VLAN", own, own, leasedToVM, []byte{0x81, 0, 0, 5}},
		{"", own, own, leasedToVM, nil},
	}
	for i, a := range asks {
		frame := make([]byte, header.EthernetMinimumSize+header.ARPSize)
		header.Ethernet(frame).Encode(&header.EthernetFields{SrcAddr: a.source, DstAddr: header.EthernetBroadcastAddress, Type: header.ARPProtocolNumber})
		ask := header.ARP(frame[header.EthernetMinimumSize:])
		ask.SetIPv4OverEthernet()
		ask.SetOp(header.ARPRequest)
		copy(ask.HardwareAddressSender(), a.hardware)
		copy(ask.ProtocolAddressSender(), net.ParseIP(a.address).To4())
		copy(ask.ProtocolAddressTarget(), net.IPv4(192, 168, 77, byte(first+i)).To4())
		frame = slices.Insert(frame, 12, a.tag...)
		if _, err := out.WriteTo(frame, &packet.Addr{HardwareAddr: net.HardwareAddr(header.EthernetBroadcastAddress)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := lan.SetReadDeadline(time.Now().Add(soon)); err != nil {
		t.Fatal(err)
	}
	for buf := make([]byte, 2000); ; {
		n, _, err := lan.ReadFrom(buf)
		if err != nil {
			t.Fatalf("the guest's genuine frame did not reach the LAN: %v", err)
		}
		if n < header.EthernetMinimumSize+header.ARPSize {
			continue
		}
		i := int(header.ARP(buf[header.EthernetMinimumSize:]).ProtocolAddressTarget()[3]) - first
		if i == len(asks)-1 {
			return
		}
		if i >= 0 && i < len(asks) {
			t.Errorf("a forged frame reached the LAN: %s", asks[i].what)
		}
	}
}

// reservedFrame sends the host a datagram to a reserved MAC address, which bypasses a bridge's
// rules. Then the guest sends the host a permitted answer.
func (x *operatorLAN) reservedFrame(t *testing.T, vm *wgtest.Namespace, card *Card) {
	var host net.PacketConn
	x.do(x.host, func() (err error) {
		host, err = net.ListenPacket("udp4", bridgeHost+":0")
		return err
	})
	defer host.Close()
	const text = "past"
	frame := make([]byte, header.EthernetMinimumSize+header.IPv4MinimumSize+header.UDPMinimumSize+len(text))
	reserved := hardware(t, "01:80:c2:00:00:0e")
	header.Ethernet(frame).Encode(&header.EthernetFields{SrcAddr: hardware(t, card.GuestMAC()), DstAddr: reserved, Type: header.IPv4ProtocolNumber})
	ip := header.IPv4(frame[header.EthernetMinimumSize:])
	src, dst := tcpip.AddrFrom4(netip.MustParseAddr(leasedToVM).As4()), tcpip.AddrFrom4(netip.MustParseAddr(bridgeHost).As4())
	ip.Encode(&header.IPv4Fields{TotalLength: uint16(len(ip)), TTL: 64, Protocol: uint8(header.UDPProtocolNumber), SrcAddr: src, DstAddr: dst})
	ip.SetChecksum(^ip.CalculateChecksum())
	udp := header.UDP(ip[header.IPv4MinimumSize:])
	udp.Encode(&header.UDPFields{SrcPort: 53, DstPort: uint16(host.LocalAddr().(*net.UDPAddr).Port), Length: uint16(len(udp))})
	copy(udp[header.UDPMinimumSize:], text)
	out := x.raw(t, vm, bridgelease.Interface, unix.ETH_P_IP)
	if _, err := out.WriteTo(frame, &packet.Addr{HardwareAddr: net.HardwareAddr(reserved)}); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	for range 20 { // a datagram may be lost
		if _, err := host.WriteTo([]byte("ping"), &net.UDPAddr{IP: net.ParseIP(leasedToVM), Port: 53}); err != nil {
			t.Fatal(err)
		}
		if err := host.SetReadDeadline(time.Now().Add(soon / 20)); err != nil {
			t.Fatal(err)
		}
		if n, _, err := host.ReadFrom(buf); err == nil {
			if got := string(buf[:n]); got != "ping" {
				t.Errorf("the host got %q", got)
			}
			return
		}
	}
	t.Error("the guest does not answer the host")
}

// Each served guest has its own card, which survives a restart. Other guests have none.
func TestCardsOnABridge(t *testing.T) {
	on := func(node string) *Bridge {
		return &Bridge{Name: "br0", Node: node, Serves: func(owner string) bool { return owner == "operator" }}
	}
	seen := map[string]bool{}
	for _, node := range []string{"a", "b"} {
		for _, id := range []string{"web-0", "web-1", "db-0"} {
			card := CardFor(on(node), id, "operator")
			mac, err := net.ParseMAC(card.GuestMAC())
			if err != nil || seen[mac.String()] || len(card.tapName()) > 15 {
				t.Errorf("%s on %s: duplicate or invalid MAC address %s, or interface name %s is too long: %v", id, node, mac, card.tapName(), err)
			}
			seen[mac.String()] = true
			if again := CardFor(on(node), id, "operator"); *again != *card {
				t.Errorf("%s on %s: the NIC changed between calls: %+v, was %+v", id, node, again, card)
			}
		}
	}
	if card := CardFor(on("a"), "web-0", "stranger"); card != nil {
		t.Errorf("another owner's guest got a bridge NIC: %+v", card)
	}
	if card := CardFor((*Bridge)(nil), "web-0", "operator"); card != nil {
		t.Errorf("a guest got a bridge NIC on a host without a bridge: %+v", card)
	}
}

// checkerVerb makes this test binary print the result of Bridge.Check.
const checkerVerb = "fogvm-test-checker"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == checkerVerb {
		fmt.Print((&Bridge{Name: os.Args[2], Mesh: netip.MustParsePrefix("10.128.0.0/9")}).Check())
		return
	}
	os.Exit(m.Run())
}

func TestCheckRejectsUnusableBridges(t *testing.T) {
	ns := wgtest.NewNamespace(t, "host")
	for _, setup := range []string{"link add br0 type bridge", "link set br0 up", "link add port0 type veth peer name port1", "link add br1 type bridge"} {
		ns.Run(append([]string{"ip"}, strings.Fields(setup)...)...)
	}
	check := func(name string) []string { return []string{os.Args[0], checkerVerb, name} }
	for _, c := range []struct {
		address string // of br0
		check   []string
		want    string
	}{
		{"", check("br0"), "<nil>"},
		{"192.168.7.1/24", check("br0"), "<nil>"},
		{"192.168.127.1/25", check("br0"), "guests cannot use the bridge br0: the network 192.168.127.0/25 overlaps with 192.168.127.0/24, which every guest uses on its first network card"},
		{"10.200.0.1/16", check("br0"), "guests cannot use the bridge br0: the network 10.200.0.0/16 overlaps with 10.128.0.0/9, the addresses of the mesh"},
		{"", check("br1"), "the bridge br1 is down"},
		{"", check("br2"), "this machine has no bridge br2"},
		{"", check("port0"), "port0 is not a bridge"},
		{"", append([]string{"setpriv", "--bounding-set=-net_admin"}, check("br0")...), "formd may not create network cards on br0: "},
		{"", append([]string{"setpriv", "--bounding-set=-net_raw"}, check("br0")...), "formd may not create network cards on br0: "},
	} {
		ns.Run("ip", "address", "flush", "dev", "br0")
		if c.address != "" {
			ns.Run("ip", "address", "add", c.address, "dev", "br0")
		}
		if got := ns.Run(c.check...); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s %s: got %q, want %q", c.check, c.address, got, c.want)
		}
	}
	if left := ns.Run("nft", "list", "ruleset") + ns.Run("bridge", "link"); left != "" {
		t.Errorf("the check left rules or bridge ports behind: %s", left)
	}
}

func TestBridgeRulesGolden(t *testing.T) {
	card := (&Bridge{Name: "br0", Node: "n"}).cardNamed("web-0")
	got := card.rules([]guestwire.Port{{Port: 80}, {Port: 443, Proto: "tcp"}, {Port: 53, Proto: "udp"}}, mustParsePrefixes("192.168.77.10/32", "10.1.0.0/16"))
	golden.Check(t, "testdata/bridge-rules.txt", got)
}
