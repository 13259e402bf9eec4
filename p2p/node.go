package p2p

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	dht "github.com/libp2p/go-libp2p-kad-dht"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/metrics"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/p2p/discovery/mdns"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/relay"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/p2p/exchange"
)

// Node is one member's endpoint in the network. Its methods are safe for concurrent use.
type Node struct {
	cfg    Config
	tune   tuning
	log    *slog.Logger
	ctx    context.Context // cancelled when Run ends
	cancel context.CancelFunc
	state  atomic.Int32 // idle, open, closed
	ready  chan struct{}
	tasks  taskGroup

	gate           *gate
	gater          *connGater
	penalties      *penalties
	rtts           *rttTable
	pacers         pacers
	stalls         stalledAddrs
	streamsRefused atomic.Uint64
	refusals       lastFailures[*RefusedError] // of this node, by its peers
	loggedMu       sync.Mutex
	loggedAt       map[peer.ID]time.Time // when each peer was last logged; protected by loggedMu
	inner          host.Host             // without admission; only for libp2p itself and the hello
	host           *admittedHost         // used for everything else
	bytes          *metrics.BandwidthCounter
	dht            *dht.IpfsDHT
	gossip         *gossip            // nil on a client
	blocks         *exchange.Exchange // nil without Blocks
	redial         *redialer
	relay          *relay.Relay  // nil on a client
	relayed        *relayMeter   // nil on a client
	joined         chan struct{} // wake-up: a peer was admitted
}

// bucketSize is Kademlia's k: the number of peers that a node knows at each distance, stores a
// record on, and asks at the end of a search.
//
// The library's 20 suits a public network whose nodes leave within an hour. A joining node asks k peers for k
// peers at every distance, so 8 more than halves its traffic. Node records also list what a node stores, so a lost
// provider record costs only a search. k is not part of the protocol.
const bucketSize = 8

const (
	stateIdle = iota
	stateOpen
	stateClosed
)

// PeerInfo describes one admitted, connected peer.
type PeerInfo struct {
	ID        peer.ID
	Addrs     []string      // remote multiaddrs of its live connections
	Latency   time.Duration // smoothed round trip; 0 if not known
	Direct    bool          // at least one connection that is not relayed
	Transport string        // "tcp", "quic-v1" or "relay", of the preferred connection
	Inbound   bool          // the preferred connection was dialled by the peer, or added beside QUIC
	Client    bool          // a ClientOnly node
	Since     time.Time     // when it was admitted
}

