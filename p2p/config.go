package p2p

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"time"

	"github.com/ipfs/boxo/blockstore"
	"github.com/ipfs/go-cid"
	pubsub "github.com/libp2p/go-libp2p-pubsub"
	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/p2p/exchange"
)

// Limits on what peers may send, in bytes unless stated otherwise.
const (
	// MaxGossip limits one gossip message.
	MaxGossip = 64 << 10
	// MaxHello limits the credentials that a peer presents for admission.
	MaxHello = 16<<10 + 64
	// MaxReason limits the text of a refusal. Longer text is truncated.
	MaxReason = 256
	// MaxProof limits the proof that accompanies a refusal. A larger proof is omitted.
	MaxProof = 8 << 10
	// MaxAddrs is the most addresses that a node advertises. All addresses of a host with many
	// interfaces would not fit into its node record.
	MaxAddrs = 16
	// HelloTimeout is how long a connection may stay open without admission.
	HelloTimeout = 10 * time.Second
)

// Errors of this package, to be tested with errors.Is.
var (
	// ErrRefused means that one side did not admit the other. The error is a *RefusedError.
	ErrRefused = errors.New("connection refused by membership check")
	// ErrClientOnly means that a ClientOnly node lacks the feature, such as gossip.
	ErrClientOnly = errors.New("not available on a client-only node")
	// ErrNotRunning means that Run has not started yet or has returned.
	ErrNotRunning = errors.New("p2p node is not running")
	// ErrTooLarge means that a message exceeds its limit, such as MaxGossip.
	ErrTooLarge = errors.New("message too large")
	// ErrSubscribed means that the topic already has a subscription.
	ErrSubscribed = errors.New("already subscribed")
	// ErrNoBlocks means that Config.Blocks is nil.
	ErrNoBlocks = errors.New("node has no block exchange")
	// ErrNoNetwork means that the peer is reachable but is not part of a Formation network.
	ErrNoNetwork = errors.New("peer is not part of a Formation network")
)

// RefusedError explains why a connection was not admitted. It matches ErrRefused.
type RefusedError struct {
	Peer   peer.ID
	Reason string
	ByPeer bool       // the peer refused this node, not the reverse
	Code   codes.Code // of Reason, if ByPeer is set; codes.NodeSilent if the peer gave no verdict
}

// ErrorCode returns e.Code, for codes.Of.
func (e *RefusedError) ErrorCode() codes.Code { return e.Code }

func (e *RefusedError) Error() string {
	if e.ByPeer {
		return fmt.Sprintf("peer %s refused us: %s", e.Peer, e.Reason)
	}
	return fmt.Sprintf("refused peer %s: %s", e.Peer, e.Reason)
}

// Is reports whether target is ErrRefused.
func (e *RefusedError) Is(target error) bool { return target == ErrRefused }

// ProvenError is a refusal that the refused peer can verify. If Admission returns one, the node
// sends Proof along with the text of Err.
type ProvenError struct {
	Err   error
	Proof []byte // at most MaxProof
}

func (e *ProvenError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *ProvenError) Unwrap() error { return e.Err }

// ListenError reports the address that could not be bound, and why.
type ListenError struct {
	Addr string
	Err  error
}

func (e *ListenError) Error() string { return fmt.Sprintf("listen on %s: %v", e.Addr, e.Err) }

func (e *ListenError) Unwrap() error { return e.Err }

// Admission decides which peers may join. Its methods are called concurrently, and must not call
// back into the Node.
type Admission interface {
	// Hello returns the bytes to present to a peer, at most MaxHello. A client presents new ones every ten minutes.
	Hello(to peer.ID) ([]byte, error)
	// Admit checks the hello of a peer whose ID is already authenticated. A nil error admits this
	// connection; the text of any other error is sent to the peer. If client is true, the peer is
	// excluded from the DHT, gossip and Peers. Otherwise the peer's own client flag decides.
	Admit(ctx context.Context, from peer.ID, hello []byte) (client bool, err error)
	// Gone is called when the last connection that Admit accepted for p has closed.
	Gone(p peer.ID)
}

