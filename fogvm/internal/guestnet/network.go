package guestnet

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"

	"github.com/containers/gvisor-tap-vsock/pkg/services/dhcp"
	"github.com/containers/gvisor-tap-vsock/pkg/tap"
	"github.com/containers/gvisor-tap-vsock/pkg/types"
	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/p2p/panics"
)

// Network is a VM's user-mode network: gateway, DNS and outgoing NAT for the
// one guest on it, and connections from the host into the guest.
type Network struct {
	stack   *stack.Stack
	link    *tap.LinkEndpoint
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

const gatewayMAC = "5a:94:ef:e4:0c:dd"

// Config configures a Network. Its JSON form has everything except the functions.
type Config struct {
	// Egress lists the networks that the guest may reach in addition to the public internet.
	Egress []netip.Prefix `json:"egress,omitempty"`
	// Limits apply until Network.SetLimits replaces them.
	Limits Limits `json:"limits,omitzero"`
	// OnFlow, if not nil, gets the guest's outgoing flows. It is called concurrently, and the flow waits for it.
	OnFlow func(Flow)   `json:"-"`
	Logger *slog.Logger `json:"-"`
}

// NewNetwork builds a guest's network. Unlike virtualnetwork.New, it can be closed, and has no control
// API, no switch, no addresses that lead to the host's loopback, and no unbounded forwarders.
func NewNetwork(cfg Config) (*Network, error) { return newNetwork(defaultLimits, cfg) }

func newNetwork(limits forwardLimits, cfg Config) (*Network, error) {
	n, err := assembleNetwork(newForwarder(limits, cfg))
	if err != nil {
		return nil, fmt.Errorf("virtual network: %w", err)
	}
	return n, nil
}

func assembleNetwork(forward *forwarder) (*Network, error) {
	cfg := &types.Configuration{MTU: mtu, Subnet: guest.Subnet, GatewayIP: guest.Gateway, Protocol: types.QemuProtocol}
	gateway, subnet := netip.MustParseAddr(guest.Gateway), netip.MustParsePrefix(guest.Subnet)
	link, err := tap.NewLinkEndpoint(false, mtu, gatewayMAC, guest.Gateway, nil)
	if err != nil {
		return nil, err
	}
	n := &Network{link: link, wire: &frameWriter{}, forward: forward}
	link.Connect(n.wire)
	n.stack = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, arp.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol, icmp.NewProtocol4},
	})
	if err := n.configureStack(link, gateway, subnet); err != nil {
		n.Close()
		return nil, err
	}
	if err := n.startServers(cfg, gateway, subnet); err != nil {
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
	return nil
}

// startServers runs DNS and DHCP on the gateway; they end with the stack.
func (n *Network) startServers(cfg *types.Configuration, gateway netip.Addr, subnet netip.Prefix) error {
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
	n.names.admit = n.forward.admit
	names := []*dns.Server{
		{PacketConn: throttledPacketConn{datagrams, n.names}, Handler: dns.HandlerFunc(n.names.serveUDP)},
		{Listener: boundedListener{listener, make(chan struct{}, maxQueries)}, Handler: dns.HandlerFunc(n.names.serveTCP)},
	}
	pool := tap.NewIPPool(&net.IPNet{IP: subnet.Masked().Addr().AsSlice(), Mask: net.CIDRMask(subnet.Bits(), 32)})
	pool.Reserve(gateway.AsSlice(), gatewayMAC)
	pool.Reserve(net.ParseIP(guest.Address), GuestMAC)
	leases, err := dhcp.New(cfg, n.stack, pool)
	if err != nil {
		return err
	}
	for _, serve := range []func() error{names[0].ActivateAndServe, names[1].ActivateAndServe, leases.Serve} {
		// serve fails only when the stack is closed.
		n.servers.Go(func() { _ = serve() })
	}
	return nil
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
	n.wire.setNIC(nic)
	defer n.wire.setNIC(nil)
	gateway := n.link.LinkAddress()
	frames := &filteredNIC{Conn: nic}
	for {
		frame, err := frames.nextFrame()
		if err != nil {
			return err
		}
		n.handleGuestFrame(frame, gateway)
	}
}

