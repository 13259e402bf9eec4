package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/internal/protocol/api"
	meshview "github.com/formthefog/formation/internal/protocol/mesh"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/p2p/fair"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
	"github.com/formthefog/formation/wg/keyfile"
)

// protoMesh carries WireGuard datagrams between hosts that have no direct path, and helps them to
// find one (docs/reference/wire.md).
const protoMesh = "wg/1"

// Limits on concurrent protoMesh streams. A peer needs one, but the next may start before it ends.
const (
	maxMeshStreamsPerPeer = 3
	maxMeshStreams        = 1024
)

var errTooManyMeshStreams = errors.New("too many mesh streams")

// mesh is this node's part of the mesh: its key, its UDP port, and the carrier that exchanges
// datagrams with other hosts.
type mesh struct {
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
	device           wg.Key               // public key of host, or zero
	hosts            map[string][]peer.ID // the hosts that "guests" and "device" talk to
	sawFirstView     bool
	interfaceRemoved bool
	address4         netip.Addr      // claimed by the node
	peers            []meshview.Peer // of host
	overlaps         []netip.Prefix  // mesh prefixes that the host routes elsewhere
	linkErr          error
}

// openCarrier creates the carrier. The socket must be open.
func (d *formd) openCarrier() (err error) {
	m := d.mesh
	m.streamSlots, m.hosts, m.log = fair.New(maxMeshStreams, maxMeshStreamsPerPeer), map[string][]peer.ID{}, d.log.With("part", "mesh")
	m.carrier, err = carrier.New(carrier.Config{
		Self: peer.ID(d.id.nodeKey().PeerID()), Socket: m.socket, Streams: meshStreams{d.node}, Now: boottime.Now, Log: m.log,
		Inner: m.addressPrefixes(), Witnesses: d.node.Outside,
		Addresses: func() []netip.AddrPort { return udpAddrs(d.node.Addrs()) },
		Seen:      func(host peer.ID) []netip.AddrPort { return remoteUDPAddrs(d.node.PeerInfo(), host) },
	})
	return err
}

// setGuests replaces the guests behind the port, by name, and the hosts that they talk to.
func (m *mesh) setGuests(stations map[string]carrier.Station, hosts []peer.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stations, m.hosts["guests"] = stations, hosts
	m.updateCarrier()
}

// setDevice sets the public key of the node's own device, or zero, and the hosts that it talks to.
func (m *mesh) setDevice(public wg.Key, hosts []peer.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.device, m.hosts["device"] = public, hosts
	m.updateCarrier()
}

// updateCarrier requires m.mu.
func (m *mesh) updateCarrier() {
	var all []peer.ID
	for _, ids := range m.hosts {
		all = append(all, ids...)
	}
	m.carrier.SetHosts(all)
	device, stations := m.device, m.stations
	if m.host != nil && m.host.deliver != nil && device != (wg.Key{}) {
		stations = make(map[string]carrier.Station, len(m.stations)+1)
		maps.Copy(stations, m.stations)
		stations[kernelStation] = carrier.Station{Public: device, Deliver: m.host.deliver}
		device = wg.Key{}
	}
	m.carrier.SetStations(device, stations)
}

// streamHandler serves protoMesh to the peers for which mayStay returns true.
func (m *mesh) streamHandler(mayStay func(peer.ID) bool, refused func(from peer.ID, reason string, err error)) func(context.Context, peer.ID, net.Conn) {
	return func(_ context.Context, from peer.ID, c net.Conn) {
		defer c.Close()
		if !mayStay(from) {
			return // its connection is about to be dropped
		}
		slot := m.streamSlots.Acquire(from, func() { c.Close() })
		if slot == nil {
			refused(from, refusedRate, errTooManyMeshStreams)
			return
		}
		defer m.streamSlots.Release(slot)
		m.carrier.Accept(from, c)
	}
}

// meshStreams opens protoMesh streams.
type meshStreams struct{ node *p2p.Node }

func (s meshStreams) OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error) {
	return s.node.OpenWithoutUDP(ctx, host, protoMesh)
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
