package p2p

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/libp2p/go-libp2p/core/control"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/host/autorelay"
	basichost "github.com/libp2p/go-libp2p/p2p/host/basic"
	rcmgr "github.com/libp2p/go-libp2p/p2p/host/resource-manager"
	"github.com/libp2p/go-libp2p/p2p/net/connmgr"
	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	circuit "github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/proto"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	"github.com/libp2p/go-libp2p/x/rate"
	ma "github.com/multiformats/go-multiaddr"
)

const userAgent = "formation"

// Above connHigh connections, the connection manager trims idle ones down to connLow. Both are far
// above the address book's wantPeers.
const (
	connLow   = 96
	connHigh  = 160
	connGrace = 30 * time.Second // new connections are not trimmed for this long
)

// Limits for each IPv4 address or IPv6 /56. The library's defaults (8 connections, one new one
// every five seconds) would refuse a handful of nodes or CLI calls behind one router.
const (
	perIPConns = 64
	perIPRate  = 20 // per second
	perIPBurst = 128
)

// newHost creates a libp2p host without listeners.
func (n *Node) newHost(p parsedAddrs) (host.Host, error) {
	cfg := &n.cfg
	key, err := crypto.UnmarshalEd25519PrivateKey(cfg.Key)
	if err != nil {
		return nil, fmt.Errorf("p2p: key: %w", err)
	}
	conns, err := connmgr.NewConnManager(n.tune.connLow, n.tune.connHigh, connmgr.WithGracePeriod(n.tune.connGrace))
	if err != nil {
		return nil, fmt.Errorf("p2p: connection manager: %w", err)
	}
	resources, err := newResources(cfg, n.gate, n.streamRefused, newActivePeers(conns, n.tune.connLow/2))
	if err != nil {
		return nil, err
	}
	n.gater = &connGater{open: n.isOpen, refused: n.penalties.remainingBan, allowed: cfg.allowed, avoid: cfg.Avoid, inner: cfg.Inner}
	parts := &hostParts{
		key:       key,
		resources: resources,
		gater:     n.gater,
		bytes:     n.bytes,
		rank:      n.stalls.rankDials,
		cfg:       cfg,
		reachable: true,
		relayed:   true, // members relay for each other
		observed:  !cfg.Simulated,
		options: basichost.HostOpts{
			ConnManager: conns,
			UserAgent:   userAgent,
			EnablePing:  true,
			AddrsFactory: func(addrs []ma.Multiaddr) []ma.Multiaddr {
				if len(p.announce) > 0 {
					return p.announce
				}
				return cfg.advertised(addrs)
			},
		},
	}
	if !cfg.ClientOnly {
		parts.options.EnableHolePunching = true
		parts.relays = []autorelay.Option{
			autorelay.WithPeerSource(n.relayCandidates), autorelay.WithMinCandidates(1), autorelay.WithNumRelays(2), autorelay.WithBootDelay(10 * time.Second),
		}
		if cfg.Portmap {
			parts.options.NATManager = basichost.NewNATManager
		}
		parts.dialsBack = !cfg.Simulated // needs real sockets
	}
	h, err := parts.assembleHost()
	if err != nil {
		return nil, fmt.Errorf("p2p: start host: %w", err)
	}
	return h, nil
}

// newResources limits the resources that peers can use on this host. It calls refused for a stream that
// exceeds a limit.
func newResources(cfg *Config, g *gate, refused func(peer.ID, error), used *activePeers) (network.ResourceManager, error) {
	scaling := rcmgr.DefaultLimits
	limitServices(&scaling)
	limits := liftProtocolLimits(limitsFor(scaling.AutoScale(), cfg.Network), cfg.Numerous, cfg.Network)
	limiter := rcmgr.NewFixedLimiter(addTunnelLimits(limits, cfg))
	burst := rate.Limit{RPS: perIPRate, Burst: perIPBurst}
	rm, err := rcmgr.NewResourceManager(limiter,
		rcmgr.WithMetricsDisabled(),
		rcmgr.WithLimitPerSubnet(
			[]rcmgr.ConnLimitPerSubnet{{PrefixLength: 32, ConnCount: perIPConns}},
			[]rcmgr.ConnLimitPerSubnet{{PrefixLength: 56, ConnCount: perIPConns}, {PrefixLength: 48, ConnCount: 4 * perIPConns}}),
		rcmgr.WithConnRateLimiters(&rate.Limiter{
			NetworkPrefixLimits: []rate.PrefixLimit{ // no limit for loopback
				{Prefix: netip.MustParsePrefix("127.0.0.0/8")},
				{Prefix: netip.MustParsePrefix("::1/128")},
			},
			SubnetRateLimiter: rate.SubnetLimiter{
				IPv4SubnetLimits: []rate.SubnetLimit{{PrefixLength: 32, Limit: burst}},
				IPv6SubnetLimits: []rate.SubnetLimit{{PrefixLength: 56, Limit: burst}},
				GracePeriod:      time.Minute,
			},
		}),
	)
	if err != nil {
		return nil, fmt.Errorf("p2p: resource manager: %w", err)
	}
	return &gatedResources{ResourceManager: rm, gate: g, refused: refused, hello: helloID(cfg.Network), used: used, uses: cfg.protectsPeer}, nil
}