// New validates the configuration and binds the listeners, so Addrs is valid as soon as New
// returns. A port that is in use causes a *ListenError. The node neither dials nor accepts before
// Run. To release an unused Node, call Run with a cancelled context.
func New(cfg Config) (*Node, error) {
	parsed, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	n := &Node{
		cfg: cfg, tune: cfg.tune.withDefaults(), log: cfg.Logger,
		ready: make(chan struct{}), joined: make(chan struct{}, 1), gate: newGate(), penalties: newPenalties(time.Now),
		rtts: newRTTTable(), loggedAt: make(map[peer.ID]time.Time), bytes: metrics.NewBandwidthCounter(),
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	if n.inner, err = n.newHost(parsed); err != nil {
		n.cancel()
		return nil, err
	}
	if err := n.startServices(parsed); err != nil {
		return nil, errors.Join(err, n.shutDown())
	}
	return n, nil
}

// startServices adds the services to the host, and binds the listeners last.
func (n *Node) startServices(p parsedAddrs) (err error) {
	n.host = &admittedHost{Host: n.inner, gate: n.gate, find: n.findPeer}
	n.inner.SetStreamHandler(helloID(n.cfg.Network), func(s network.Stream) {
		defer panics.Contain(panics.Stream, func(error) { s.Reset() })
		if !n.tasks.tryAdd() {
			s.Reset()
			return
		}
		defer n.tasks.done()
		n.serveHello(s)
	})
	n.inner.Network().Notify(notifiee{n})
	n.pacers.byConn = map[string]*sharedPacer{}
	n.Handle(protoEcho, serveEcho)

	mode := []dht.Option{dht.Mode(dht.ModeServer)}
	if n.cfg.ClientOnly {
		mode = []dht.Option{dht.Mode(dht.ModeClient), dht.DisableAutoRefresh()}
	}
	n.dht, err = dht.New(&admittedHost{Host: n.inner, gate: n.gate, nodesOnly: true}, append(mode,
		dht.ProtocolPrefix(protocol.ID("/formd/"+n.cfg.Network)),
		dht.BootstrapPeers(p.bootstrap...),
		dht.BucketSize(bucketSize),
		dht.DisableValues(), // provider records only
	)...)
	if err != nil {
		return fmt.Errorf("p2p: start DHT: %w", err)
	}
	if !n.cfg.ClientOnly {
		if err := n.startRelay(); err != nil {
			return err
		}
		if n.gossip, err = newGossip(n.ctx, n.newGossipHost(), n.cfg.Network, time.Now, n.rtts, n.cfg.Trace, n.Offence); err != nil {
			return err
		}
	}
	if n.cfg.Blocks != nil {
		n.blocks, err = exchange.New(exchange.Config{
			Host: n.host, Router: n.dht, Network: n.cfg.Network,
			Blocks: n.cfg.Blocks, Source: n.cfg.Source, MayGet: n.cfg.MayGet, MayDescribe: n.cfg.MayDescribe, Logger: n.log,
			Pace:  func(ctx context.Context, s network.Stream) io.Writer { return n.newBulkConn(ctx, s) },
			Broke: func(p peer.ID, err error) { n.Broke(p, Blocks, err) }, Full: n.streamRefused,
		})
		if err != nil {
			return fmt.Errorf("p2p: %w", err)
		}
	}
	rng := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	n.redial = &redialer{n: n, book: newAddressBook(n.ID(), n.tune, rng, p.bootstrap), changed: make(chan struct{}, 1)}
	if n.cfg.Dir != "" && !n.cfg.ClientOnly {
		peers, err := loadPeers(n.cfg.Dir, n.cfg.Network)
		if err == nil {
			err = n.redial.book.importPeers(peers)
		}
		if err != nil { // the node works without them
			n.log.Warn("cannot load the saved peers", "err", err)
		}
	}
	if n.cfg.ClientOnly {
		n.cfg.Dir = ""
	}
	return listenOnAll(n.inner, p.listen)
}

// Run runs the node until ctx ends, then closes it, waits for its handlers and returns nil. It may
// be called only once.
func (n *Node) Run(ctx context.Context) error {
	if !n.state.CompareAndSwap(stateIdle, stateOpen) {
		return errors.New("p2p: Run called twice")
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return n.redial.run(ctx) })
	g.Go(func() error { return n.watchIdentify(ctx) })
	if !n.cfg.ClientOnly {
		g.Go(func() error { return n.watchNAT(ctx) })
		g.Go(func() error { return n.reserveForOtherFamily(ctx) })
		g.Go(func() error { return n.remeasurePeers(ctx) })
	}
	if n.blocks != nil {
		g.Go(func() error { return n.blocks.Run(ctx) })
	}
	if n.cfg.MDNS && !n.cfg.ClientOnly && ctx.Err() == nil {
		g.Go(func() error { n.runMDNS(ctx); return nil })
	}
	close(n.ready)
	err := g.Wait()
	return errors.Join(err, n.shutDown())
}

// shutDown closes everything, which fails the handlers' streams and cancels their context.
func (n *Node) shutDown() error {
	n.state.Store(stateClosed)
	n.cancel()
	n.tasks.close()
	var errs []error
	if n.dht != nil {
		errs = append(errs, n.dht.Close())
	}
	if n.relay != nil {
		errs = append(errs, n.relay.Close())
	}
	errs = append(errs, n.inner.Close())
	n.tasks.wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("p2p: close: %w", err)
	}
	return nil
}

func (n *Node) isOpen() bool { return n.state.Load() == stateOpen }

// Ready returns a channel that is closed once the node accepts and dials.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// ID returns the node's peer ID.
func (n *Node) ID() peer.ID { return n.inner.ID() }

// Addrs returns up to MaxAddrs known multiaddrs of the node, each ending in /p2p/<ID>. The most
// widely reachable come first, regardless of when they were learnt. The listen addresses are
// available as soon as New returns.
func (n *Node) Addrs() []string {
	addrs := n.inner.Addrs()
	if len(n.cfg.Announce) == 0 {
		bound, err := n.inner.Network().InterfaceListenAddresses()
		if err != nil {
			n.log.Debug("interface addresses", "err", err)
		}
		addrs = append(n.cfg.advertised(bound), addrs...)
	}
	addrs = widestFirst(addrs)
	out := make([]string, len(addrs))
	for i, a := range addrs {
		out[i] = a.String() + "/p2p/" + n.ID().String()
	}
	return out
}

