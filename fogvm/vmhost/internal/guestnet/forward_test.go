package guestnet

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/containers/gvisor-tap-vsock/pkg/tap"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/internal/wakeup"
)

// nicWriter is a guest's end of the wire: frames as QEMU sends them.
type nicWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (n *nicWriter) DeliverNetworkPacket(_ tcpip.NetworkProtocolNumber, pkt *stack.PacketBuffer) {
	frame := pkt.ToView().AsSlice()
	n.mu.Lock()
	defer n.mu.Unlock()
	// The test closes the connection when it ends.
	_, _ = n.w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...))
}

// guestStack is a network with a guest on it that has a TCP/IP stack, and whose
// outgoing connections all lead to the loopback addresses given.
func guestStack(t *testing.T, limits forwardLimits, outside map[string]string) (*Network, *stack.Stack) {
	t.Helper()
	n, err := newNetwork(limits, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	n.forward.dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		if outside[network] == "" {
			return nil, fmt.Errorf("no %s outside", network)
		}
		return (&net.Dialer{}).DialContext(ctx, network, outside[network])
	}
	n.forward.host = noHost
	return n, guestOn(t, n)
}

// noHost hides the host's addresses, which could be anything.
func noHost() ([]netip.Prefix, error) { return nil, nil }

// guestOn is the TCP/IP stack of a guest on n.
func guestOn(t *testing.T, n *Network) *stack.Stack {
	t.Helper()
	host, nic := net.Pipe()
	served := make(chan error, 1)
	go func() { served <- n.Serve(context.Background(), host) }()
	return guestAt(t, nic, served)
}

// guestAt is the TCP/IP stack of a guest with the card nic. served tells that its other end has ended.
func guestAt(t *testing.T, nic net.Conn, served <-chan error) *stack.Stack {
	t.Helper()
	s := stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol, arp.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol},
	})
	link, err := tap.NewLinkEndpoint(false, mtu, GuestMAC, guestwire.Address, nil)
	if err != nil {
		t.Fatal(err)
	}
	queue := make(chan []byte, 1000) // a stack must not wait for the other's
	link.Connect(&nicWriter{w: writerFunc(func(p []byte) (int, error) {
		select {
		case queue <- p:
		default:
		}
		return len(p), nil
	})})
	if err := s.CreateNIC(nicID, link); err != nil {
		t.Fatal(err)
	}
	address := tcpip.ProtocolAddress{Protocol: ipv4.ProtocolNumber, AddressWithPrefix: tcpip.AddressWithPrefix{Address: tcpip.AddrFrom4(guestAddress.As4()), PrefixLen: 24}}
	if err := s.AddProtocolAddress(nicID, address, stack.AddressProperties{}); err != nil {
		t.Fatal(err)
	}
	s.SetRouteTable([]tcpip.Route{{Destination: header.IPv4EmptySubnet, NIC: nicID, Gateway: tcpip.AddrFrom4Slice(net.ParseIP(guestwire.Gateway).To4())}})
	gateway6 := tcpip.AddrFromSlice(net.ParseIP(guestwire.Gateway6))
	s.AddRoute(tcpip.Route{Destination: header.IPv6EmptySubnet, NIC: nicID, Gateway: gateway6})
	if err := cmp.Or(s.AddStaticNeighbor(nicID, ipv6.ProtocolNumber, gateway6, gatewayLink),
		s.AddProtocolAddress(nicID, tcpip.ProtocolAddress{Protocol: ipv6.ProtocolNumber, AddressWithPrefix: guestAddress6.WithPrefix()}, stack.AddressProperties{})); err != nil {
		t.Fatal(err)
	}
	over, read := make(chan struct{}), make(chan struct{})
	go func() {
		for {
			select {
			case p := <-queue:
				// The stack keeps running when its connection closes.
				_, _ = nic.Write(p)
			case <-over:
				return
			}
		}
	}()
	go func() {
		defer close(read)
		for {
			var size [4]byte
			if _, err := io.ReadFull(nic, size[:]); err != nil {
				return
			}
			frame := make([]byte, binary.BigEndian.Uint32(size[:]))
			if _, err := io.ReadFull(nic, frame); err != nil {
				return
			}
			kind := header.Ethernet(frame).Type()
			pkt := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(frame[header.EthernetMinimumSize:])})
			link.DeliverNetworkPacket(kind, pkt)
			pkt.DecRef()
		}
	}()
	t.Cleanup(func() {
		nic.Close()
		<-served
		<-read
		s.Destroy()
		close(over)
	})
	return s
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// echoes answers on loopback, by TCP and UDP.
func echoes(t *testing.T) map[string]string {
	t.Helper()
	datagrams, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		datagrams.Close()
		listener.Close()
	})
	go func() {
		buf := make([]byte, 2048)
		for {
			n, from, err := datagrams.ReadFrom(buf)
			if err != nil {
				return
			}
			if _, err := datagrams.WriteTo(buf[:n], from); err != nil {
				return
			}
		}
	}()
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()
	return map[string]string{"udp": datagrams.LocalAddr().String(), "tcp": listener.Addr().String()}
}

