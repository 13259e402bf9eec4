package packs

import (
	"context"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/hosting"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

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
