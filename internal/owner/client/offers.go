package client

import (
	"context"
	"errors"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/store"
)

// PeerKey returns a peer's key, or the zero key. All peers of a swarm have Ed25519 keys.
func PeerKey(p peer.ID) stmt.Key {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return stmt.Key{}
	}
	return k
}

// Offer lets nodes fetch a pack from this process: those in hosts, or all if hosts is nil. Offers add up.
func (c *Client) Offer(pack cid.Cid, hosts []stmt.Key) {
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
	if _, toPeer := c.offers.Load(packOffer{root, PeerKey(p)}); toAll || toPeer && block == root || s == nil {
		return s != nil
	}
	_, err := s.Pack(context.Background(), root)
	return errors.Is(err, store.ErrNotFound)
}