// somewhere returns an address in the documentation range, so no packet leaves the host.
func somewhere(port uint16) tcpip.FullAddress {
	return tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4([4]byte{192, 0, 2, 7}), Port: port}
}

func echoed(c net.Conn, wait time.Duration) bool {
	if c.SetDeadline(time.Now().Add(wait)) != nil {
		return false
	}
	if _, err := c.Write([]byte("ping")); err != nil {
		return false
	}
	buf := make([]byte, 4)
	_, err := io.ReadFull(c, buf)
	return err == nil && string(buf) == "ping"
}

// Flows above the limit are dropped until an older flow is idle. Active flows stay.
func TestUDPFlowsAreBounded(t *testing.T) {
	t.Parallel()
	n, s := guestStack(t, forwardLimits{tcp: 1, udp: 3, udpIdle: time.Second}, echoes(t))
	defer n.Close()
	var flows []net.Conn
	for port := range uint16(4) {
		to := somewhere(1000 + port)
		c, err := gonet.DialUDP(s, nil, &to, ipv4.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		flows = append(flows, c)
	}
	for i, c := range flows[:3] {
		if !echoed(c, 5*time.Second) {
			t.Fatalf("flow %d: no answer", i)
		}
	}
	if echoed(flows[3], 100*time.Millisecond) {
		t.Error("a flow above the limit was answered")
	}
	testwait.Until(t, 10*time.Second, "a new flow is accepted", func() bool {
		if !echoed(flows[0], time.Second) {
			t.Fatal("an active flow stopped answering")
		}
		return echoed(flows[3], 100*time.Millisecond)
	})
}

func TestTCPConnectionsAreBounded(t *testing.T) {
	n, s := guestStack(t, forwardLimits{tcp: 2, udp: 1, udpIdle: time.Second}, echoes(t))
	defer n.Close()
	open := func() (net.Conn, error) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		c, err := gonet.DialContextTCP(ctx, s, somewhere(80), ipv4.ProtocolNumber)
		if err != nil {
			return nil, err
		}
		return c, nil
	}
	limits := make(chan string, 1)
	n.forward.onLimit = func(limit string) { wakeup.TryPut(limits, limit) }
	var conns []net.Conn
	for range 2 {
		c, err := open()
		if err != nil {
			t.Fatal(err)
		}
		if !echoed(c, 5*time.Second) {
			t.Fatal("no answer")
		}
		conns = append(conns, c)
	}
	if c, err := open(); err == nil {
		c.Close()
		t.Error("a connection above the limit was accepted")
	} else if got := <-limits; got != "its limit of 2 outgoing connections" {
		t.Errorf("the limit is %q", got)
	}
	if !echoed(conns[1], 5*time.Second) {
		t.Error("an open connection broke after another was refused")
	}
	conns[0].Close()
	testwait.Until(t, 10*time.Second, "a new connection is accepted", func() bool {
		c, err := open()
		if err != nil {
			return false
		}
		defer c.Close()
		return echoed(c, 5*time.Second)
	})
}

