// Package swarm connects form to a swarm, through a local formd's unix socket or directly to peers
// over libp2p. From there it reaches the node that runs a replica.
//
// Guarantees: each run of form has a temporary libp2p identity. Every connection presents a session
// that the owner has signed for this pair of peers. The key is opened only when it is needed.
//
// Not guaranteed: that a peer reports the swarm's state truthfully. Only signed statements are
// proof, and form signs its own.
package swarm

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/boxo/blockstore"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/p2p/exchange"
)

const (
	// sessionLifetime is how long a signed session is valid. Package p2p asks for a new one much sooner.
	sessionLifetime = time.Hour
	// dialTimeout limits one attempt to reach one peer.
	dialTimeout = 12 * time.Second
	// localTimeout limits the wait for a local daemon's first answer.
	localTimeout = 5 * time.Second
)

// Config selects a swarm, the route to it and the key to use.
type Config struct {
	API    string       // unix socket of a formd; empty: use Peers
	Peers  []string     // multiaddrs ending in /p2p/…, the preferred ones first
	Ticket *stmt.Ticket // may be nil
	TCP    p2p.TCP      // nil, except in a simulation
	// Key opens the owner's key. It is called at most once.
	Key func() (ed25519.PrivateKey, error)
	// Owner is the owner that a device key acts for. It is zero if Key is the owner's key.
	Owner stmt.Key
	// NameKey names the key in requests on the unix socket. It may be nil.
	NameKey api.KeyNamer
	// Blocks and Source provide the blocks that peers may fetch from this Conn. Without them, the
	// Conn cannot fetch blocks either.
	Blocks blockstore.Blockstore
	Source exchange.Source
	MayGet func(p peer.ID, block cid.Cid) bool // see exchange.Config
	Logger *slog.Logger
}

// Conn is a connection to a swarm. It is safe for concurrent use.
type Conn struct {
	cfg   Config
	key   func() (ed25519.PrivateKey, error)
	local *api.Client // nil without a local daemon

	startMu sync.Mutex // held while node starts
	mu      sync.Mutex
	node    *p2p.Node // nil until libp2p is needed
	stop    func() error
	net     stmt.NetworkID
	entry   peer.ID // the peer that answers requests about the swarm
	apis    map[peer.ID]*api.Client
	addrs   map[stmt.Key][]string // of nodes, as the swarm reports them
	isDead  map[stmt.Key]bool     // as of the same report

	learning sync.WaitGroup // see rememberNodes
}

