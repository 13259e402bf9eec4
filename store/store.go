package store

import (
	"crypto/ed25519"
	"errors"
	"log/slog"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/internal/chunks"
	"github.com/formthefog/formation/store/internal/dagnode"
	"github.com/formthefog/formation/store/internal/download"
)

// Errors that callers tell apart with errors.Is.
var (
	ErrNotFound   = errors.New("not found") // the CID or name is unknown
	ErrIncomplete = chunks.ErrIncomplete    // data is missing; Fetch resumes it
	ErrCorrupt    = chunks.ErrCorrupt       // bytes do not match their hash, signature, size or shape
	ErrLocked     = errors.New("store is in use by another process")
	ErrTooLarge   = dagnode.ErrTooLarge // more than Config.MaxPack allows
	ErrNoPeer     = download.ErrNoPeer
	ErrBusy       = download.ErrBusy // peers have had no stream to spare for 30 times Config.Stall
	ErrNoSpace    = errors.New("not enough disk space")
	ErrInUse      = errors.New("another process uses the store") // returned by GC of a shared store
)

// Config configures a store. A zero field selects its default.
type Config struct {
	Dir      string        // created with mode 0711 if absent
	Fetcher  Fetcher       // optional; SetFetcher can set it later
	MaxPack  int64         // maximum bytes of a pack with its base; default 64 GiB
	Grace    time.Duration // GC keeps unreferenced images younger than this; default 1 h
	Stall    time.Duration // a fetch tries another way after this long without a block; default 10 s
	Recheck  time.Duration // Blocks skips hashing for this long after verifying an image; default 1 h
	LockWait time.Duration // how long to wait for another process; default 5 s
	Shared   bool          // lets other processes use the folder too; see Open
	Logger   *slog.Logger  // default: discard
	Privacy  Privacy       // nil: no pack is private
}

// Privacy tells which packs are private. A fetch names their layers only to peers that have their root
// block, and cannot fall back on bitswap.
type Privacy interface {
	MayBePrivate(pack cid.Cid) bool
}

// Progress is the state of a fetch. Byte counts cover images only.
type Progress struct {
	Total   int64 // bytes of all images; 0 until the pack's nodes have arrived
	Done    int64 // bytes present, from any source
	Fetched int64 // part of Done that this fetch received from peers
	Local   int64 // part of Done that was copied from local images
	Blocks  int64 // leaves that this fetch received from peers
	Peers   int   // peers that are being read from
}

// FetchOptions are the options of one Fetch call.
type FetchOptions struct {
	From     []peer.ID      // peers to ask first, in addition to those that the network finds
	Progress func(Progress) // optional; called a few times a second from one goroutine
	Bitswap  bool           // download leaves over bitswap only
	NoPin    bool           // do not pin; the caller protects the pack from GC
}

// Info describes a pack or base in the result of List.
type Info struct {
	CID      cid.Cid
	Kind     string // pack | base
	Name     string
	Author   ed25519.PublicKey
	Base     cid.Cid // set for a pack
	Size     int64   // bytes of its images, its base's included
	Pinned   bool
	Complete bool
	Added    time.Time
	// VolumeBytes is the size of a pack's volumes.
	VolumeBytes uint64
}

// Name is a local name of a base.
type Name struct {
	Name      string
	CID       cid.Cid
	Publisher ed25519.PublicKey // nil if the name was set on this host
	Set       time.Time
}
