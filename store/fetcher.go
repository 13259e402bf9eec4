package store

import (
	"context"

	"github.com/ipfs/boxo/exchange"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
)

// Fetcher is the store's interface to the network; p2p/exchange implements it. The store trusts
// nothing that it returns. A Fetcher may have these optional methods:
//   - Broke(peer.ID, error) is called for a peer that sent bytes that do not match their hash.
//   - ID() peer.ID lets the store split a download with other nodes that fetch the same pack.
//   - Peers() []peer.ID returns connected peers to ask when no provider is known.
type Fetcher interface {
	// Providers returns peers that may have c, best first, or none. It may take seconds.
	Providers(ctx context.Context, c cid.Cid) ([]peer.ID, error)
	// Provide announces that this node has c.
	Provide(ctx context.Context, c cid.Cid) error
	// Session starts a bitswap session with the peers in from. The session ends with ctx.
	Session(ctx context.Context, from []peer.ID) (exchange.Fetcher, error)
	// Bulk opens a bulk stream. It fails if the peer is unreachable or lacks the protocol.
	Bulk(ctx context.Context, from peer.ID) (Bulk, error)
}

// Bulk is an open bulk stream to one peer. Only Close may be called concurrently with other
// methods. It is an alias of an interface literal, so that p2p/exchange can return it without
// importing this package.
//
//   - Describe requests all blocks of root except leaves: the root node, its signature, the base's
//     node and signature, then interior nodes in an order that the receiver can predict. recv gets
//     each block and reports whether it was the last. An error from recv ends the stream. Describe
//     then returns the result of Have for the entries, in the same order.
//   - Have returns one bitmap of the peer's leaves for each entry, nil for an entry that the peer
//     does not know. Leaf i is bit i%8 of byte i/8, least significant first. Have also returns the
//     other peers that recently asked for the first entry.
//   - Read pipelines requests for runs of leaves. It calls next from another goroutine for each
//     run; next may block until its ctx ends, and returns ok == false to stop. room returns a
//     buffer of exactly the next leaf's size. recv gets the filled buffers in request order, or nil
//     for a leaf that the peer lacks. Read returns after the last response, or fails if none
//     arrives within the stall timeout.
type Bulk = interface {
	Describe(ctx context.Context, root cid.Cid, recv func(data []byte) (last bool, err error)) (bitmaps [][]byte, others []peer.ID, err error)
	Have(ctx context.Context, entries []cid.Cid) (bitmaps [][]byte, others []peer.ID, err error)
	Read(ctx context.Context, next func(ctx context.Context) (entry cid.Cid, first, count int, ok bool), room func() []byte, recv func(data []byte) error) error
	Close() error
}