// Dial connects to the local daemon or a peer. The error is an *UnreachableError if none answers.
func Dial(ctx context.Context, cfg Config) (*Conn, error) {
	c := &Conn{cfg: cfg, key: sync.OnceValues(cfg.Key), apis: map[peer.ID]*api.Client{}}
	c.cfg.Logger = cmp.Or(c.cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.API == "" {
		if err := c.dialPeers(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}
	c.local = api.NewSocketClient(cfg.API, cfg.NameKey)
	hctx, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	if _, err := c.local.Health(hctx); err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, &UnreachableError{Socket: cfg.API, Err: err}
	}
	return c, nil
}

// IsLocal reports whether the Conn uses a daemon on this machine.
func (c *Conn) IsLocal() bool { return c.local != nil }

// API returns a client for the local daemon, or else for the entry peer.
func (c *Conn) API() *api.Client {
	if c.local != nil {
		return c.local
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.apiClient(c.entry)
}

// OwnerAPI returns a client that is authenticated as the owner, over libp2p to the entry peer.
func (c *Conn) OwnerAPI(ctx context.Context) (*api.Client, error) {
	if err := c.connectEntry(ctx); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.apiClient(c.entry), nil
}

// NetworkSettings returns the network's ID and settings. The error wraps [ErrNetwork] if the settings that
// the node reports do not match the ID.
func (c *Conn) NetworkSettings(ctx context.Context) (stmt.NetworkID, stmt.Settings, error) {
	id, err := c.Network(ctx)
	if err != nil {
		return id, stmt.Settings{}, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return id, stmt.Settings{}, err
	}
	settings := self.Network.Settings()
	if err = settings.Check(); err == nil && self.Network.NetworkID() != id {
		err = fmt.Errorf("%w: the peer reports a name, root, prefix or zone that does not match network %s", ErrNetwork, id.Short())
	}
	return id, settings, err
}

// Network returns the ID of the swarm's network.
func (c *Conn) Network(ctx context.Context) (stmt.NetworkID, error) {
	c.mu.Lock()
	id := c.net
	c.mu.Unlock()
	if id != (stmt.NetworkID{}) {
		return id, nil
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return id, err
	}
	if id, err = parseNetwork(self.Network.ID); err != nil {
		return id, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.net = id
	return id, nil
}

// EntryPeer connects to the entry peer, and returns the libp2p node and that peer's ID.
func (c *Conn) EntryPeer(ctx context.Context) (*p2p.Node, peer.ID, error) {
	if err := c.connectEntry(ctx); err != nil {
		return nil, "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.node, c.entry, nil
}

// Close closes all connections.
func (c *Conn) Close() error {
	c.learning.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.local != nil {
		c.local.Close()
	}
	for _, a := range c.apis {
		a.Close()
	}
	if c.stop == nil {
		return nil
	}
	stop := c.stop
	c.stop = nil
	return stop()
}

// connectEntry connects to the entry peer over libp2p, unless that is already done.
func (c *Conn) connectEntry(ctx context.Context) error {
	c.startMu.Lock()
	defer c.startMu.Unlock()
	c.mu.Lock()
	up := c.entry != ""
	c.mu.Unlock()
	if up {
		return nil
	}
	id, err := c.Network(ctx)
	if err != nil {
		return err
	}
	self, err := c.local.Node(ctx)
	if err != nil {
		return err
	}
	if err := c.startNode(ctx, id); err != nil {
		return err
	}
	if err := c.introduceOwner(ctx, id, self.Node.Key); err != nil {
		return err
	}
	p, err := c.dialAny(ctx, self.Node.Addrs)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entry = p
	return nil
}

// ErrNetwork means that the peer is in another network, or does not identify its network fully.
var ErrNetwork = errors.New("another network")

func parseNetwork(s string) (stmt.NetworkID, error) {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(stmt.NetworkID{}) {
		return stmt.NetworkID{}, fmt.Errorf("%w: the peer identifies its network only as %q; use the network's ticket", ErrNetwork, s)
	}
	return stmt.NetworkID(b), nil
}

func (c *Conn) startNode(ctx context.Context, id stmt.NetworkID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.node != nil {
		if c.net != id {
			return fmt.Errorf("%w: the peers given are in different networks", ErrNetwork)
		}
		return nil
	}
	key, err := c.key()
	if err != nil {
		return &KeyError{err}
	}
	_, identity, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fmt.Errorf("make a connection identity: %w", err)
	}
	node, err := p2p.New(p2p.Config{
		Key: identity, Network: protocolName(id), ClientOnly: true, TCP: c.cfg.TCP, Tunnels: []string{api.ProtoProxy}, Numerous: []string{api.ProtoExec},
		Blocks: c.cfg.Blocks, Source: c.cfg.Source, MayGet: c.cfg.MayGet, Logger: c.cfg.Logger,
		Admission: &admission{key: key, owner: c.cfg.Owner, client: stmt.KeyOf(identity), net: id, ticket: c.cfg.Ticket},
	})
	if err != nil {
		return fmt.Errorf("start libp2p: %w", err)
	}
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() { ended <- node.Run(run) }()
	select {
	case <-node.Ready():
	case err := <-ended:
		cancel()
		return fmt.Errorf("start libp2p: %w", err)
	case <-ctx.Done():
		cancel()
		return errors.Join(ctx.Err(), <-ended)
	}
	c.node, c.net = node, id
	c.stop = func() error { cancel(); return <-ended }
	return nil
}

// protocolName returns the network's name in protocol IDs. It is the full ID, so that a client with
// only an address learns which network to sign its session for.
func protocolName(id stmt.NetworkID) string { return id.String() }

// apiClient returns the cached API client for a peer. The caller holds c.mu.
func (c *Conn) apiClient(p peer.ID) *api.Client {
	if a := c.apis[p]; a != nil {
		return a
	}
	a := api.NewPeerClient(func(ctx context.Context) (net.Conn, error) { return c.node.Open(ctx, p, api.Proto) })
	c.apis[p] = a
	return a
}

// dialAny connects to a peer by whichever of its addresses answers first.
func (c *Conn) dialAny(ctx context.Context, addrs []string) (peer.ID, error) {
	if len(addrs) == 0 {
		return "", &UnreachableError{Err: errors.New("it has published no address")}
	}
	addrs = addrs[:min(len(addrs), 16)]
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	type result struct {
		p   peer.ID
		err error
	}
	results := make(chan result, len(addrs))
	for _, a := range addrs {
		go func() {
			p, err := c.connect(ctx, a)
			results <- result{p, err}
		}()
	}
	var errs []error
	for range addrs {
		r := <-results
		if r.err == nil {
			return r.p, nil
		}
		errs = append(errs, r.err)
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, p2p.ErrRefused) }); i >= 0 {
		return "", errs[i]
	}
	return "", &UnreachableError{Peers: addrs, Err: errors.Join(errs...), IsOneNode: true}
}
