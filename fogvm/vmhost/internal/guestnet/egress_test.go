package guestnet

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/wg/wgtest"
)

func TestMayReach(t *testing.T) {
	host := mustParsePrefixes("203.0.113.5/24", "198.51.100.7/32", "2001:db8::5/64")
	for _, tt := range []struct {
		to       string
		bare     bool // without an allowed network
		allowed  string
		allowing bool // with it
	}{
		{"93.184.216.34", true, "10.0.0.0/8", true},
		{"2606:2800:220:1::1", true, "10.0.0.0/8", true},
		{"10.1.2.3", false, "10.1.0.0/16", true},
		{"10.1.2.3", false, "10.2.0.0/16", false},
		{"10.128.4.5", false, "10.128.0.0/9", true}, // the mesh
		{"172.31.0.1", false, "172.31.0.1/32", true},
		{"172.32.0.1", true, "10.0.0.0/8", true},
		{"192.168.1.1", false, "0.0.0.0/0", true},
		{"100.64.0.1", false, "100.64.0.0/10", true},
		{"100.128.0.1", true, "10.0.0.0/8", true},
		{"::ffff:10.1.2.3", false, "10.1.0.0/16", true},
		{"::ffff:93.184.216.34", true, "10.0.0.0/8", true},

		{"169.254.169.254", false, "169.254.169.254/32", true}, // metadata of most clouds
		{"168.63.129.16", false, "168.63.129.16/32", true},
		{"100.100.100.200", false, "100.100.100.200/32", true},
		{"192.0.0.192", false, "192.0.0.192/32", true},
		{"fd00:ec2::254", false, "fd00:ec2::254/128", true},

		{"203.0.113.5", false, "203.0.113.5/32", true}, // the host
		{"203.0.113.77", false, "203.0.113.5/32", false},
		{"198.51.100.7", false, "198.51.100.0/24", true},
		{"198.51.100.8", true, "198.51.100.7/32", true},
		{"2001:db8::9", false, "2001:db8::/64", true},
		{"2001:db8:0:1::9", true, "2001:db8::/64", true},

		{"fe80::1%eth0", false, "fe80::/10", true},
		{"fd12:3456::1", false, "fd12:3456::/48", true},
		{"64:ff9b::a01:203", false, "10.0.0.0/8", false}, // 10.1.2.3 by NAT64,
		{"2002:a01:203::1", false, "10.0.0.0/8", false},  // by 6to4
		{"2001:0:1::1", false, "10.0.0.0/8", false},      // and by Teredo

		{"127.0.0.1", false, "0.0.0.0/0", false},
		{"::ffff:127.0.0.1", false, "0.0.0.0/0", false},
		{"::1", false, "::/0", false},
		{"0.0.0.0", false, "0.0.0.0/0", false},
		{"198.18.0.1", false, "0.0.0.0/0", false}, // the guest's virtual mesh addresses
		{"224.0.0.251", false, "0.0.0.0/0", false},
		{"255.255.255.255", false, "0.0.0.0/0", false},
	} {
		to := netip.MustParseAddr(tt.to)
		if got := mayReach(to, nil, host); got != tt.bare {
			t.Errorf("%s: %v, want %v", to, got, tt.bare)
		}
		if got := mayReach(to, mustParsePrefixes(tt.allowed), host); got != tt.allowing {
			t.Errorf("%s with %s allowed: %v, want %v", to, tt.allowed, got, tt.allowing)
		}
	}
	if mayReach(netip.Addr{}, mustParsePrefixes("0.0.0.0/0"), nil) {
		t.Error("mayReach allowed the zero address")
	}
}

// tenant is a guest of a host at 203.0.113.5/24, in a network namespace with one LAN neighbour.
// Every address echoes.
type tenant struct {
	*Network
	t       *testing.T
	ns, lan *wgtest.Namespace
	stack   *stack.Stack
	log     bytes.Buffer
}

