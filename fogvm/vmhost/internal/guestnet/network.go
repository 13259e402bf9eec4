package guestnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
)

// Network is a VM's user-mode network: gateway, DNS and outgoing NAT for the
// one guest on it, and connections from the host into the guest.
type Network struct {
	stack   *stack.Stack
	link    gatewayCard
	wire    *frameWriter
	forward *forwarder
	names   *resolver
	mesh    *Mesh // receives frames for the mesh; may be nil
	sent    frameCounter
	servers sync.WaitGroup
	serving sync.Mutex // held while frames may reach the stack
}

const nicID = 1

// GuestMAC is the same for every guest: each shim's network has exactly one.
const GuestMAC = "5a:94:ef:e4:0c:ee"

const gatewayMAC = guestwire.GatewayMAC

// Config configures a Network. Its JSON form has everything except the functions.
type Config struct {
	// Egress lists the networks that the guest may reach in addition to the public internet.
	Egress []netip.Prefix `json:"egress,omitempty"`
	// HidesLAN makes the names and addresses of the private networks outside Egress unknown to the guest's DNS.
	HidesLAN bool `json:"hides_lan,omitempty"`
	// Public, unless nil, returns the addresses of the host that no interface has.
	Public func() []netip.Addr `json:"-"`
	// Fence, unless nil, narrows what the guest may reach.
	Fence *Fence `json:"-"`
	// Limits apply until Network.SetLimits replaces them.
	Limits Limits `json:"limits,omitzero"`
	// Memory is the guest's, in bytes. Its limit of outgoing connections grows with it.
	Memory uint64 `json:"memory,omitempty"`
	// OnLimit, if not nil, gets a phrase for each connection or flow that is one too many. It must not block.
	OnLimit func(limit string) `json:"-"`
	// OnFlow, if not nil, gets the guest's outgoing flows. It is called concurrently, and the flow waits for it.
	OnFlow func(Flow)   `json:"-"`
	Logger *slog.Logger `json:"-"`
}

// NewNetwork builds a guest's network. None of its addresses leads to the host's loopback.
func NewNetwork(cfg Config) (*Network, error) { return newNetwork(limitsFor(cfg.Memory), cfg) }

func newNetwork(limits forwardLimits, cfg Config) (*Network, error) {
	n, err := assembleNetwork(newForwarder(limits, cfg))
	if err != nil {
		return nil, fmt.Errorf("virtual network: %w", err)
	}
	return n, nil
}

func assembleNetwork(forward *forwarder) (*Network, error) {
	gateway, subnet := gatewayAddress, netip.MustParsePrefix(guestwire.Subnet)
	n := &Network{wire: &frameWriter{}, forward: forward}
	n.link = newGatewayCard(n.wire)
	n.stack = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol, arp.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol, icmp.NewProtocol4},
	})
	if err := n.configureStack(n.link, gateway, subnet); err != nil {
		n.Close()
		return nil, err
	}
	if err := n.startServers(gateway, subnet); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

func (n *Network) configureStack(link stack.LinkEndpoint, gateway netip.Addr, subnet netip.Prefix) error {
	if err := n.stack.CreateNIC(nicID, link); err != nil {
		return errors.New(err.String())
	}
	address := tcpip.ProtocolAddress{Protocol: ipv4.ProtocolNumber, AddressWithPrefix: tcpip.AddrFrom4(gateway.As4()).WithPrefix()}
	if err := n.stack.AddProtocolAddress(nicID, address, stack.AddressProperties{}); err != nil {
		return errors.New(err.String())
	}
	// The stack answers for every address.
	if err := n.stack.SetSpoofing(nicID, true); err != nil {
		return errors.New(err.String())
	}
	if err := n.stack.SetPromiscuousMode(nicID, true); err != nil {
		return errors.New(err.String())
	}
	route, err := tcpip.NewSubnet(tcpip.AddrFrom4(subnet.Masked().Addr().As4()), tcpip.MaskFromBytes(net.CIDRMask(subnet.Bits(), 32)))
	if err != nil {
		return err
	}
	n.stack.SetRouteTable([]tcpip.Route{{Destination: route, NIC: nicID}})
	n.forward.attachToStack(n.stack)
	return n.routeIPv6()
}

// startServers runs DNS and DHCP on the gateway; they end with the stack.
func (n *Network) startServers(gateway netip.Addr, subnet netip.Prefix) error {
	at := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(gateway.As4()), Port: 53}
	datagrams, err := gonet.DialUDP(n.stack, &at, nil, ipv4.ProtocolNumber)
	if err != nil {
		return err
	}
	listener, err := gonet.ListenTCP(n.stack, at, ipv4.ProtocolNumber)
	if err != nil {
		return err
	}
	n.names = newResolver(n.forward.ctx)
	n.names.admit, n.names.reaches6, n.names.fence = n.forward.admit, n.forward.reachesIPv6, n.forward.fence
	n.names.hides = n.forward.hidesAddress
	names := []*dns.Server{
		{PacketConn: throttledPacketConn{datagrams, n.names}, Handler: dns.HandlerFunc(n.names.serveUDP)},
		{Listener: netutil.LimitListener(listener, maxQueries), Handler: dns.HandlerFunc(n.names.serveTCP)},
	}
	for _, server := range names {
		n.servers.Go(func() { _ = server.ActivateAndServe() }) // it fails only when the stack is closed
	}
	return n.startDHCP(subnet)
}

