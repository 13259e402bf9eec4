package meshagent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.zx2c4.com/wireguard/tun"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/formthefog/formation/internal/wakeup"
)

// userStack is a TCP/IP stack in this process, and the tun.Device that connects it to WireGuard.
// The stack in wireguard-go does not expose socket options, and without TCP keepalives a connection
// to a vanished guest never ends.
type userStack struct {
	stack     *stack.Stack
	link      *channel.Endpoint
	events    chan tun.Event
	keepAlive keepAlive
	ctx       context.Context // cancelled by Close
	cancel    context.CancelFunc
	closeOnce sync.Once
}

// keepAlive configures TCP keepalives: after idle without data, up to count probes, interval apart.
type keepAlive struct {
	idle, interval time.Duration
	count          int
}

// defaultKeepAlive waits five minutes in total, so that a laptop can change networks.
var defaultKeepAlive = keepAlive{idle: time.Minute, interval: 30 * time.Second, count: 8}

const (
	stackNIC   = 1
	stackQueue = 1024 // packets that wait for the device
)

func newStack(addresses []netip.Addr) (*userStack, error) {
	s := &userStack{
		stack: stack.New(stack.Options{
			NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
			TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, icmp.NewProtocol6, icmp.NewProtocol4},
			HandleLocal:        true,
		}),
		link: channel.New(stackQueue, MTU, ""), events: make(chan tun.Event, 1), keepAlive: defaultKeepAlive,
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if err := s.configureNIC(addresses); err != nil {
		return nil, errors.Join(fmt.Errorf("network stack: %s", err), s.Close())
	}
	s.events <- tun.EventUp
	return s, nil
}

func (s *userStack) configureNIC(addresses []netip.Addr) tcpip.Error {
	sack := tcpip.TCPSACKEnabled(true)
	if err := s.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &sack); err != nil {
		return err
	}
	if err := s.stack.CreateNIC(stackNIC, s.link); err != nil {
		return err
	}
	for _, a := range addresses {
		at, protocol := fullAddress(netip.AddrPortFrom(a, 0))
		if err := s.stack.AddProtocolAddress(stackNIC,
			tcpip.ProtocolAddress{Protocol: protocol, AddressWithPrefix: at.Addr.WithPrefix()}, stack.AddressProperties{}); err != nil {
			return err
		}
	}
	s.stack.SetRouteTable([]tcpip.Route{{Destination: header.IPv4EmptySubnet, NIC: stackNIC}, {Destination: header.IPv6EmptySubnet, NIC: stackNIC}})
	return nil
}

func fullAddress(a netip.AddrPort) (tcpip.FullAddress, tcpip.NetworkProtocolNumber) {
	protocol := ipv6.ProtocolNumber
	if a.Addr().Is4() {
		protocol = ipv4.ProtocolNumber
	}
	return tcpip.FullAddress{NIC: stackNIC, Addr: tcpip.AddrFromSlice(a.Addr().AsSlice()), Port: a.Port()}, protocol
}

// dial opens a TCP connection with keepalives.
func (s *userStack) dial(ctx context.Context, to netip.AddrPort) (*gonet.TCPConn, error) {
	at, protocol := fullAddress(to)
	queue := new(waiter.Queue)
	ep, failed := s.stack.NewEndpoint(tcp.ProtocolNumber, protocol, queue)
	if failed != nil {
		return nil, dialError(to, failed)
	}
	idle, interval := tcpip.KeepaliveIdleOption(s.keepAlive.idle), tcpip.KeepaliveIntervalOption(s.keepAlive.interval)
	// Unacknowledged data ends the connection after the same time.
	unanswered := tcpip.TCPUserTimeoutOption(s.keepAlive.idle + time.Duration(s.keepAlive.count)*s.keepAlive.interval)
	for _, o := range []tcpip.SettableSocketOption{&idle, &interval, &unanswered} {
		if failed := ep.SetSockOpt(o); failed != nil {
			ep.Close()
			return nil, dialError(to, failed)
		}
	}
	if failed := ep.SetSockOptInt(tcpip.KeepaliveCountOption, s.keepAlive.count); failed != nil {
		ep.Close()
		return nil, dialError(to, failed)
	}
	ep.SocketOptions().SetKeepAlive(true)

	entry, writable := waiter.NewChannelEntry(waiter.WritableEvents)
	queue.EventRegister(&entry)
	defer queue.EventUnregister(&entry)
	failed = ep.Connect(at)
	if _, started := failed.(*tcpip.ErrConnectStarted); started {
		if !wakeup.Wait(ctx, writable) {
			ep.Close()
			return nil, ctx.Err()
		}
		failed = ep.LastError()
	}
	if failed != nil {
		ep.Close()
		return nil, dialError(to, failed)
	}
	return gonet.NewTCPConn(queue, ep), nil
}

func dialError(to netip.AddrPort, err tcpip.Error) error {
	return &net.OpError{Op: "connect", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: errors.New(err.String())}
}

// dialICMP opens a socket for ICMPv6 echoes to one address.
func (s *userStack) dialICMP(from, to netip.Addr) (net.Conn, error) {
	queue := new(waiter.Queue)
	ep, failed := s.stack.NewEndpoint(icmp.ProtocolNumber6, ipv6.ProtocolNumber, queue)
	if failed != nil {
		return nil, fmt.Errorf("ping %s: %s", to, failed)
	}
	own, _ := fullAddress(netip.AddrPortFrom(from, 0))
	other, _ := fullAddress(netip.AddrPortFrom(to, 0))
	if failed = ep.Bind(own); failed == nil {
		failed = ep.Connect(other)
	}
	if failed != nil {
		ep.Close()
		return nil, fmt.Errorf("ping %s: %s", to, failed)
	}
	return gonet.NewUDPConn(queue, ep), nil // UDPConn works for any datagram socket
}

// Read returns the next packet that the stack sends.
func (s *userStack) Read(packets [][]byte, sizes []int, offset int) (int, error) {
	p := s.link.ReadContext(s.ctx)
	if p == nil {
		return 0, os.ErrClosed
	}
	defer p.DecRef()
	view := p.ToView()
	defer view.Release()
	sizes[0] = copy(packets[0][offset:], view.AsSlice())
	return 1, nil
}

// Write passes packets from the WireGuard device to the stack.
func (s *userStack) Write(packets [][]byte, offset int) (int, error) {
	for i, b := range packets {
		b = b[offset:]
		if len(b) == 0 {
			continue
		}
		protocol := header.IPv6ProtocolNumber
		switch header.IPVersion(b) {
		case header.IPv4Version:
			protocol = header.IPv4ProtocolNumber
		case header.IPv6Version:
		default:
			return i, syscall.EAFNOSUPPORT
		}
		p := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(b)})
		s.link.InjectInbound(protocol, p)
		p.DecRef()
	}
	return len(packets), nil
}

// Close closes the stack and all its connections.
func (s *userStack) Close() error {
	s.closeOnce.Do(func() {
		s.cancel()
		s.stack.Destroy()
		s.link.Close()
		close(s.events)
	})
	return nil
}

func (s *userStack) File() *os.File           { return nil }
func (s *userStack) MTU() (int, error)        { return MTU, nil }
func (s *userStack) Name() (string, error)    { return "go", nil }
func (s *userStack) Events() <-chan tun.Event { return s.events }
func (s *userStack) BatchSize() int           { return 1 }

var _ tun.Device = (*userStack)(nil)
