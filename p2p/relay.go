package p2p

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/host/eventbus"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/internal/wakeup"
)

// maxCircuitAddrs is how many connected members a dial tries as relays, besides direct addresses.
const maxCircuitAddrs = 3

// findTimeout limits the address lookup for a peer that may also be reachable through a relay.
const findTimeout = 3 * time.Second

// startRelay starts relaying between members at once. The library's own service waits until peers
// have dialled back, which takes minutes and never happens in a small network.
func (n *Node) startRelay() (err error) {
	n.relayed = newRelayMeter(n.tune.relayEach, n.tune.relayAll, time.Now)
	metered := &meteredHost{Host: n.inner, ctx: n.ctx, meter: n.relayed}
	if n.relay, err = relay.New(metered, relay.WithResources(relayResources()),
		relay.WithACL(relayACL{n.gate, n.relayed}), relay.WithMetricsTracer(n.relayed)); err != nil {
		return fmt.Errorf("p2p: start relay: %w", err)
	}
	return nil
}

// watchNAT makes the node reserve relay slots as soon as it seems to be behind a NAT: it has no
// public address, but has reached a member at one. It does not wait for proof, because reservations
// are cheap and a node behind a NAT is unreachable without one.
func (n *Node) watchNAT(ctx context.Context) error {
	bus := n.inner.EventBus()
	sub, err := bus.Subscribe([]any{new(event.EvtPeerIdentificationCompleted), new(event.EvtPeerProtocolsUpdated)})
	if err != nil {
		return err
	}
	defer sub.Close() // fails only if the bus is already closed
	tell, err := bus.Emitter(new(event.EvtLocalReachabilityChanged), eventbus.Stateful)
	if err != nil {
		return err
	}
	defer tell.Close()
	for wakeup.WaitEither(ctx, sub.Out(), n.joined) {
		if n.seemsBehindNAT() {
			return tell.Emit(event.EvtLocalReachabilityChanged{Reachability: network.ReachabilityPrivate})
		}
	}
	return nil
}

func (n *Node) seemsBehindNAT() bool {
	if len(n.cfg.Announce) > 0 {
		return false
	}
	bound, err := n.inner.Network().InterfaceListenAddresses()
	if err != nil || slices.ContainsFunc(bound, manet.IsPublicAddr) {
		return false
	}
	return slices.ContainsFunc(n.gate.admittedPeers(), func(a admittedPeer) bool {
		return !a.client && supportsRelay(n.inner, a.id) && slices.ContainsFunc(a.conns, func(c network.Conn) bool {
			return c.Stat().Direction == network.DirOutbound && !isRelayed(c) && manet.IsPublicAddr(c.RemoteMultiaddr())
		})
	})
}

// Outside returns the admitted nodes that this node has dialled directly, those with public
// addresses first. They see a node behind a NAT from the outside, and can relay to it.
func (n *Node) Outside() []peer.ID {
	var far, near []peer.ID
	for _, a := range n.gate.admittedPeers() {
		i := slices.IndexFunc(a.conns, func(c network.Conn) bool {
			return c.Stat().Direction == network.DirOutbound && !isRelayed(c)
		})
		switch {
		case i < 0 || a.client:
		case manet.IsPublicAddr(a.conns[i].RemoteMultiaddr()):
			far = append(far, a.id)
		default:
			near = append(near, a.id)
		}
	}
	return append(far, near...)
}

// relayCandidates returns the peers of Outside that offer relaying.
func (n *Node) relayCandidates(ctx context.Context, want int) <-chan peer.AddrInfo {
	out := make(chan peer.AddrInfo, max(want, 0))
	defer close(out)
	for _, p := range n.Outside() {
		if len(out) == cap(out) {
			break
		}
		if supportsRelay(n.inner, p) {
			out <- n.inner.Peerstore().PeerInfo(p)
		}
	}
	return out
}

// circuitAddrs returns relay addresses for a peer through directly connected members.
func circuitAddrs(h host.Host, g *gate, to peer.ID) []ma.Multiaddr {
	var out []ma.Multiaddr
	for _, a := range g.admittedPeers() {
		if len(out) == maxCircuitAddrs {
			break
		}
		direct := slices.ContainsFunc(a.conns, func(c network.Conn) bool { return !isRelayed(c) })
		if a.client || a.id == to || !direct || !supportsRelay(h, a.id) {
			continue
		}
		circuit, err := ma.NewMultiaddr("/p2p/" + a.id.String() + "/p2p-circuit")
		if err == nil {
			out = append(out, circuit)
		}
	}
	return out
}

// hasTransport reports whether a starts with a network address, rather than with a relay's peer ID.
func hasTransport(a ma.Multiaddr) bool { return len(a) > 0 && a[0].Protocol().Code != ma.P_P2P }
