// Package download fetches a pack from peers, and trusts none of them.
//
// Job.Describe gets the pack's nodes from one peer (describe.go). The store then opens a Part for
// each missing image (part.go), and Job.Transfer fills the parts (transfer.go). The scheduler decides
// which chunks to request from which peer (scheduler.go). They arrive over bulk streams (peer.go)
// or, as a fallback, over bitswap (bitswap.go).
package download

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/ipfs/boxo/exchange"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/internal/chunks"
)

// ErrNoPeer is exported as store.ErrNoPeer.
var ErrNoPeer = errors.New("no peer has it")

// Network is the part of store.Fetcher that a download uses, including its optional methods.
type Network interface {
	Providers(ctx context.Context, c cid.Cid) ([]peer.ID, error)
	Session(ctx context.Context, from []peer.ID) (exchange.Fetcher, error)
	Bulk(ctx context.Context, from peer.ID) (Stream, error)
}

// Stream is the same type as store.Bulk, which documents its methods.
type Stream = interface {
	Describe(ctx context.Context, root cid.Cid, recv func(data []byte) (last bool, err error)) (bitmaps [][]byte, others []peer.ID, err error)
	Have(ctx context.Context, entries []cid.Cid) (bitmaps [][]byte, others []peer.ID, err error)
	Read(ctx context.Context, next func(ctx context.Context) (entry cid.Cid, first, count int, ok bool), room func() []byte, recv func(data []byte) error) error
	Close() error
}

// Job is the download of one pack or base.
type Job struct {
	Root        cid.Cid
	Network     Network
	NamedPeers  func() []peer.ID // peers to ask first; the list may grow during the download
	BitswapOnly bool
	Stall       time.Duration // after this long without a block, another way is tried
	Log         *slog.Logger
	// Challenge is set for a private pack. A peer must then fill such a Description before it hears any
	// CID below the root. Bitswap is not used, because it tells all peers what it wants.
	Challenge func() Description

	FetchedBytes, FetchedLeaves atomic.Int64 // received from peers so far
	ActivePeers                 atomic.Int64 // peers that are being read from
}

// reportIfDishonest reports a peer to the network layer if err proves that it sent wrong bytes.
func (j *Job) reportIfDishonest(p peer.ID, err error) {
	if !errors.Is(err, chunks.ErrWrongBytes) {
		return
	}
	j.Log.Warn("a peer sent data that differs from what was requested", "peer", p, "pack", j.Root, "err", err)
	if f, ok := j.Network.(interface{ Broke(p peer.ID, err error) }); ok {
		f.Broke(p, err)
	}
}