func newTenant(t *testing.T, allowed ...string) *tenant {
	t.Helper()
	x := &tenant{t: t, ns: wgtest.NewNamespace(t, "host")}
	lan := wgtest.NewNamespace(t, "lan")
	wgtest.Link(x.ns, "eth0", "203.0.113.5/24", lan, "eth0", "203.0.113.9/24")
	x.ns.Run("ip", "route", "add", "default", "via", "203.0.113.9")
	// The neighbour also answers for every address beyond the LAN.
	lan.Run("ip", "route", "add", "local", "default", "dev", "lo")
	// An address that belongs to the host only through a route.
	x.ns.Run("ip", "route", "add", "local", "93.184.216.0/24", "dev", "lo")
	listen(t, x.ns)
	listen(t, lan)
	x.lan = lan
	var err error
	if x.Network, err = newNetwork(defaultLimits, Config{Egress: mustParsePrefixes(allowed...), Logger: slog.New(slog.NewTextHandler(&x.log, nil))}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(x.Close)
	x.forward.dial = func(ctx context.Context, network, address string) (c net.Conn, err error) {
		err = x.ns.Do(func() (err error) {
			c, err = (&net.Dialer{}).DialContext(ctx, network, address)
			return err
		})
		return c, err
	}
	x.forward.host = func() (all []netip.Prefix, err error) {
		err = x.ns.Do(func() (err error) {
			all, err = hostNetworks()
			return err
		})
		return all, err
	}
	x.stack = guestOn(t, x.Network)
	return x
}

const echoPort = 3002 // the API's, as it happens

// listen echoes on every address of a namespace, by TCP and UDP.
func listen(t *testing.T, ns *wgtest.Namespace) {
	t.Helper()
	err := ns.Do(func() error {
		l, err := net.Listen("tcp", fmt.Sprintf(":%d", echoPort))
		if err != nil {
			return err
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					_, _ = io.Copy(c, c)
				}()
			}
		}()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// reaches reports whether the guest gets an answer from an address. Blocked addresses fail at once.
func (x *tenant) reaches(address string) bool {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), 20*time.Second)
	defer cancel()
	c, err := dialAsGuest(ctx, x.stack, netip.AddrPortFrom(netip.MustParseAddr(address), echoPort))
	if ctx.Err() != nil {
		x.t.Fatalf("%s: the connection timed out, want it refused or accepted", address)
	}
	if err != nil {
		return false
	}
	defer c.Close()
	if !echoed(c, 20*time.Second) {
		x.t.Fatalf("%s: the connection was accepted but echoed nothing", address)
	}
	return true
}

func (x *tenant) mustNotReach(addresses ...string) {
	x.t.Helper()
	for _, a := range addresses {
		if x.reaches(a) {
			x.t.Errorf("the guest reached the forbidden address %s", a)
		}
	}
	if !x.reaches("8.8.8.8") {
		x.t.Error("the guest cannot reach the internet")
	}
}

// This protects the API, the metrics and everything else that listens on the host.
func TestGuestReachesNoHost(t *testing.T) {
	x := newTenant(t)
	x.mustNotReach("203.0.113.5", "93.184.216.34")
	if !strings.Contains(x.log.String(), "blocked a connection from the guest") {
		t.Errorf("the log does not mention the blocked connection: %q", x.log.String())
	}
}

func TestGuestDoesNotReachItsHostBehindNAT(t *testing.T) {
	x := newTenant(t)
	x.forward.public = func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("198.51.100.7")} }
	x.mustNotReach("198.51.100.7")
}

func TestIPv6HasTheSameRules(t *testing.T) {
	x := newTenant(t, "fd42::1/128")
	answer := []dns.RR{&dns.AAAA{AAAA: net.ParseIP("2001:db8:1::1")}}
	x.mustNotReach("2001:db8:1::1")
	if x.names.isUsable6(t.Context(), answer) {
		t.Error("DNS gives an address to which the host has no route")
	}
	x.ns.Run("sh", "-ec", "ip address add 2001:db8::5/64 dev eth0 nodad; ip route add default via 2001:db8::9")
	x.lan.Run("sh", "-ec", "ip address add 2001:db8::9/64 dev eth0 nodad; ip -6 route add local default dev lo table main")
	for _, to := range []string{"2001:db8:1::1", "fd42::1", "64:ff9b::198.51.100.1"} {
		if !x.reaches(to) {
			t.Errorf("the guest does not reach %s", to)
		}
	}
	if !x.names.isUsable6(t.Context(), answer) {
		t.Error("DNS withholds an address that works")
	}
	x.mustNotReach("2001:db8::5", "2001:db8::9", "fd42::2", "64:ff9b::10.0.0.1", "64:ff9b::203.0.113.5")
}

