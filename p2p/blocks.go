package p2p

import (
	"context"

	bitswap "github.com/ipfs/boxo/exchange"
	blocks "github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p/exchange"
)

// These methods expose package exchange, on admitted connections only. They return ErrNoBlocks if
// Config.Blocks is nil.

// Providers searches the DHT for peers that may have c.
func (n *Node) Providers(ctx context.Context, c cid.Cid) ([]peer.ID, error) {
	if n.blocks == nil {
		return nil, ErrNoBlocks
	}
	return n.blocks.Providers(ctx, c)
}

// Provide announces in the DHT that this node has c.
func (n *Node) Provide(ctx context.Context, c cid.Cid) error {
	if n.blocks == nil {
		return ErrNoBlocks
	}
	return n.blocks.Provide(ctx, c)
}

// Session starts a bitswap session with the peers in from. The session ends with ctx.
func (n *Node) Session(ctx context.Context, from []peer.ID) (bitswap.Fetcher, error) {
	if n.blocks == nil {
		return nil, ErrNoBlocks
	}
	return n.blocks.Session(ctx, from)
}

// GetBlock asks the peers in from for one block until ctx ends.
func (n *Node) GetBlock(ctx context.Context, from []peer.ID, c cid.Cid) (blocks.Block, error) {
	if n.blocks == nil {
		return nil, ErrNoBlocks
	}
	return n.blocks.GetBlock(ctx, from, c)
}

// Bulk opens a bulk stream to one peer.
func (n *Node) Bulk(ctx context.Context, from peer.ID) (exchange.Stream, error) {
	if n.blocks == nil {
		return nil, ErrNoBlocks
	}
	return n.blocks.Bulk(ctx, from)
}
