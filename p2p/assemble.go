package p2p

import (
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/metrics"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/libp2p/go-libp2p/p2p/host/autonat"
	"github.com/libp2p/go-libp2p/p2p/host/autorelay"
	basichost "github.com/libp2p/go-libp2p/p2p/host/basic"
	"github.com/libp2p/go-libp2p/p2p/host/eventbus"
	"github.com/libp2p/go-libp2p/p2p/host/observedaddrs"
	"github.com/libp2p/go-libp2p/p2p/host/peerstore/pstoremem"
	"github.com/libp2p/go-libp2p/p2p/muxer/yamux"
	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	"github.com/libp2p/go-libp2p/p2p/net/upgrader"
	circuitclient "github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
	quic "github.com/libp2p/go-libp2p/p2p/transport/quic"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"
)

// hostParts say what a libp2p host is made of. libp2p.New makes such hosts too, and
// brings WebRTC, WebTransport and WebSocket into every program: a hundred packages that
// no node uses, and that everybody who builds Formation would compile.
type hostParts struct {
	key       crypto.PrivKey
	resources network.ResourceManager
	gater     connmgr.ConnectionGater // nil: everybody may connect
	bytes     metrics.Reporter        // nil: nobody counts
	cfg       *Config                 // for QUIC's sockets
	rank      network.DialRanker      // nil: rankDials
	options   basichost.HostOpts

	reachable      bool               // finds out whether others can reach it
	tellsReachable bool               // tells others whether they can be reached
	observed       bool               // learns its addresses from others
	relayed        bool               // dials, and can be dialled, through others
	relays         []autorelay.Option // nil: asks nobody to relay for it
}

// closers end what was started, the last one first.
type closers []func() error

func (c *closers) add(f func() error) { *c = append(*c, f) }

func (c closers) close() error {
	var errs []error
	for _, f := range slices.Backward(c) {
		errs = append(errs, f())
	}
	return errors.Join(errs...)
}

// partedHost is a host that ends its parts.
type partedHost struct {
	host.Host
	parts closers
}

func (h *partedHost) Close() error { return h.parts.close() }

// assemble starts a host that listens on nothing yet.
func (p *hostParts) assemble() (_ host.Host, err error) {
	var parts closers
	defer func() {
		if err != nil {
			err = errors.Join(err, parts.close())
		}
	}()
	bus := eventbus.NewBus()
	rank := p.rank
	if rank == nil {
		rank = rankDials
	}
	network, up, err := p.connect(&parts, p.cfg, p.key, bus, swarm.WithDialRanker(rank))
	if err != nil {
		return nil, err
	}
	p.options.EventBus = bus
	var addrs *observedaddrs.Manager
	if p.observed {
		if addrs, err = observedaddrs.NewManager(bus, network); err != nil {
			return nil, err
		}
		p.options.ObservedAddrsManager = addrs
	}
	h, err := basichost.NewHost(network, &p.options)
	if err != nil {
		return nil, err
	}
	parts.add(h.Close)
	if p.relayed {
		if err := circuitclient.AddTransport(h, up); err != nil {
			return nil, err
		}
	}
	parts.add(network.Close) // before the host's services
	if addrs != nil {
		addrs.Start(network)
		parts.add(addrs.Close)
	}
	if p.relays != nil {
		relays, err := autorelay.NewAutoRelay(h, p.relays...)
		if err != nil {
			return nil, err
		}
		relays.Start()
		parts.add(relays.Close)
	}
	h.Start()
	if p.reachable {
		if err := p.findReachability(&parts, h); err != nil {
			return nil, err
		}
	}
	return &partedHost{h, parts}, nil
}

// connect makes a network of its own key that dials by TCP and QUIC.
func (p *hostParts) connect(parts *closers, cfg *Config, key crypto.PrivKey, bus event.Bus, opts ...swarm.Option) (*swarm.Swarm, transport.Upgrader, error) {
	id, err := peer.IDFromPrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	peers, err := pstoremem.NewPeerstore()
	if err != nil {
		return nil, nil, err
	}
	parts.add(peers.Close)
	if err := errors.Join(peers.AddPrivKey(id, key), peers.AddPubKey(id, key.GetPublic())); err != nil {
		return nil, nil, err
	}
	sockets, err := openQUIC(cfg, key, p.resources)
	if err != nil {
		return nil, nil, fmt.Errorf("QUIC: %w", err)
	}
	parts.add(sockets.Close)
	// Without the detectors of black holes, which refuse all public UDP or IPv6
	// addresses when few dials succeed. The book redials lost peers for ever, so
	// few do, and after an outage the node would not find its peers again.
	out, err := swarm.NewSwarm(id, peers, bus, append(opts,
		swarm.WithUDPBlackHoleSuccessCounter(nil), swarm.WithIPv6BlackHoleSuccessCounter(nil),
		swarm.WithResourceManager(p.resources), swarm.WithConnectionGater(p.gater), swarm.WithMetrics(p.bytes))...)
	if err != nil {
		return nil, nil, err
	}
	parts.add(out.Close)

	muxers := []upgrader.StreamMuxer{{ID: yamux.ID, Muxer: yamux.DefaultTransport}}
	security, err := transportSecurity(key, muxers)
	if err != nil {
		return nil, nil, err
	}
	up, err := upgrader.New(security, muxers, nil, p.resources, p.gater)
	if err != nil {
		return nil, nil, err
	}
	// Without SO_REUSEPORT, so that a port taken by another node is an error.
	byTCP, err := tcp.NewTCPTransport(up, p.resources, nil, tcp.DisableReuseport())
	if err != nil {
		return nil, nil, fmt.Errorf("TCP: %w", err)
	}
	certificate, err := timelessCertificate()
	if err != nil {
		return nil, nil, err
	}
	byQUIC, err := quic.NewTransport(key, sockets, nil, p.gater, p.resources, quic.WithTLSIdentityOption(libp2ptls.WithCertTemplate(certificate)))
	if err != nil {
		return nil, nil, fmt.Errorf("QUIC: %w", err)
	}
	return out, up, errors.Join(out.AddTransport(byTCP), out.AddTransport(byQUIC))
}

// findReachability has peers dial the host's public addresses. In return the host dials
// theirs, with a key and sockets of its own: a connection that is there already would
// prove nothing.
func (p *hostParts) findReachability(parts *closers, h *basichost.BasicHost) error {
	opts := []autonat.Option{autonat.UsingAddresses(func() []ma.Multiaddr {
		return slices.DeleteFunc(slices.Clone(p.options.AddrsFactory(h.AllAddrs())), func(a ma.Multiaddr) bool { return !manet.IsPublicAddr(a) })
	})}
	if p.tellsReachable {
		key, _, err := crypto.GenerateEd25519Key(rand.Reader)
		if err != nil {
			return err
		}
		dialer, _, err := p.connect(parts, &Config{}, key, eventbus.NewBus(), swarm.WithDialRanker(swarm.NoDelayDialRanker))
		if err != nil {
			return err
		}
		opts = append(opts, autonat.EnableService(dialer))
	}
	nat, err := autonat.New(h, opts...)
	if err != nil {
		return err
	}
	h.SetAutoNat(nat)
	return nil
}
