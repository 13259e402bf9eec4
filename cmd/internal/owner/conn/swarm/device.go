package swarm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// protoMesh carries WireGuard datagrams when there is no direct path (docs/reference/wire.md).
const protoMesh = "wg/1"

// maxFailures is the number of consecutive failed requests after which a [Device] reconnects.
const maxFailures = 3

// Device is a [meshagent.Swarm] that connects to the nodes, and reconnects after failures.
type Device struct {
	owner stmt.Key
	dial  func(context.Context) (*Conn, error)

	dialMu   sync.Mutex // held while dialling
	mu       sync.Mutex
	conn     *Conn // nil: not connected
	failures int   // consecutive failed requests
}

// NewDevice returns a Device that connects by calling dial.
func NewDevice(owner stmt.Key, dial func(context.Context) (*Conn, error)) *Device {
	return &Device{owner: owner, dial: dial}
}

// Close closes the current connection.
func (d *Device) Close() error {
	d.mu.Lock()
	c := d.conn
	d.conn, d.failures = nil, 0
	d.mu.Unlock()
	if c == nil {
		return nil
	}
	return c.Close()
}

func (d *Device) currentConn() *Conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.conn
}

func (d *Device) ensureConn(ctx context.Context) (*Conn, error) {
	d.dialMu.Lock()
	defer d.dialMu.Unlock()
	if c := d.currentConn(); c != nil {
		return c, nil
	}
	c, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conn = c
	return c, nil
}

// recordResult counts failed requests, and closes the connection after maxFailures.
func (d *Device) recordResult(c *Conn, err error) error {
	d.mu.Lock()
	if d.failures++; err == nil || d.conn != c {
		d.failures = 0
	}
	over := d.failures >= maxFailures
	d.mu.Unlock()
	if over {
		err = errors.Join(err, d.Close())
	}
	return err
}

// FetchReport implements [meshagent.Swarm].
func (d *Device) FetchReport(ctx context.Context) (meshagent.NodeReport, error) {
	c, err := d.ensureConn(ctx)
	if err != nil {
		return meshagent.NodeReport{}, err
	}
	t, err := FetchReport(ctx, c.API(), d.owner)
	return t, d.recordResult(c, err)
}

// FetchReport fetches a node's report about an owner's mesh.
func FetchReport(ctx context.Context, node *api.Client, owner stmt.Key) (t meshagent.NodeReport, err error) {
	self, err := node.Node(ctx)
	if err != nil {
		return t, err
	}
	t.Name, t.Root = self.Network.Name, self.Network.Root
	t.Statements, err = node.MeshStatements(ctx, owner)
	return t, err
}

// OpenStream implements [meshagent.Swarm].
func (d *Device) OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error) {
	node, err := stmt.KeyOfPeerID(string(host))
	if err != nil {
		return nil, err
	}
	c, err := d.ensureConn(ctx)
	if err != nil {
		return nil, err
	}
	p, err := c.connectNode(ctx, node)
	if err != nil {
		return nil, err
	}
	s, err := c.node.Open(ctx, p, protoMesh)
	if err != nil {
		c.forgetAddrs(node)
		return nil, fmt.Errorf("open a stream of the mesh to node %s: %w", node, err)
	}
	return s, nil
}

// ConnectedAddrs implements [meshagent.Swarm].
func (d *Device) ConnectedAddrs(host peer.ID) []netip.AddrPort {
	n := d.currentNode()
	if n == nil {
		return nil
	}
	for _, p := range n.PeerInfo() {
		if p.ID == host {
			return UDPAddrs(p.Addrs)
		}
	}
	return nil
}

// Witnesses implements [meshagent.Swarm].
func (d *Device) Witnesses() []peer.ID {
	if n := d.currentNode(); n != nil {
		return n.Outside()
	}
	return nil
}

// currentNode returns the libp2p node of the current connection, or nil.
func (d *Device) currentNode() *p2p.Node {
	c := d.currentConn()
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.node
}

// UDPAddrs returns the UDP addresses of the direct QUIC multiaddrs in addrs, in order.
func UDPAddrs(addrs []string) []netip.AddrPort {
	var out []netip.AddrPort
	for _, text := range addrs {
		a, err := ma.NewMultiaddr(text)
		if err != nil || len(a) < 3 || a[0].Code() != ma.P_IP4 && a[0].Code() != ma.P_IP6 || a[1].Code() != ma.P_UDP || a[2].Code() != ma.P_QUIC_V1 ||
			slices.ContainsFunc(a, func(c ma.Component) bool { return c.Code() == ma.P_CIRCUIT }) {
			continue
		}
		if at, err := netip.ParseAddrPort(net.JoinHostPort(a[0].Value(), a[1].Value())); err == nil {
			out = append(out, at)
		}
	}
	return out
}
