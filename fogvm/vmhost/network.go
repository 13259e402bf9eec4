package vmhost

import (
	"context"
	"net"
	"net/netip"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
)

type (
	// Bridge is a network bridge of the operator. It gives guests a second NIC.
	Bridge = guestnet.Bridge
	// BridgeError explains why guests cannot use a bridge, and what to do about it.
	BridgeError = guestnet.BridgeError
	// MeshPort carries the datagrams of a guest's WireGuard.
	MeshPort = guestnet.MeshPort
	// MeshQueue collects datagrams for a MeshPort.
	MeshQueue = guestnet.MeshQueue
	// MeshLocation is the real address of one of the guest's peers, identified by its WireGuard key.
	MeshLocation = guestnet.MeshLocation
)

// GuestsMayReach reports whether guests with this Config.Egress may connect to an address.
func GuestsMayReach(to netip.Addr, egress []netip.Prefix) (bool, error) {
	return Config{Egress: egress}.GuestsMayReach(to)
}

// GuestsMayReach reports whether guests may connect to an address. It reads only Egress and PublicAddresses.
func (c Config) GuestsMayReach(to netip.Addr) (bool, error) {
	return guestnet.MayReach(to, c.Egress, c.PublicAddresses)
}

// NewMeshQueue returns an empty queue.
func NewMeshQueue() *MeshQueue { return guestnet.NewMeshQueue() }

// NewMeshPort wraps either end of the connection. Fake VMs use it for the guest's end.
func NewMeshPort(c net.Conn) *MeshPort { return guestnet.NewMeshPort(c) }

// DialUDP opens a UDP flow to a port of the guest. On the returned stream each datagram has a
// two-byte big-endian length prefix. DialUDP cannot tell whether anything listens on the port. The
// flow ends after five minutes without a datagram to the guest.
func (m *Manager) DialUDP(ctx context.Context, id string, port int) (net.Conn, error) {
	return m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpDialUDP, Port: port})
}

// Mesh opens the port of a guest's WireGuard, and closes the previous one.
func (m *Manager) Mesh(ctx context.Context, id string) (*MeshPort, error) {
	c, err := m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpMesh})
	if err != nil {
		return nil, err
	}
	return NewMeshPort(c), nil
}

// MeshNews opens the stream that sends statements to a guest. It ends when the guest reboots.
func (m *Manager) MeshNews(ctx context.Context, id string) (net.Conn, error) {
	return m.openStream(ctx, id, shimwire.Request{Op: shimwire.OpMeshNews})
}
