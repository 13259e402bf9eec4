package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// offer lets nodes fetch a pack from this process: those in hosts, or all if hosts is nil. Offers add up.
func (c *Client) offer(pack cid.Cid, hosts []stmt.Key) {
	if hosts == nil {
		hosts = []stmt.Key{{}}
	}
	for _, k := range hosts {
		c.offers.Store(packOffer{packproof.RootOf(pack), k}, true)
	}
}

type packOffer struct {
	pack cid.Cid
	node stmt.Key // zero: all
}

// mayGet hides the packs that were not offered to a peer. The connected node may be a stranger's, and
// it knows the CIDs of all the owner's instances.
func (c *Client) mayGet(p peer.ID, block cid.Cid) bool {
	root, s := packproof.RootOf(block), c.cfg.Store.open.Load()
	_, toAll := c.offers.Load(packOffer{pack: root})
	if _, toPeer := c.offers.Load(packOffer{root, peerKey(p)}); toAll || toPeer && block == root || s == nil {
		return s != nil
	}
	_, err := s.Pack(context.Background(), root)
	return errors.Is(err, store.ErrNotFound)
}

// pushPackFor is PushPack for the pack of s. If s names hosts, no other node gets it.
func (c *Client) pushPackFor(ctx context.Context, id cid.Cid, s crdt.Spec) (err error) {
	if len(s.Operators) == 0 {
		return c.PushPack(ctx, id)
	}
	if s.Owner, err = c.Owner(); err != nil {
		return err
	}
	hosts, err := c.listHosts(ctx, s)
	if err != nil {
		return err
	}
	proof := ""
	err = c.WithStore(ctx, func(packs *store.Store) error {
		block, err := packs.Blocks().Get(ctx, id)
		if err == nil {
			proof = packproof.Compute(s.Owner, block.RawData())
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("read pack %s: %w", id, err)
	}
	// An older node would pass the pack on to everybody. A spec without the label accepts that.
	nodes := slices.DeleteFunc(hosts.allowed(), func(n api.Node) bool { return n.Labels[plan.HostsLabel] != plan.HostsNamed })
	if s.Labels[plan.HostsLabel] == "" {
		nodes, proof = hosts.allowed(), ""
	}
	targets := acceptingNodes(nodes, hosts.spec, stmt.Key{})
	if len(targets) == 0 {
		if err := c.checkHosts(ctx, hosts); err != nil {
			return err
		}
		return usererr.Errorf(api.ExitFailed, "none of the hosts of %s accepts its pack", s.Name).Hint("to see why: form manage explain %s", s.Name)
	}
	c.offer(id, targets)
	return c.pushToFirst(ctx, targets, id, proof)
}

// pushPackOf is pushPackFor for an instance that exists.
func (c *Client) pushPackOf(ctx context.Context, id cid.Cid, i api.Instance) error {
	_, spec, err := c.loadSpec(ctx, i)
	if err != nil {
		return err
	}
	return c.pushPackFor(ctx, id, spec)
}