func (n *Network) handleGuestFrame(frame []byte, gateway tcpip.LinkAddress) {
	defer panics.Contain(panics.Packet, nil)
	n.sent.add(len(frame))
	if n.mesh != nil && n.mesh.interceptFrame(frame) {
		return
	}
	to := header.Ethernet(frame)
	if a := to.DestinationAddress(); a != gateway && a != header.EthernetBroadcastAddress {
		return // the network has no other hosts
	}
	pkt := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(frame[header.EthernetMinimumSize:])})
	defer pkt.DecRef()
	n.link.DeliverNetworkPacket(to.Type(), pkt)
}

// frameWriter writes the stack's frames to the NIC, with QEMU's length prefix. It drops frames
// while no NIC is attached. It replaces gvisor-tap-vsock's switch, which crashes when a NIC closes
// under load.
type frameWriter struct {
	mu  sync.Mutex
	nic io.Writer
	buf []byte

	received frameCounter // by the guest
}

func (w *frameWriter) setNIC(nic io.Writer) {
	w.mu.Lock()
	w.nic = nic
	w.mu.Unlock()
}

// DeliverNetworkPacket is called by the stack with a whole frame.
func (w *frameWriter) DeliverNetworkPacket(_ tcpip.NetworkProtocolNumber, pkt *stack.PacketBuffer) {
	frame := pkt.ToView()
	defer frame.Release()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.buf = append(binary.BigEndian.AppendUint32(w.buf[:0], uint32(frame.Size())), frame.AsSlice()...)
	w.writeLocked(w.buf)
}

// sendFrame expects a frame that already has its length prefix.
func (w *frameWriter) sendFrame(frame []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeLocked(frame)
}

func (w *frameWriter) writeLocked(frame []byte) {
	if w.nic == nil {
		return
	}
	if _, err := w.nic.Write(frame); err != nil {
		w.nic = nil // the reading side reports the error
		return
	}
	w.received.add(len(frame) - 4)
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
	return n.forward.shapeStream(c), nil
}

const mtu = 1500

// maxNICFrame is more than any frame of a 1500-byte network, offloads included.
const maxNICFrame = 128 << 10

// filteredNIC reads QEMU's frames and drops those that a hostile guest could use against the host:
// malformed frames, and frames to special addresses. The forwarder checks all other destinations.
type filteredNIC struct {
	net.Conn
	r *bufio.Reader
}

// nextFrame returns the next allowed frame. The caller owns it.
func (f *filteredNIC) nextFrame() ([]byte, error) {
	if f.r == nil {
		f.r = bufio.NewReaderSize(f.Conn, 64<<10)
	}
	for {
		var size [4]byte
		if _, err := io.ReadFull(f.r, size[:]); err != nil {
			return nil, err
		}
		n := binary.BigEndian.Uint32(size[:])
		if n > maxNICFrame {
			return nil, fmt.Errorf("NIC frame of %d bytes", n)
		}
		frame := make([]byte, n)
		if _, err := io.ReadFull(f.r, frame); err != nil {
			return nil, err
		}
		if frameAllowed(frame) {
			return frame, nil
		}
	}
}

var guestMAC = [6]byte(mustParseMAC(GuestMAC))

func mustParseMAC(text string) net.HardwareAddr {
	a, err := net.ParseMAC(text)
	if err != nil {
		panic(err)
	}
	return a
}

// frameAllowed checks one Ethernet frame from the guest. It allows only ARP and IPv4, and only the
// guest's own source addresses, because the stack would remember every other address that it sees.
func frameAllowed(frame []byte) bool {
	const ethernet, ipv4Header, arp = 14, 20, 28
	if len(frame) < ethernet || len(frame) > ethernet+mtu || [6]byte(frame[6:12]) != guestMAC {
		return false
	}
	switch binary.BigEndian.Uint16(frame[12:]) {
	case 0x0806:
		return len(frame) >= ethernet+arp
	case 0x0800:
		packet := frame[ethernet:]
		if len(packet) < ipv4Header || packet[0]>>4 != 4 {
			return false
		}
		return sourceAllowed(netip.AddrFrom4([4]byte(packet[12:16]))) && destinationAllowed(netip.AddrFrom4([4]byte(packet[16:20])))
	}
	return false
}

// sourceAllowed accepts the guest's address, and the unspecified address for DHCP.
func sourceAllowed(a netip.Addr) bool { return a == guestAddress || a.IsUnspecified() }

var guestAddress = netip.MustParseAddr(guest.Address)

func destinationAllowed(a netip.Addr) bool {
	return !a.IsLoopback() && a.As4()[0] != 0 &&
		(a.As4()[0] < 224 || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}))
}
