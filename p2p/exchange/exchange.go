package exchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/boxo/bitswap"
	"github.com/ipfs/boxo/bitswap/network/bsnet"
	"github.com/ipfs/boxo/blockstore"
	"github.com/ipfs/boxo/exchange"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/core/routing"
)

// Errors to be tested with errors.Is.
var (
	ErrNotRunning = errors.New("exchange is not running")
	ErrStalled    = errors.New("peer sent nothing within the stall timeout")
	ErrProtocol   = errors.New("peer broke the bulk protocol")
)

const (
	defaultStall   = 10 * time.Second
	dialTimeout    = 2 * time.Second  // short, so that a dead provider costs little
	findTimeout    = 10 * time.Second // a DHT lookup in a small network takes far less
	maxProviders   = 20               // kad-dht's default number of replicas
	maxSessionFrom = 16
)

// Router finds and announces providers. Every routing.ContentRouting implements it.
type Router interface {
	FindProvidersAsync(ctx context.Context, c cid.Cid, count int) <-chan peer.AddrInfo
	Provide(ctx context.Context, c cid.Cid, announce bool) error
}

// Config configures an Exchange.
type Config struct {
	Host    host.Host             // required; its resource manager must have Limits applied
	Router  Router                // nil: no lookups or announcements
	Network string                // short network ID, part of every protocol ID; required
	Blocks  blockstore.Blockstore // served over bitswap; required, may be empty
	Source  Source                // served over bulk streams; nil: none
	Stall   time.Duration         // default 10 s
	// MayGet reports whether a peer may have a block over bitswap, or a description that starts with it.
	// A refused block seems absent. nil allows all.
	MayGet func(p peer.ID, block cid.Cid) bool
	// MayDescribe, if not nil, replaces MayGet for descriptions. It may wait, for less than Stall.
	MayDescribe func(ctx context.Context, p peer.ID, root cid.Cid) bool
	// Pace, if not nil, returns the writer for the answers on a bulk stream. It is needed until ctx ends.
	Pace func(ctx context.Context, s network.Stream) io.Writer
	// Broke is called for a peer that violated the protocol, and Full for a peer that exceeded the
	// stream limit. Both are optional.
	Broke, Full func(p peer.ID, err error)
	Logger      *slog.Logger // nil: discard
}

// Stats counts what this node sent and received since it started.
type Stats struct {
	BulkSent, BulkLeaves     uint64 // leaf bytes and leaves sent over bulk streams
	BitswapSent, BitswapRecv uint64 // block bytes over bitswap
}

// Exchange is one node's block exchange. Between New and Run, and after Run,
// its methods fail with ErrNotRunning.
type Exchange struct {
	cfg     Config
	log     *slog.Logger
	running atomic.Pointer[bitswap.Bitswap]
	recent  recentPeers
	streams limiter
	sent    atomic.Uint64
	leaves  atomic.Uint64
}