func TestAttemptsAtASilentAddressDelayNoOtherConnection(t *testing.T) {
	n, s := guestStack(t, defaultLimits, echoes(t))
	defer n.Close()
	dial, waiting := n.forward.dial, make(chan struct{}, defaultLimits.tcp)
	n.forward.dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if network != "tcp" || netip.MustParseAddrPort(address).Port() == 80 {
			return dial(ctx, network, address)
		}
		waiting <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	var attempts sync.WaitGroup
	defer attempts.Wait()
	defer cancel()
	for i := range 400 {
		attempts.Go(func() {
			if _, err := gonet.DialContextTCP(ctx, s, somewhere(81), ipv4.ProtocolNumber); err == nil {
				t.Error("the silent address answered")
			}
		})
		select {
		case <-waiting:
		case <-ctx.Done():
			t.Fatalf("the host made only %d attempts", i)
		}
	}
	c, err := gonet.DialContextTCP(ctx, s, somewhere(80), ipv4.ProtocolNumber)
	if err != nil || !echoed(c, 5*time.Second) {
		t.Fatalf("no answer from the healthy address: %v", err)
	}
	c.Close()
}

func TestClosingTheNetworkLeavesNothing(t *testing.T) {
	outside := echoes(t)
	before := runtime.NumGoroutine()
	for range 3 {
		t.Run("a run", func(t *testing.T) {
			n, s := guestStack(t, forwardLimits{tcp: 4, udp: 4, udpIdle: time.Hour}, outside)
			to := somewhere(9)
			u, err := gonet.DialUDP(s, nil, &to, ipv4.ProtocolNumber)
			if err != nil {
				t.Fatal(err)
			}
			defer u.Close()
			c, err := gonet.DialContextTCP(t.Context(), s, somewhere(80), ipv4.ProtocolNumber)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if !echoed(u, 5*time.Second) || !echoed(c, 5*time.Second) {
				t.Fatal("no answer")
			}
			closed := make(chan struct{})
			go func() {
				defer close(closed)
				n.Close()
			}()
			select {
			case <-closed:
			case <-time.After(10 * time.Second):
				t.Fatal("close waits")
			}
		})
	}
	testwait.Until(t, 10*time.Second, "no goroutine left", func() bool { return runtime.NumGoroutine() <= before })
}

func TestHalfOpenConnectionDoesNotBlockClose(t *testing.T) {
	n, err := newNetwork(forwardLimits{tcp: 2, udp: 1, udpIdle: time.Hour}, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	outside, before := echoes(t), len(n.stack.RegisteredEndpoints())
	n.forward.dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, outside[network])
	}
	n.forward.host = noHost
	host, nic := net.Pipe()
	served := make(chan error, 1)
	go func() { served <- n.Serve(context.Background(), host) }()
	go func() { _, _ = io.Copy(io.Discard, nic) }()
	frame := make([]byte, 14+20+20)
	gateway, err := net.ParseMAC(gatewayMAC)
	if err != nil {
		t.Fatal(err)
	}
	header.Ethernet(frame).Encode(&header.EthernetFields{SrcAddr: tcpip.LinkAddress(guestMAC[:]), DstAddr: tcpip.LinkAddress(gateway), Type: ipv4.ProtocolNumber})
	packet := header.IPv4(frame[14:])
	packet.Encode(&header.IPv4Fields{TotalLength: 40, TTL: 64, Protocol: uint8(tcp.ProtocolNumber), SrcAddr: tcpip.AddrFrom4(guestAddress.As4()), DstAddr: somewhere(0).Addr})
	packet.SetChecksum(^packet.CalculateChecksum())
	header.TCP(frame[34:]).Encode(&header.TCPFields{SrcPort: 1, DstPort: 80, DataOffset: 20, Flags: header.TCPFlagSyn, WindowSize: 1000})
	if _, err := nic.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, 5*time.Second, "the half-open connection is registered", func() bool { return len(n.stack.RegisteredEndpoints()) > before })
	nic.Close()
	<-served
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		n.Close()
	}()
	select {
	case <-closed:
	case <-time.After(10 * time.Second):
		t.Fatal("close waits")
	}
}

func dialAsGuest(ctx context.Context, guest *stack.Stack, to netip.AddrPort) (net.Conn, error) {
	family := ipv4.ProtocolNumber
	if to.Addr().Is6() {
		family = ipv6.ProtocolNumber
	}
	c, err := gonet.DialContextTCP(ctx, guest, tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFromSlice(to.Addr().AsSlice()), Port: to.Port()}, family)
	if err != nil {
		return nil, err
	}
	return c, nil
}