func TestGuestReachesNoNeighbour(t *testing.T) {
	newTenant(t).mustNotReach("203.0.113.9", "192.168.1.1", "10.0.0.1", "172.16.0.1", "100.64.0.1")
}

func TestGuestReachesNoMetadata(t *testing.T) {
	newTenant(t).mustNotReach("169.254.169.254", "168.63.129.16", "100.100.100.200", "192.0.0.192")
}

func TestGuestReachesNoMesh(t *testing.T) {
	newTenant(t).mustNotReach("10.128.0.53", "10.200.3.4", "198.18.0.1")
}

func TestGuestReachesOnlyAllowedNetworks(t *testing.T) {
	x := newTenant(t, "203.0.113.9/32", "169.254.169.254/32")
	if !x.reaches("203.0.113.9") || !x.reaches("169.254.169.254") {
		t.Error("the guest cannot reach an allowed address")
	}
	x.mustNotReach("203.0.113.5", "192.168.1.1", "169.254.169.253")
}

// synFrame is a handmade SYN from the guest, with QEMU's length prefix.
func synFrame(fromPort uint16, to string) []byte {
	frame := make([]byte, 14+20+20)
	header.Ethernet(frame).Encode(&header.EthernetFields{SrcAddr: tcpip.LinkAddress(guestMAC[:]), DstAddr: gatewayLink, Type: ipv4.ProtocolNumber})
	src, dst := tcpip.AddrFrom4(guestAddress.As4()), tcpip.AddrFrom4(netip.MustParseAddr(to).As4())
	packet := header.IPv4(frame[14:])
	packet.Encode(&header.IPv4Fields{TotalLength: 40, TTL: 64, Protocol: uint8(tcp.ProtocolNumber), SrcAddr: src, DstAddr: dst})
	packet.SetChecksum(^packet.CalculateChecksum())
	segment := header.TCP(frame[34:])
	segment.Encode(&header.TCPFields{SrcPort: fromPort, DstPort: echoPort, DataOffset: 20, Flags: header.TCPFlagSyn, WindowSize: 1000})
	segment.SetChecksum(^segment.CalculateChecksum(header.PseudoHeaderChecksum(tcp.ProtocolNumber, src, dst, 20)))
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)
}

// syn returns the flags that answer a handmade SYN, or 0; a kernel sends none to its own address.
// A second SYN follows it, to the tenant's internet. That one must be accepted, because silence
// proves nothing on a dead network.
func syn(t *testing.T, n *Network, to string) (flags header.TCPFlags) {
	t.Helper()
	const probePort, controlPort = 1, 2
	host, nic := net.Pipe()
	var parts sync.WaitGroup
	defer parts.Wait()
	defer nic.Close()
	parts.Go(func() { _ = n.Serve(context.Background(), host) }) // ends with the NIC
	// The stack may write an answer before it reads the next frame, so another goroutine sends.
	out := make(chan []byte, 100)
	defer close(out)
	parts.Go(func() {
		for frame := range out {
			_, _ = nic.Write(frame) // a lost frame shows as a missing answer
		}
	})
	out <- synFrame(probePort, to)
	out <- synFrame(controlPort, "8.8.8.8")
	accepted := false
	for deadline := time.Now().Add(20 * time.Second); !accepted || flags == 0; {
		answer, err := readFrame(nic, deadline)
		switch {
		case accepted && errors.Is(err, os.ErrDeadlineExceeded):
			return 0
		case err != nil:
			t.Fatalf("waiting for the answers to a SYN to %s and to one to the internet: %v", to, err)
		case len(answer) >= 42 && header.Ethernet(answer).Type() == header.ARPProtocolNumber && header.ARP(answer[14:]).Op() == header.ARPRequest:
			out <- answerARP(answer[14:])
		case len(answer) < 54 || header.Ethernet(answer).Type() != ipv4.ProtocolNumber || answer[23] != uint8(tcp.ProtocolNumber):
		case header.TCP(answer[34:]).DestinationPort() == probePort:
			flags |= header.TCP(answer[34:]).Flags()
		case !accepted:
			if got := header.TCP(answer[34:]).Flags(); got != header.TCPFlagSyn|header.TCPFlagAck {
				t.Fatalf("a SYN to the internet was answered with flags %v, want SYN and ACK", got)
			}
			accepted, deadline = true, time.Now().Add(2*time.Second)
		}
	}
	return flags
}

