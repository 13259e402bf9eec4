// Package packs sends packs to nodes, compares them, and finds their bases.
//
// [PushFor] offers a pack only to a node that has it already, or that is likely to run its instance. A push reaches
// one node; package await waits until enough nodes have the pack.
package packs

import (
	"context"
	"fmt"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// PushFor makes one node fetch the pack of s from this process; see [hosting.ListKeepers]. For a new instance, s.ID
// is the one that it will get, or "" if that is unknown.
func PushFor(ctx context.Context, c *client.Client, id cid.Cid, s appspec.Spec) (err error) {
	if s.Owner, err = c.Owner(); err != nil {
		return err
	}
	s.Pack = id.String()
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
	keepers, err := hosting.ListKeepers(ctx, c, s)
	if err != nil {
		return err
	}
	return hosting.TryKeepers(ctx, c, keepers, func(node stmt.Key, peer *api.Client) error {
		c.Offer(id, node)
		return pushToNode(ctx, c, peer, node, id, "pack", proof)
	})
}

// PushForInstance is PushFor for an instance that exists.
func PushForInstance(ctx context.Context, c *client.Client, id cid.Cid, i api.Instance) error {
	_, spec, err := c.LoadSpec(ctx, i)
	if err != nil {
		return err
	}
	return PushFor(ctx, c, id, spec)
}

// PushToEntry makes the entry node fetch id from this process. kind is "pack" or "base".
func PushToEntry(ctx context.Context, c *client.Client, id cid.Cid, kind string) error {
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	peer, err := c.OwnerAPI(ctx)
	if err != nil {
		return err
	}
	c.Offer(id, client.PeerKey(entry))
	return pushToNode(ctx, c, peer, client.PeerKey(entry), id, kind, "")
}

// pushToNode makes one node fetch id, preferably from this process. peer is that node's client, and
// kind is "pack" or "base".
func pushToNode(ctx context.Context, c *client.Client, peer *api.Client, node stmt.Key, id cid.Cid, kind, proof string) error {
	task := progress.Start(ctx, client.KindSend, "sending "+phrase.ShortCID(id.String()))
	defer task.Done()
	self, _, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	var last api.FetchProgress
	err = peer.FetchPack(ctx, id.String(), api.FetchRequest{From: []string{self.ID().String()}, Proof: proof}, func(p api.FetchProgress) {
		last = p
		task.Progress(p.Bytes, p.Total)
	})
	task.Done()
	if err != nil {
		return err
	}
	c.RecordPackSent(id, node)
	if last.Total <= 0 {
		progress.Note(ctx, client.KindSend, "peer %s already has the %s", c.NodeName(ctx, node), kind)
		return nil
	}
	progress.Note(ctx, client.KindSend, "peer %s has the %s: %s, of which %s was transferred",
		c.NodeName(ctx, node), kind, phrase.Bytes(uint64(last.Total)), phrase.Bytes(uint64(max(last.Moved, 0))))
	return nil
}

// WarnNoHost warns if no node would run a new owner's instances. The ticket is valid either way, so
// a failed check is only a warning.
func WarnNoHost(ctx context.Context, c *client.Client) {
	nodes, err := c.API().Nodes(ctx)
	switch {
	case err != nil:
		progress.Warn(ctx, client.KindSend, "could not check whether a node accepts the instances of members: %v", err)
	case len(hosting.AcceptingNodes(nodes, appspec.Spec{}, stmt.Key{})) == 0:
		progress.Warn(ctx, client.KindSend,
			"no node accepts the instances of members yet, so this owner cannot ship; on a node that should run them, %s, then run: %s",
			hosting.AcceptMembers, hosting.RestartFormd)
	}
}

// Ensure returns a pack's root, after fetching whatever s lacks of the pack.
func Ensure(ctx context.Context, c *client.Client, s *store.Store, id cid.Cid) (*rootnode.Root, error) {
	if ok, err := s.Complete(ctx, id); err != nil {
		return nil, err
	} else if !ok {
		if err := c.FetchPack(ctx, s, id); err != nil {
			return nil, err
		}
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", id, err)
	}
	return root, nil
}