// Config configures a Node. Fields that may be zero say so.
type Config struct {
	// Key is the node's identity.
	Key ed25519.PrivateKey
	// Network is the network's name in protocol IDs: 1 to 64 lower-case letters and digits. formd
	// uses the whole network ID in hexadecimal, so that a client can learn it with Discover.
	Network string
	// Listen lists TCP and QUIC (/udp/…/quic-v1) multiaddrs. Port 0 selects a free port, which TCP
	// and QUIC on the same IP share. A ClientOnly node ignores Listen; others need at least one.
	Listen []string
	// Announce replaces the advertised addresses, for a node behind a forwarded port. Optional.
	Announce []string
	// Public lists addresses that lead to this host, although no interface has them, as behind a provider's
	// 1:1 NAT. The node advertises its ports at them too. Optional.
	Public []netip.Addr
	// Inner lists the prefixes of overlay networks that run on top of this one. The node neither
	// advertises nor dials addresses in them. Optional.
	Inner []netip.Prefix
	// Bootstrap lists multiaddrs that end in /p2p/<peer ID>. Optional.
	Bootstrap []string
	// Dir is the folder of peers.json, the remembered peers. If it is empty, nothing is saved.
	Dir string
	// Blocks is served to admitted peers. nil: no block exchange.
	Blocks blockstore.Blockstore
	// Source answers bulk streams. Optional, and without effect if Blocks is nil.
	Source exchange.Source
	// MayGet and MayDescribe are those of exchange.Config. Optional.
	MayGet      func(p peer.ID, block cid.Cid) bool
	MayDescribe func(ctx context.Context, p peer.ID, root cid.Cid) bool
	// MDNS enables discovery on the LAN. Without a usable interface, the node logs that at debug
	// level and continues.
	MDNS bool
	// ListenUDP opens QUIC's sockets, so that the caller can share the port. It may be called
	// several times, with "udp4" or "udp6". Optional.
	ListenUDP func(network string, addr *net.UDPAddr) (net.PacketConn, error)
	// Simulated keeps the node off the host's network, so that it can run in virtual time. All
	// traffic goes through ListenUDP, which is required. Listen must contain only QUIC addresses
	// with an explicit IP and port, and the node has no others. It neither dials peers back to test
	// their reachability nor learns its own addresses from them.
	Simulated bool
	// TCP replaces the host's TCP sockets. A node that knows only TCP addresses can then run in
	// virtual time too. Optional.
	TCP TCP
	// Avoid reports whether to block connections to and from a peer. Optional.
	Avoid func(p peer.ID) bool
	// Trace receives the gossip library's events. Optional.
	Trace pubsub.RawTracer
	// Background lists protocols whose streams stay open to idle members. A stream of any other
	// protocol protects its peer when the node trims connections. Optional.
	Background []string
	// Numerous lists protocols of which one peer may keep hundreds of streams open. Only the limits for
	// each peer and for the whole node apply to them, and not the lower ones for each protocol.
	Numerous []string
	// Tunnels lists protocols with a stream for each connection of somebody else, such as a site's
	// visitor. Each may have TunnelsPerPeer streams with a peer, or 192 over QUIC, and leaves room for the
	// node's own streams.
	Tunnels        []string
	TunnelsPerPeer int // 0 means 1,024
	// Bulk lists protocols that may fill the uplink. Their writes wait here, so that other data waits only a few
	// hundredths of a second behind them.
	Bulk []string
	// Portmap asks the router for a port by UPnP or NAT-PMP.
	Portmap bool
	// ClientOnly configures a node for a CLI: it does not listen, serve DHT records, gossip or
	// remember peers.
	ClientOnly bool
	// Admission is required.
	Admission Admission
	// Refused is called when a peer refuses this node and sends a proof. The proof is not verified.
	// Refused must not block. Optional.
	Refused func(by peer.ID, proof []byte)
	// Logger is optional. The default discards logs.
	Logger *slog.Logger

	// tune and allowed are for this package's tests.
	tune    tuning
	allowed func(p peer.ID, addr ma.Multiaddr, inbound bool) bool // called for every connection
}