// JoinMesh passes the guest's mesh datagrams to m, until leave is called. Call it before Serve. zone
// is the DNS zone that the guest answers itself, or "".
func (n *Network) JoinMesh(m *Mesh, zone string) (leave func()) {
	if zone != "" {
		n.names.meshZone.Store(&zone)
	}
	n.mesh = m
	m.setWriter(n.wire)
	m.shaper.Store(&n.forward.shaper)
	return func() { m.setWriter(nil) }
}

// Close ends the network, its NIC and every connection through it.
func (n *Network) Close() {
	n.forward.end()
	n.serving.Lock()
	defer n.serving.Unlock()
	n.stack.Destroy()
	n.forward.close()
	n.servers.Wait()
}

// Serve moves the guest's frames until the NIC's socket or the network ends.
func (n *Network) Serve(ctx context.Context, nic net.Conn) error {
	n.serving.Lock()
	defer n.serving.Unlock()
	if err := n.forward.ctx.Err(); err != nil {
		return err
	}
	for _, until := range []context.Context{ctx, n.forward.ctx} {
		stop := context.AfterFunc(until, func() { nic.Close() })
		defer stop()
	}
	if socket, ok := nic.(*net.UnixConn); ok {
		if err := socket.SetWriteBuffer(nicWriteBuffer); err != nil {
			return err
		}
	}
	n.wire.setNIC(nic)
	defer n.wire.setNIC(nil)
	gateway := n.link.LinkAddress()
	frames := &filteredNIC{Conn: nic, intercept: n.interceptFrame}
	for {
		frame, err := frames.nextFrame()
		if err != nil {
			return err
		}
		n.handleGuestFrame(frame, gateway)
	}
}

func (n *Network) interceptFrame(frame []byte) bool {
	defer panics.Contain(panics.Packet, nil)
	n.sent.add(len(frame), 1)
	return n.mesh != nil && n.mesh.interceptFrame(frame)
}

// handleGuestFrame releases the view.
func (n *Network) handleGuestFrame(view *buffer.View, gateway tcpip.LinkAddress) {
	defer panics.Contain(panics.Packet, nil)
	frame := view.AsSlice()
	to := header.Ethernet(frame)
	if a := to.DestinationAddress(); a != gateway && a != header.EthernetBroadcastAddress {
		view.Release()
		return // the network has no other hosts
	}
	n.forward.buffers.count(len(frame))
	protocol := to.Type()
	view.TrimFront(header.EthernetMinimumSize)
	pkt := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: splitHeaders(view)})
	defer pkt.DecRef()
	n.link.InjectInbound(protocol, pkt)
}

// DialTCP connects to a port of the guest.
func (n *Network) DialTCP(ctx context.Context, port int) (net.Conn, error) {
	if port < 1 || port > 65535 {
		return nil, fmt.Errorf("port %d: want 1 to 65535", port)
	}
	to := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(guestAddress.As4()), Port: uint16(port)}
	c, err := gonet.DialContextTCP(ctx, n.stack, to, ipv4.ProtocolNumber)
	// gonet keeps only the text of the stack's error.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Err.Error() == (&tcpip.ErrConnectionRefused{}).String() {
		err = codes.PortClosed.Wrap(err)
	}
	if err != nil {
		return nil, fmt.Errorf("guest port %d: %w", port, err)
	}
	if from, ok := c.LocalAddr().(*net.TCPAddr); ok {
		id := stack.TransportEndpointID{LocalAddress: tcpip.AddrFromSlice(from.IP), LocalPort: uint16(from.Port), RemoteAddress: to.Addr, RemotePort: to.Port}
		if ep, ok := n.stack.FindTransportEndpoint(ipv4.ProtocolNumber, tcp.ProtocolNumber, id, nicID).(tcpip.Endpoint); ok { // gonet hides it
			n.forward.buffers.fit(ep)
		}
	}
	return n.forward.shapeStream(c), nil
}

// DialUDP opens a flow to a port of the guest.
func (n *Network) DialUDP(port int) (net.Conn, error) {
	if port < 1 || port > 65535 {
		return nil, fmt.Errorf("port %d: want 1 to 65535", port)
	}
	to := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(guestAddress.As4()), Port: uint16(port)}
	c, err := gonet.DialUDP(n.stack, nil, &to, ipv4.ProtocolNumber)
	if err != nil {
		return nil, fmt.Errorf("guest port %d/udp: %w", port, err)
	}
	return n.forward.shapeDatagrams(c), nil
}

// Counters count the Ethernet frames on the guest's NIC since NewNetwork, with their headers. They
// include the mesh, DNS and connections into the guest, and not the card on a bridge.
type Counters struct {
	SentBytes       uint64 `json:"sent_bytes"` // by the guest
	SentPackets     uint64 `json:"sent_packets"`
	ReceivedBytes   uint64 `json:"received_bytes"`
	ReceivedPackets uint64 `json:"received_packets"`
}

// Counters is cheap, and also works after Close.
func (n *Network) Counters() Counters {
	return Counters{
		SentBytes: n.sent.bytes.Load(), SentPackets: n.sent.packets.Load(),
		ReceivedBytes: n.wire.received.bytes.Load(), ReceivedPackets: n.wire.received.packets.Load(),
	}
}

type frameCounter struct{ bytes, packets atomic.Uint64 }

func (c *frameCounter) add(size, frames int) {
	c.bytes.Add(uint64(size))
	c.packets.Add(uint64(frames))
}
