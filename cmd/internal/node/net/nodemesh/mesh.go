// Package nodemesh is a node's part of the mesh: the UDP port that WireGuard shares with QUIC, the host's own interface with
// its DNS names, and the guests behind the port.
//
// Guarantees: guests are on the mesh even if the host may not create an interface. A start removes the interfaces and
// resolver settings that a killed run has left.
package nodemesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/p2p/fair"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
	"github.com/formthefog/formation/wg/keyfile"
)

// Proto carries WireGuard datagrams between hosts that have no direct path, and helps them to
// find one (docs/reference/wire.md).
const Proto = "wg/1"

// Limits on concurrent Proto streams. A peer needs one, but the next may start before it ends.
const (
	maxMeshStreamsPerPeer = 3
	maxMeshStreams        = 1024
)

var errTooManyMeshStreams = errors.New("too many mesh streams")

// Mesh is this node's part of the mesh: its key, its UDP port, and the carrier that exchanges
// datagrams with other hosts.
type Mesh struct {
	cfg            Config
	node           *p2p.Node
	key            wg.Key // private
	socket         *carrier.Socket
	carrier        *carrier.Carrier
	streamSlots    *fair.Semaphore
	log            *slog.Logger
	space          wg.Space
	host           *hostDevice // nil if the host has no mesh interface
	disabledReason string      // why host is nil
	names          *meshNames  // nil without host
	requested      bool        // formd tried to create host

	address6 netip.Addr // of the node
	noIPv6   sync.Once  // warns once that the interface has only IPv4

	mu               sync.Mutex
	stations         map[string]carrier.Station
	device           wg.Key    // public key of host, or zero
	guestHosts       []peer.ID // that the stations talk to
	deviceHosts      []peer.ID // that the device talks to
	sawFirstView     bool
	interfaceRemoved bool
	address4         netip.Addr       // claimed by the node
	peers            []meshpeers.Peer // of host
	overlaps         []netip.Prefix   // mesh prefixes that the host routes elsewhere
	linkErr          error
}

// Config has the dependencies of a Mesh.
type Config struct {
	Settings  config.Config
	Identity  *identity.Identity
	ListenUDP func(port uint16, at netip.Addr) (*carrier.Socket, error)
	Warn      func(text string) // tells the operator about a port that is not used as expected
	Logger    *slog.Logger
}

// New reads or creates the node's mesh key. Then call OpenPort, OpenDevice, Run and Close, in this order.
func New(c Config) (_ *Mesh, err error) {
	m := &Mesh{cfg: c, streamSlots: fair.New(maxMeshStreams, maxMeshStreamsPerPeer), log: c.Logger.With("part", "mesh")}
	if m.key, err = loadMeshKey(filepath.Join(c.Settings.Data, "mesh.key")); err != nil {
		return nil, err
	}
	if m.space, err = wg.NewSpace(c.Identity.Network(), c.Identity.Full().Prefix4); err != nil {
		return nil, err
	}
	m.address6 = m.space.Address6(reach.Party{Node: c.Identity.NodeKey()}.Identity())
	return m, nil
}

// OpenPort opens the UDP port, and a p2p node that shares it. The caller must release that node, also after an error.
func (m *Mesh) OpenPort(c p2p.Config) (*p2p.Node, error) {
	c.Inner = m.addressPrefixes()
	if err := m.choosePort(c); err != nil {
		return nil, err
	}
	return m.node, m.openCarrier()
}

// State is the part of *statesync.Replica that the mesh follows.
type State interface {
	Watch(context.Context) <-chan *crdt.View
	MeshStatements(owner stmt.Key) [][]byte
}

// Run carries the datagrams of the host and its guests until ctx ends, and then closes the device. It calls changed
// when the node record must be published again.
func (m *Mesh) Run(ctx context.Context, state State, vms VMs, dead func() map[stmt.Key]time.Duration, changed func()) error {
	self := m.cfg.Identity.NodeKey()
	stations := &guestStations{
		self: self, vms: vms, watch: state.Watch, statements: state.MeshStatements, dead: dead, set: m.setGuests, send: m.carrier.SendAll, log: m.log,
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.carrier.Run(ctx) })
	g.Go(func() error { return m.runDevice(ctx, state.Watch(ctx), self, dead, changed) })
	g.Go(func() error { stations.run(ctx); return nil })
	return g.Wait()
}

// CloseDevice removes the interface of a Mesh that never ran.
func (m *Mesh) CloseDevice() {
	if m.host != nil {
		m.host.close()
	}
}

