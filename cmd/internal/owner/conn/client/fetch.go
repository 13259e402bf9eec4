package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// FetchPack downloads a pack or base into s. It asks the entry node, the nodes that advertise the
// pack, and any other peers that it learns of through them.
func (c *Client) FetchPack(ctx context.Context, s *store.Store, id cid.Cid) error {
	task := progress.Start(ctx, KindFetch, "fetching "+phrase.ShortCID(id.String()))
	defer task.Done()
	node, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	s.SetFetcher(node)
	from := []peer.ID{entry}
	holders, err := c.API().Holders(ctx, id.String())
	if err != nil {
		return fmt.Errorf("find the nodes that have %s: %w", id, err)
	}
	for _, k := range holders.Nodes {
		p := peer.ID(k.PeerID())
		if p == entry {
			continue
		}
		if len(from) == maxSources {
			break
		}
		if err := c.Reach(ctx, k); err != nil {
			var u *swarm.UnreachableError
			if !errors.As(err, &u) {
				return err
			}
			continue // this node is down; try the others
		}
		from = append(from, p)
	}
	err = s.Fetch(ctx, id, store.FetchOptions{From: from, Progress: func(p store.Progress) { task.Progress(p.Done, p.Total) }})
	if errors.Is(err, store.ErrNoPeer) && len(holders.Nodes) > 0 {
		c.cfg.Logger.Debug("no node gives the pack", "err", err)
		return cmp.Or[error](c.findRefusal(ctx, id, from),
			usererr.Errorf(ExitCode(err), "fetch %s: %w", id, store.ErrNoPeer).Hint("to see the answer of each node, add --debug"))
	}
	return err
}

// findRefusal returns the answer of a node that has a pack and does not let the caller read it, or nil.
func (c *Client) findRefusal(ctx context.Context, id cid.Cid, nodes []peer.ID) error {
	for _, p := range nodes {
		node, err := c.ReachAPI(ctx, PeerKey(p))
		if err == nil {
			_, err = node.Pack(ctx, id.String())
		}
		if api.ExitCode(err) == api.ExitNotAllowed {
			return err
		}
	}
	return nil
}

// maxSources is the number of nodes that a fetch asks at once.
const maxSources = 4

// rootTimeout limits the time to fetch one root block from the swarm.
const rootTimeout = 10 * time.Second

// ReadRoot reads the root block id, which belongs to the pack of or to its base. It tries the local
// store first, then the nodes that have the pack.
func (c *Client) ReadRoot(ctx context.Context, s *store.Store, id, of cid.Cid) (*rootnode.Root, *rootnode.Base, error) {
	if pack, err := s.Pack(ctx, id); err == nil {
		return pack, nil, nil
	} else if base, err := s.Base(ctx, id); err == nil {
		return nil, base, nil
	} else if !errors.Is(err, store.ErrNotFound) {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, rootTimeout)
	defer cancel()
	node, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return nil, nil, err
	}
	holders, err := c.API().Holders(ctx, of.String())
	if err != nil {
		return nil, nil, err
	}
	from := []peer.ID{entry}
	var mu sync.Mutex
	var g sync.WaitGroup
	dial, hangUp := context.WithTimeout(ctx, rootTimeout/2) // dead nodes must not use up the timeout
	defer hangUp()
	for _, k := range holders.Nodes[:min(len(holders.Nodes), maxSources)] {
		g.Go(func() {
			if c.Reach(dial, k) == nil { // on failure, another node may have the block
				mu.Lock()
				defer mu.Unlock()
				from = append(from, peer.ID(k.PeerID()))
			}
		})
	}
	g.Wait()
	block, err := node.GetBlock(ctx, from, id)
	if err != nil {
		return nil, nil, err
	}
	return store.ReadRoot(id, block.RawData())
}

// ReadPackRoot is ReadRoot for a pack's CID in text form. It returns nil for a base.
func (c *Client) ReadPackRoot(ctx context.Context, s *store.Store, pack string) (*rootnode.Root, error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, err
	}
	root, _, err := c.ReadRoot(ctx, s, id, id)
	return root, err
}

// FindRoot returns a pack's root from s or the swarm, or nil if it is unavailable.
func (c *Client) FindRoot(ctx context.Context, s *store.Store, pack string) *rootnode.Root {
	root, err := c.ReadPackRoot(ctx, s, pack)
	if err != nil {
		c.cfg.Logger.Debug("cannot read a pack's root", "pack", pack, "err", err)
		return nil
	}
	return root
}
