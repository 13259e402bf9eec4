package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ipfs/boxo/blockstore"
	"github.com/ipfs/go-block-format"
	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Store is the folder with a user's packs. It is open only while a call uses it, because other
// processes may need it. While it is open, the Client's connection serves it to nodes.
type Store struct {
	Dir    string
	Logger *slog.Logger // may be nil

	mu    sync.Mutex // held while the store opens or closes
	users int
	open  atomic.Pointer[store.Store]
}

// Use calls f with the open store. Calls that overlap share it.
func (s *Store) Use(ctx context.Context, f func(*store.Store) error) (err error) {
	if err := s.acquire(ctx); err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, s.release()) }()
	return f(s.open.Load())
}

// Time limits for getting the store's lock: per attempt, and in total.
const (
	lockTry  = 500 * time.Millisecond
	lockWait = 5 * time.Minute
)

// acquire opens the store for its first user. Several processes can share it, so a build blocks
// nobody. Each of their transactions locks it, and acquire waits up to lockWait for its turn.
func (s *Store) acquire(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := os.MkdirAll(filepath.Dir(s.Dir), 0o700); err != nil {
		return fmt.Errorf("packs: %w", err)
	}
	for waited := time.Duration(0); s.open.Load() == nil; waited += lockTry {
		// GC runs only when no other process has the store open, so recent images need no grace
		// period.
		opened, err := store.Open(store.Config{Dir: s.Dir, Shared: true, Grace: time.Nanosecond, LockWait: lockTry, Logger: s.Logger, Privacy: allPrivate{}})
		switch {
		case err == nil:
			s.open.Store(opened)
			for _, text := range opened.Repairs() {
				progress.Warn(ctx, KindStore, "%s", text)
			}
		case !errors.Is(err, store.ErrLocked) || waited >= lockWait:
			return fmt.Errorf("open %s: %w", s.Dir, err)
		case waited > 0 && ctx.Err() != nil:
			return ctx.Err()
		case waited == 0:
			progress.Note(ctx, KindStore, "another form process is using the pack store; waiting at most %s", lockWait)
		}
	}
	s.users++
	return nil
}

// allPrivate is the store.Privacy of a client, which does not know all instances that use a pack.
type allPrivate struct{}

func (allPrivate) MayBePrivate(cid.Cid) bool { return true }

func (s *Store) release() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users--; s.users > 0 {
		return nil
	}
	return s.open.Swap(nil).Close()
}

// PeerKey returns a peer's key, or the zero key. All peers of a swarm have Ed25519 keys.
func PeerKey(p peer.ID) stmt.Key {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return stmt.Key{}
	}
	return k
}

// Offer lets a node fetch a pack from this process. Offers add up.
func (c *Client) Offer(pack cid.Cid, node stmt.Key) {
	c.offers.Store(packOffer{packproof.RootOf(pack), node}, true)
}

type packOffer struct {
	pack cid.Cid
	node stmt.Key
}

// mayGet hides the packs that were not offered to a peer. The connected node may be a stranger's, and
// it knows the CIDs of all the owner's instances.
func (c *Client) mayGet(p peer.ID, block cid.Cid) bool {
	root, s := packproof.RootOf(block), c.cfg.Store.open.Load()
	if _, isOffered := c.offers.Load(packOffer{root, PeerKey(p)}); isOffered && block == root || s == nil {
		return s != nil
	}
	_, err := s.Pack(context.Background(), root)
	return errors.Is(err, store.ErrNotFound)
}

// servedBlocks answers nodes from the store while it is open, and otherwise has no blocks.
type servedBlocks struct {
	blockstore.Blockstore // empty
	store                 *Store
}

func (b servedBlocks) current() blockstore.Blockstore {
	if s := b.store.open.Load(); s != nil {
		return s.Blocks()
	}
	return b.Blockstore
}

func (b servedBlocks) Get(ctx context.Context, c cid.Cid) (blocks.Block, error) {
	return b.current().Get(ctx, c)
}

func (b servedBlocks) Has(ctx context.Context, c cid.Cid) (bool, error) {
	return b.current().Has(ctx, c)
}

func (b servedBlocks) GetSize(ctx context.Context, c cid.Cid) (int, error) {
	return b.current().GetSize(ctx, c)
}

func (b servedBlocks) Describe(ctx context.Context, root cid.Cid, send func([]byte) error) ([]cid.Cid, error) {
	if s := b.store.open.Load(); s != nil {
		return s.Source().Describe(ctx, root, send)
	}
	return nil, nil
}

func (b servedBlocks) Have(ctx context.Context, entry cid.Cid) ([]byte, error) {
	if s := b.store.open.Load(); s != nil {
		return s.Source().Have(ctx, entry)
	}
	return nil, nil
}

func (b servedBlocks) Leaves(ctx context.Context, entry cid.Cid, first, count int, send func([]byte) error) error {
	if s := b.store.open.Load(); s != nil {
		return s.Source().Leaves(ctx, entry, first, count, send)
	}
	return store.ErrNotFound
}