// Close closes the port. The p2p node must have ended.
func (m *Mesh) Close() error {
	if m.socket == nil {
		return nil
	}
	return m.socket.Close()
}

// openCarrier creates the carrier. The socket must be open.
func (m *Mesh) openCarrier() (err error) {
	m.carrier, err = carrier.New(carrier.Config{
		Self: peer.ID(m.cfg.Identity.NodeKey().PeerID()), Socket: m.socket, Streams: meshStreams{m.node}, Now: boottime.Now, Log: m.log,
		Inner: m.addressPrefixes(), Witnesses: m.node.Outside,
		Addresses: func() []netip.AddrPort { return udpAddrs(m.node.Addrs()) },
		Seen:      func(host peer.ID) []netip.AddrPort { return remoteUDPAddrs(m.node.PeerInfo(), host) },
	})
	return err
}

// setGuests replaces the guests behind the port, by name, and the hosts that they talk to.
func (m *Mesh) setGuests(stations map[string]carrier.Station, hosts []peer.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stations, m.guestHosts = stations, hosts
	m.updateCarrier()
}

// setDevice sets the public key of the node's own device, or zero, and the hosts that it talks to.
func (m *Mesh) setDevice(public wg.Key, hosts []peer.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.device, m.deviceHosts = public, hosts
	m.updateCarrier()
}

// updateCarrier requires m.mu.
func (m *Mesh) updateCarrier() {
	m.carrier.SetHosts(slices.Concat(m.guestHosts, m.deviceHosts))
	device, stations := m.device, m.stations
	if m.host != nil && m.host.deliver != nil && device != (wg.Key{}) {
		stations = make(map[string]carrier.Station, len(m.stations)+1)
		maps.Copy(stations, m.stations)
		stations[kernelStation] = carrier.Station{Public: device, Deliver: m.host.deliver}
		device = wg.Key{}
	}
	m.carrier.SetStations(device, stations)
}

// StreamHandler serves Proto to the peers for which mayStay returns true.
func (m *Mesh) StreamHandler(mayStay func(peer.ID) bool, refused func(from peer.ID, reason string, err error)) func(context.Context, peer.ID, net.Conn) {
	return func(_ context.Context, from peer.ID, c net.Conn) {
		defer c.Close()
		if !mayStay(from) {
			return // its connection is about to be dropped
		}
		slot := m.streamSlots.Acquire(from, func() { c.Close() })
		if slot == nil {
			refused(from, serving.RefusedRate, errTooManyMeshStreams)
			return
		}
		defer m.streamSlots.Release(slot)
		m.carrier.Accept(from, c)
	}
}

// meshStreams opens Proto streams.
type meshStreams struct{ node *p2p.Node }

func (s meshStreams) OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error) {
	return s.node.OpenWithoutUDP(ctx, host, Proto)
}

// udpAddrs returns the UDP addresses among multiaddrs, in order.
func udpAddrs(addrs []string) []netip.AddrPort {
	var out []netip.AddrPort
	for _, a := range addrs {
		parts := strings.Split(a, "/") // "", ip4, ADDRESS, udp, PORT, quic-v1, …
		if len(parts) < 6 || parts[3] != "udp" || parts[5] != "quic-v1" || strings.Contains(a, "/p2p-circuit") {
			continue
		}
		if at, err := netip.ParseAddrPort(net.JoinHostPort(parts[2], parts[4])); err == nil {
			out = append(out, at)
		}
	}
	return out
}

// remoteUDPAddrs returns the UDP addresses that a host's connections come from.
func remoteUDPAddrs(peers []p2p.PeerInfo, host peer.ID) []netip.AddrPort {
	for _, p := range peers {
		if p.ID == host {
			return udpAddrs(p.Addrs)
		}
	}
	return nil
}

// loadMeshKey reads this node's private WireGuard key, or creates it.
func loadMeshKey(path string) (wg.Key, error) {
	key, err := keyfile.Load(path)
	switch {
	case errors.Is(err, keyfile.ErrOpen):
		return key, api.Problemf(api.ExitNotAllowed, "mesh key: %v", err).
			WithHint("chmod 600 " + path + "; if somebody may have read the key, delete it, and the next start creates a new one")
	case errors.Is(err, keyfile.ErrNoKey):
		return key, api.Problemf(api.ExitFailed, "mesh key: %v", err).WithHint("delete the file, and the next start creates a new key")
	case err != nil:
		return key, fmt.Errorf("mesh key: %w", err)
	}
	return key, nil
}