// tuning contains the values that tests change. Zero fields select the defaults.
type tuning struct {
	hello       time.Duration // default HelloTimeout
	backoffMin  time.Duration // first retry of a lost peer
	backoffMax  time.Duration // longest pause between retries
	explore     time.Duration // interval of dials beyond wantPeers
	save        time.Duration // longest delay before peers.json is saved
	pingTimeout time.Duration // timeout of a ping
	renewal     time.Duration // interval of a client's further hellos
	tcpPatience time.Duration // how long a tunnel waits for a new dial of addTCP, instead of being refused
	relayEach   budget        // relay budget of one member
	relayAll    budget        // relay budget of all members

	connLow, connHigh int // see the constants of that name
	connGrace         time.Duration
}

func (t tuning) withDefaults() tuning {
	t.hello = cmp.Or(t.hello, HelloTimeout)
	t.backoffMin = cmp.Or(t.backoffMin, 500*time.Millisecond)
	t.backoffMax = cmp.Or(t.backoffMax, 30*time.Second)
	t.explore = cmp.Or(t.explore, 20*time.Second)
	t.save = cmp.Or(t.save, 10*time.Second)
	t.pingTimeout = cmp.Or(t.pingTimeout, 3*time.Second)
	t.renewal = cmp.Or(t.renewal, 10*time.Minute)
	t.tcpPatience = cmp.Or(t.tcpPatience, 3*time.Second)
	t.connGrace = cmp.Or(t.connGrace, connGrace)
	if t.connHigh == 0 {
		t.connLow, t.connHigh = connLow, connHigh
	}
	t.relayEach = cmp.Or(t.relayEach, budget{relayRate, relayBurst})
	t.relayAll = cmp.Or(t.relayAll, budget{relayAllRate, relayAllBurst})
	return t
}

// parsedAddrs are the validated addresses of a Config.
type parsedAddrs struct {
	listen, announce []ma.Multiaddr
	bootstrap        []peer.AddrInfo
}

func (c *Config) validate() (parsedAddrs, error) {
	var p parsedAddrs
	if len(c.Key) != ed25519.PrivateKeySize {
		return p, fmt.Errorf("p2p: key has %d bytes, want %d", len(c.Key), ed25519.PrivateKeySize)
	}
	if !networkName.MatchString(c.Network) {
		return p, fmt.Errorf("p2p: network %q: want 1 to 64 lower-case letters and digits", c.Network)
	}
	if c.Admission == nil {
		return p, errors.New("p2p: no Admission")
	}
	if c.Simulated && (c.ListenUDP == nil || c.MDNS || c.Portmap) {
		return p, errors.New("p2p: a simulated node needs ListenUDP and cannot use MDNS or Portmap")
	}
	if !c.ClientOnly {
		if len(c.Listen) == 0 {
			return p, errors.New("p2p: nothing to listen on")
		}
		for _, s := range c.Listen {
			a, err := parseListen(s)
			if err != nil {
				return p, err
			}
			if ip, port, _ := ipPort(a); c.Simulated && (!hasProtocol(a, ma.P_QUIC_V1) || ip.IsUnspecified() || port == 0) {
				return p, fmt.Errorf("p2p: listen %q: a simulated node needs /ip4|ip6/ADDR/udp/PORT/quic-v1", s)
			}
			p.listen = append(p.listen, a)
		}
	}
	for _, s := range c.Announce {
		a, err := ma.NewMultiaddr(s)
		if err != nil {
			return p, fmt.Errorf("p2p: announce %q: %w", s, err)
		}
		p.announce = append(p.announce, a)
	}
	for _, s := range c.Bootstrap {
		info, err := peer.AddrInfoFromString(s)
		if err != nil {
			return p, fmt.Errorf("p2p: bootstrap %q: %w", s, err)
		}
		p.bootstrap = append(p.bootstrap, *info)
	}
	return p, nil
}

var networkName = regexp.MustCompile(`^[a-z0-9]{1,64}$`)

func parseListen(s string) (ma.Multiaddr, error) {
	a, err := ma.NewMultiaddr(s)
	if err != nil {
		return nil, fmt.Errorf("p2p: listen %q: %w", s, err)
	}
	if _, _, ok := ipPort(a); !ok {
		return nil, fmt.Errorf("p2p: listen %q: want /ip4|ip6/ADDR/tcp/PORT or /ip4|ip6/ADDR/udp/PORT/quic-v1", s)
	}
	return a, nil
}