func readFrame(nic net.Conn, deadline time.Time) ([]byte, error) {
	var size [4]byte
	if err := nic.SetReadDeadline(deadline); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(nic, size[:]); err != nil {
		return nil, err
	}
	frame := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err := io.ReadFull(nic, frame)
	return frame, err
}

// answerARP answers an ARP request as the guest.
func answerARP(question header.ARP) []byte {
	reply := make([]byte, 14+28)
	header.Ethernet(reply).Encode(&header.EthernetFields{SrcAddr: tcpip.LinkAddress(guestMAC[:]), DstAddr: tcpip.LinkAddress(question.HardwareAddressSender()), Type: header.ARPProtocolNumber})
	a := header.ARP(reply[14:])
	a.SetIPv4OverEthernet()
	a.SetOp(header.ARPReply)
	copy(a.HardwareAddressSender(), guestMAC[:])
	copy(a.ProtocolAddressSender(), question.ProtocolAddressTarget())
	copy(a.HardwareAddressTarget(), question.HardwareAddressSender())
	copy(a.ProtocolAddressTarget(), question.ProtocolAddressSender())
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(reply))), reply...)
}

// Every guest has the same address, on its own network.
func TestGuestReachesNoOtherGuest(t *testing.T) {
	t.Parallel()
	x := newTenant(t)
	x.ns.Run("ip", "address", "add", guestwire.Address+"/32", "dev", "lo")
	x.ns.Run("ip", "address", "add", guestwire.Gateway+"/32", "dev", "lo")
	x.mustNotReach(guestwire.Gateway, "192.168.127.3")

	other, err := newNetwork(defaultLimits, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	l, err := gonet.ListenTCP(guestOn(t, other), tcpip.FullAddress{Port: echoPort}, ipv4.ProtocolNumber)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if c, err := other.DialTCP(t.Context(), echoPort); err != nil {
		t.Fatalf("the other guest does not answer its own host: %v", err)
	} else {
		c.Close()
	}
	if _, err := other.DialTCP(t.Context(), echoPort+1); codes.Of(err) != codes.PortClosed {
		t.Errorf("a closed port gives %v, with the code %q", err, codes.Of(err))
	}
	if got := syn(t, x.neighbour(), guestwire.Address); got != header.TCPFlagRst|header.TCPFlagAck {
		t.Errorf("a SYN to the address that all guests share was answered with flags %v, want a refusal", got)
	}
	if got := syn(t, x.neighbour(), "8.8.8.8"); got&header.TCPFlagSyn == 0 {
		t.Errorf("a SYN to the internet was answered with flags %v, want SYN", got)
	}
}

// neighbour returns the network of one more guest on the tenant's host.
func (x *tenant) neighbour(allowed ...string) *Network {
	n, err := newNetwork(defaultLimits, Config{Egress: mustParsePrefixes(allowed...), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		x.t.Fatal(err)
	}
	x.t.Cleanup(n.Close)
	n.forward.dial, n.forward.host = x.forward.dial, x.forward.host
	return n
}

// Neither a handmade packet nor an allowed network reaches it.
func TestGuestReachesNoLoopback(t *testing.T) {
	t.Parallel()
	x := newTenant(t, "0.0.0.0/0")
	if !x.reaches("203.0.113.9") {
		t.Fatal("the guest cannot reach an address although all networks are allowed")
	}
	for _, a := range []string{"127.0.0.1", "127.3.2.1", "0.0.0.0"} {
		if got := syn(t, x.neighbour("0.0.0.0/0"), a); got&header.TCPFlagSyn != 0 {
			t.Errorf("%s answers %v", a, got)
		}
	}
}

func TestEgressRulesApplyToUDP(t *testing.T) {
	t.Parallel()
	n, s := guestStack(t, forwardLimits{tcp: 1, udp: 8, udpIdle: time.Minute}, echoes(t))
	defer n.Close()
	for address, want := range map[string]bool{"8.8.8.8": true, "192.168.1.1": false, "169.254.169.254": false, "198.18.0.1": false} {
		to := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(netip.MustParseAddr(address).As4()), Port: 53}
		c, err := gonet.DialUDP(s, nil, &to, ipv4.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		wait := 10 * time.Second
		if !want {
			wait = 200 * time.Millisecond
		}
		if got := echoed(c, wait); got != want {
			t.Errorf("%s: %v, want %v", address, got, want)
		}
		c.Close()
	}
}