// New checks the configuration. Nothing is served before Run.
func New(cfg Config) (*Exchange, error) {
	if cfg.Host == nil || cfg.Blocks == nil || cfg.Network == "" {
		return nil, errors.New("exchange: Host, Blocks and Network are required")
	}
	if cfg.Stall <= 0 {
		cfg.Stall = defaultStall
	}
	if cfg.MayGet == nil {
		cfg.MayGet = func(peer.ID, cid.Cid) bool { return true }
	}
	if cfg.MayDescribe == nil {
		cfg.MayDescribe = func(_ context.Context, p peer.ID, root cid.Cid) bool { return cfg.MayGet(p, root) }
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	for _, f := range []*func(peer.ID, error){&cfg.Broke, &cfg.Full} {
		if *f == nil {
			*f = func(peer.ID, error) {}
		}
	}
	return &Exchange{cfg: cfg, log: cfg.Logger, streams: newLimiter()}, nil
}

// Run serves blocks until ctx ends, and returns nil then.
func (e *Exchange) Run(ctx context.Context) error {
	bsn := bsnet.NewFromIpfsHost(e.cfg.Host, bsnet.Prefix(Prefix(e.cfg.Network)))
	var find routing.ContentDiscovery
	if e.cfg.Router != nil {
		find = e.cfg.Router
	}
	bs := bitswap.New(ctx, bsn, find, e.cfg.Blocks,
		append(bitswapOptions(), bitswap.WithTracer(bitswapTracer{e.cfg.Broke}), bitswap.WithPeerBlockRequestFilter(e.cfg.MayGet))...)
	defer bsn.Stop()
	defer func() {
		for _, p := range bitswapProtocols(e.cfg.Network) {
			e.cfg.Host.RemoveStreamHandler(p)
		}
	}()
	if !e.running.CompareAndSwap(nil, bs) {
		return errors.Join(errors.New("exchange: Run called twice"), bs.Close())
	}
	if e.cfg.Source != nil {
		e.cfg.Host.SetStreamHandler(BulkProtocol(e.cfg.Network), func(s network.Stream) {
			e.serveStream(ctx, s)
		})
	}
	<-ctx.Done()
	e.cfg.Host.RemoveStreamHandler(BulkProtocol(e.cfg.Network))
	e.running.Store(nil)
	e.streams.close()
	if err := bs.Close(); err != nil {
		return fmt.Errorf("exchange: close bitswap: %w", err)
	}
	return nil
}

// Running reports whether Run is serving.
func (e *Exchange) Running() bool { return e.running.Load() != nil }

// ID returns this node's peer ID.
func (e *Exchange) ID() peer.ID { return e.cfg.Host.ID() }

// Providers asks the router for peers that have c, and adds their addresses to the peerstore.
func (e *Exchange) Providers(ctx context.Context, c cid.Cid) ([]peer.ID, error) {
	if e.cfg.Router == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	var out []peer.ID
	for info := range e.cfg.Router.FindProvidersAsync(ctx, c, maxProviders) {
		if info.ID == e.cfg.Host.ID() {
			continue
		}
		e.rememberAddrs(info)
		out = append(out, info.ID)
	}
	return out, nil
}

// Provide announces that this node has c.
func (e *Exchange) Provide(ctx context.Context, c cid.Cid) error {
	if e.cfg.Router == nil {
		return nil
	}
	if err := e.cfg.Router.Provide(ctx, c, true); err != nil {
		return fmt.Errorf("provide %s: %w", c, err)
	}
	return nil
}

// Session starts a bitswap session that ends with ctx. It first connects to the peers in from, so
// that the session's first broadcast reaches them.
func (e *Exchange) Session(ctx context.Context, from []peer.ID) (exchange.Fetcher, error) {
	bs := e.running.Load()
	if bs == nil {
		return nil, ErrNotRunning
	}
	var dials sync.WaitGroup
	for _, p := range from[:min(len(from), maxSessionFrom)] {
		dials.Go(func() {
			if err := e.ensureConnected(ctx, p); err != nil { // a session needs only one of them
				e.log.Debug("cannot connect to a bitswap peer", "peer", p, "err", err)
			}
		})
	}
	dials.Wait()
	return bs.NewSession(ctx), nil
}

// askAgainAfter is how long GetBlock waits before it asks again.
const askAgainAfter = 2 * time.Second

// GetBlock asks the peers in from for one block until ctx ends. A session repeats an unanswered want only after half a
// minute, so new sessions replace it.
func (e *Exchange) GetBlock(ctx context.Context, from []peer.ID, c cid.Cid) (blocks.Block, error) {
	for {
		block, err := e.askOnce(ctx, from, c)
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return block, err
		}
	}
}

func (e *Exchange) askOnce(ctx context.Context, from []peer.ID, c cid.Cid) (blocks.Block, error) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	session, err := e.Session(ctx, from)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, askAgainAfter)
	defer cancel()
	return session.GetBlock(ctx, c)
}

// Stats returns the counters.
func (e *Exchange) Stats() (Stats, error) {
	st := Stats{BulkSent: e.sent.Load(), BulkLeaves: e.leaves.Load()}
	bs := e.running.Load()
	if bs == nil {
		return st, nil
	}
	b, err := bs.Stat()
	if err != nil {
		return st, fmt.Errorf("bitswap stat: %w", err)
	}
	st.BitswapSent, st.BitswapRecv = b.DataSent, b.DataReceived
	return st, nil
}

func (e *Exchange) ensureConnected(ctx context.Context, p peer.ID) error {
	if e.cfg.Host.Network().Connectedness(p) == network.Connected {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return e.cfg.Host.Connect(ctx, peer.AddrInfo{ID: p})
}

// rememberAddrs stores a peer's addresses for long enough to dial them.
func (e *Exchange) rememberAddrs(info peer.AddrInfo) {
	e.cfg.Host.Peerstore().AddAddrs(info.ID, info.Addrs[:min(len(info.Addrs), maxAddrs)], addrTTL)
}

// Prefix returns the prefix of bitswap's protocol IDs.
func Prefix(network string) protocol.ID { return protocol.ID("/formd/" + network) }

// BulkProtocol returns the protocol ID of the bulk stream.
func BulkProtocol(network string) protocol.ID { return protocol.ID("/formd/bulk/1/" + network) }