// Connect dials a multiaddr that ends in /p2p/<peer ID>, and waits until both sides have admitted
// each other. A refusal is a *RefusedError.
func (n *Node) Connect(ctx context.Context, addr string) (peer.ID, error) {
	pi, err := peer.AddrInfoFromString(addr)
	if err != nil {
		return "", fmt.Errorf("connect to %q: %w", addr, err)
	}
	if !n.isOpen() {
		return pi.ID, fmt.Errorf("connect to %s: %w", pi.ID, ErrNotRunning)
	}
	clearDialBackoff(n.inner, pi.ID)
	if err := n.host.Connect(ctx, *pi); err != nil {
		return pi.ID, fmt.Errorf("connect to %s: %w", pi.ID, err)
	}
	return pi.ID, nil
}

// Drop closes all connections to a peer, for example after its membership was revoked. Admission
// decides whether it may reconnect.
func (n *Node) Drop(p peer.ID, reason string) error {
	n.log.Info("peer dropped", "peer", p, "reason", reason)
	if err := n.inner.Network().ClosePeer(p); err != nil {
		return fmt.Errorf("drop %s: %w", p, err)
	}
	return nil
}

// Peers returns the admitted, connected peers that are not clients, sorted.
func (n *Node) Peers() []peer.ID {
	var out []peer.ID
	for _, a := range n.gate.admittedPeers() {
		if !a.client {
			out = append(out, a.id)
		}
	}
	slices.Sort(out)
	return out
}

// PeerInfo returns all admitted, connected peers, sorted by ID.
func (n *Node) PeerInfo() []PeerInfo {
	var out []PeerInfo
	for _, a := range n.gate.admittedPeers() {
		info := PeerInfo{
			ID: a.id, Latency: n.inner.Peerstore().LatencyEWMA(a.id), Client: a.client, Since: a.since,
			Transport: a.best.ConnState().Transport, Inbound: a.best.Stat().Direction == network.DirInbound,
		}
		for _, c := range a.conns {
			info.Addrs = append(info.Addrs, c.RemoteMultiaddr().String())
			info.Direct = info.Direct || !isRelayed(c)
		}
		if isRelayed(a.best) {
			info.Transport = "relay"
		}
		slices.Sort(info.Addrs)
		out = append(out, info)
	}
	slices.SortFunc(out, func(a, b PeerInfo) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Publish sends msg, at most MaxGossip bytes, to a topic. It does not resend a message that was
// published in the last two minutes.
func (n *Node) Publish(ctx context.Context, topic string, msg []byte) error {
	if n.gossip == nil {
		return ErrClientOnly
	}
	return n.gossip.publishMessage(ctx, topic, msg)
}

// Subscribe joins a topic and returns. Until ctx ends, it calls validate concurrently for each
// message from another node, at most once in two minutes for the same bytes. validate is how the
// caller receives messages: true forwards the message, and false drops it. It must be quick, and
// must not keep or change msg. A second subscription to the same topic fails with ErrSubscribed.
func (n *Node) Subscribe(ctx context.Context, topic string, validate func(ctx context.Context, from peer.ID, msg []byte) bool) error {
	if n.gossip == nil {
		return ErrClientOnly
	}
	cancel, err := n.gossip.subscribeTopic(topic, validate)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, cancel)
	return nil
}

func (n *Node) findPeer(ctx context.Context, p peer.ID) (peer.AddrInfo, error) {
	return n.dht.FindPeer(ctx, p)
}

// runMDNS announces this node and discovers others of its network on the LAN.
func (n *Node) runMDNS(ctx context.Context) {
	// A DNS label has at most 63 bytes. If two networks share the first 32 characters, the only
	// cost is a refused connection.
	name := n.cfg.Network[:min(len(n.cfg.Network), 32)]
	s := mdns.NewMdnsService(n.inner, "_formd-"+name+"._udp", mdnsNotifee{n})
	if err := s.Start(); err != nil {
		n.log.Debug("no discovery on the LAN", "err", err)
		return
	}
	<-ctx.Done()
	if err := s.Close(); err != nil {
		n.log.Debug("end discovery on the LAN", "err", err)
	}
}

// mdnsNotifee adds peers from the LAN to the address book, as unverified hints.
type mdnsNotifee struct{ n *Node }

func (f mdnsNotifee) HandlePeerFound(pi peer.AddrInfo) {
	pi.Addrs = stableAddrs(pi.Addrs)
	f.n.redial.updateBook(func(b *addressBook, _ time.Time) { b.offerPeer(pi) })
}