// relayResources removes the time and byte limit of a circuit, because the library's 128 KiB in two
// minutes cannot carry an SSH session. Reservations, circuits, streams (by the resource manager)
// and each member's traffic (by relayMeter) remain limited.
func relayResources() relay.Resources {
	r := relay.DefaultResources()
	r.Limit = nil
	r.MaxReservations = 64
	r.MaxReservationsPerIP = 16
	r.MaxCircuits = 16
	r.BufferSize = 16 << 10
	return r
}

// relayACL relays between admitted members only.
type relayACL struct {
	gate  *gate
	meter *relayMeter
}

func (a relayACL) AllowReserve(p peer.ID, _ ma.Multiaddr) bool { return a.allowRequester(p) }

func (a relayACL) AllowConnect(src peer.ID, _ ma.Multiaddr, dest peer.ID) bool {
	return a.allowRequester(src) && a.gate.hasAdmitted(dest)
}

// allowRequester counts refused strangers itself. The relay's status code is the same for a member
// that asks for a node that is down.
func (a relayACL) allowRequester(p peer.ID) bool {
	known := a.gate.hasAdmitted(p)
	if !known {
		a.meter.countRefusal("authority")
	}
	return known
}

// rankDials tries TCP first, because its measured bulk rate is about twice that of QUIC. QUIC
// follows soon, for hole punching and for firewalls that pass only UDP. Relays come last.
func rankDials(addrs []ma.Multiaddr) []network.AddrDelay {
	const quicDelay, relayDelay = 250 * time.Millisecond, time.Second
	out := make([]network.AddrDelay, 0, len(addrs))
	direct, hasTCP := false, false
	for _, a := range addrs {
		if !isRelayAddr(a) {
			direct = true
			hasTCP = hasTCP || hasProtocol(a, ma.P_TCP)
		}
	}
	for _, a := range addrs {
		var d time.Duration
		switch {
		case isRelayAddr(a) && direct:
			d = relayDelay
		case hasProtocol(a, ma.P_QUIC_V1) && hasTCP:
			d = quicDelay
		}
		out = append(out, network.AddrDelay{Addr: a, Delay: d})
	}
	return out
}

func hasProtocol(a ma.Multiaddr, code int) bool {
	_, err := a.ValueForProtocol(code)
	return err == nil
}

func isRelayAddr(a ma.Multiaddr) bool { return hasProtocol(a, ma.P_CIRCUIT) }

func isRelayed(c network.Conn) bool { return isRelayAddr(c.RemoteMultiaddr()) }

func isDirectQUIC(c network.Conn) bool {
	return !isRelayed(c) && hasProtocol(c.RemoteMultiaddr(), ma.P_QUIC_V1)
}

func supportsRelay(h host.Host, p peer.ID) bool {
	got, err := h.Peerstore().SupportsProtocols(p, circuit.ProtoIDv2Hop)
	return err == nil && len(got) > 0
}

// connGater blocks connections before and after Run, and those to unwanted peers and addresses.
type connGater struct {
	open    func() bool
	refused func(p peer.ID) time.Duration                      // remaining ban; a banned peer is not dialled
	allowed func(p peer.ID, a ma.Multiaddr, inbound bool) bool // for tests; nil allows all
	avoid   func(p peer.ID) bool                               // optional
	inner   []netip.Prefix                                     // not dialled
}

func (g *connGater) InterceptPeerDial(p peer.ID) bool {
	return g.open() && g.refused(p) == 0 && !g.shouldAvoid(p)
}

func (g *connGater) shouldAvoid(p peer.ID) bool { return g.avoid != nil && g.avoid(p) }

func (g *connGater) InterceptAddrDial(p peer.ID, a ma.Multiaddr) bool {
	return !isInPrefixes(g.inner, a) && (g.allowed == nil || g.allowed(p, a, false))
}

func (g *connGater) InterceptAccept(network.ConnMultiaddrs) bool { return g.open() }

func (g *connGater) InterceptSecured(dir network.Direction, p peer.ID, c network.ConnMultiaddrs) bool {
	return dir == network.DirOutbound || !g.shouldAvoid(p) && (g.allowed == nil || g.allowed(p, c.RemoteMultiaddr(), true))
}

func (g *connGater) InterceptUpgraded(network.Conn) (bool, control.DisconnectReason) { return true, 0 }

// clearDialBackoff resets the library's back-off, which grows to five minutes and would hide a
// healed partition.
func clearDialBackoff(h host.Host, p peer.ID) {
	if s, ok := h.Network().(*swarm.Swarm); ok {
		s.Backoff().Clear(p)
	}
}
