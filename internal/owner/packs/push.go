// Package packs sends packs to nodes, compares them, and finds their bases.
//
// [PushFor] offers the pack of an instance that names its hosts to no other node. A push reaches one node; package
// await serves the pack until enough nodes have it.
package packs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/hosting"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// maxPushTries limits the other nodes that are asked to fetch a pack when the entry node refuses
// it.
const maxPushTries = 8

// PushPack makes a node fetch a pack from this process. It asks the entry node. If that node
// refuses the owner's packs, PushPack tries nodes that accept them.
func PushPack(ctx context.Context, c *client.Client, id cid.Cid) error {
	self, err := c.API().Node(ctx)
	if err != nil {
		return err
	}
	var refused error = usererr.Errorf(api.ExitNotAllowed, "a witness keeps no packs, and no other node accepts them").Hint("to list the nodes: {form node ls}")
	if plan.IsWitness(self.Node.Labels) {
		c.Offer(id, nil)
	} else if refused = PushToEntry(ctx, c, id, "pack"); api.ExitCode(refused) != api.ExitNotAllowed {
		return refused
	}
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	others := AcceptingNodes(nodes, crdt.Spec{Owner: owner}, client.PeerKey(entry))
	if len(others) == 0 && slices.ContainsFunc(nodes, func(n api.Node) bool { return plan.LabelAccepts(n.Labels[plan.AcceptLabel], owner) }) {
		return refused // it has the operator's reason
	} else if len(others) == 0 {
		return usererr.Errorf(api.ExitNotAllowed, "no node in this network accepts the packs of %s", owner).
			Hint("an operator can change that on a node: %s, then run: %s", hosting.AcceptMembers, hosting.RestartFormd)
	}
	progress.Note(ctx, client.KindSend, "node %s does not accept your packs; trying others that do", c.NodeName(ctx, client.PeerKey(entry)))
	return pushToFirst(ctx, c, others, id, "")
}

// PushFor is PushPack for the pack of s. If s names hosts, no other node gets it.
func PushFor(ctx context.Context, c *client.Client, id cid.Cid, s crdt.Spec) (err error) {
	if len(s.Operators) == 0 {
		return PushPack(ctx, c, id)
	}
	if s.Owner, err = c.Owner(); err != nil {
		return err
	}
	hosts, err := hosting.Load(ctx, c, s)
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
	nodes := slices.DeleteFunc(hosts.Allowed(), func(n api.Node) bool { return n.Labels[plan.HostsLabel] != plan.HostsNamed })
	if s.Labels[plan.HostsLabel] == "" {
		nodes, proof = hosts.Allowed(), ""
	}
	nodes = lists.Map(nodes, func(n api.Node) api.Node { return hosting.ForCaller(c, n) })
	targets := AcceptingNodes(nodes, hosts.Spec, stmt.Key{})
	if len(targets) == 0 {
		if err := hosting.Check(ctx, c, hosts); err != nil {
			return err
		}
		return usererr.Errorf(api.ExitFailed, "none of the hosts of %s accepts its pack", s.Name).Hint("to see why: {form explain %s}", s.Name)
	}
	c.Offer(id, targets)
	return pushToFirst(ctx, c, targets, id, proof)
}

// PushForInstance is PushFor for an instance that exists.
func PushForInstance(ctx context.Context, c *client.Client, id cid.Cid, i api.Instance) error {
	_, spec, err := c.LoadSpec(ctx, i)
	if err != nil {
		return err
	}
	return PushFor(ctx, c, id, spec)
}

// pushToFirst tries nodes in turn until one has the pack. proof is api.FetchRequest.Proof.
func pushToFirst(ctx context.Context, c *client.Client, nodes []stmt.Key, id cid.Cid, proof string) error {
	var errs []error
	for _, node := range nodes[:min(len(nodes), maxPushTries)] {
		peer, err := c.APIOf(ctx, node)
		if err == nil {
			err = pushToNode(ctx, c, peer, node, id, "pack", proof)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		progress.Note(ctx, client.KindSend, "node %s: %v", c.NodeName(ctx, node), err)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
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
	c.Offer(id, nil)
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
	c.RecordPackSent(id)
	if last.Total <= 0 {
		progress.Note(ctx, client.KindSend, "peer %s already has the %s", c.NodeName(ctx, node), kind)
		return nil
	}
	progress.Note(ctx, client.KindSend, "peer %s has the %s: %s, of which %s was transferred", c.NodeName(ctx, node), kind, phrase.Bytes(uint64(last.Total)), phrase.Bytes(uint64(max(last.Moved, 0))))
	return nil
}

// AcceptingNodes lists the nodes that accept an instance, except without. Live nodes that are not
// draining come first.
func AcceptingNodes(nodes []api.Node, s crdt.Spec, without stmt.Key) []stmt.Key {
	likely := func(n api.Node) int {
		switch {
		case n.Live == "dead":
			return 2
		case n.Live != "alive" || n.Draining || plan.Unwritable(n.Labels):
			return 1
		}
		return 0
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return n.Key == without || plan.IsWitness(n.Labels) || !plan.Welcomes(n.Labels, &s)
	})
	slices.SortStableFunc(nodes, func(x, y api.Node) int { return cmp.Compare(likely(x), likely(y)) })
	return lists.Map(nodes, func(n api.Node) stmt.Key { return n.Key })
}

// WarnNoHost warns if no node would run a new owner's instances. The ticket is valid either way, so
// a failed check is only a warning.
func WarnNoHost(ctx context.Context, c *client.Client) {
	nodes, err := c.API().Nodes(ctx)
	switch {
	case err != nil:
		progress.Warn(ctx, client.KindSend, "could not check whether a node accepts the instances of members: %v", err)
	case len(AcceptingNodes(nodes, crdt.Spec{}, stmt.Key{})) == 0:
		progress.Warn(ctx, client.KindSend, "no node accepts the instances of members yet, so this owner cannot ship; on a node that should run them, %s, then run: %s",
			hosting.AcceptMembers, hosting.RestartFormd)
	}
}

// Ensure returns a pack's root, after fetching whatever s lacks of the pack.
func Ensure(ctx context.Context, c *client.Client, s *store.Store, id cid.Cid) (*store.Root, error) {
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
