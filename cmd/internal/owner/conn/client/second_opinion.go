package client

import (
	"context"
	"slices"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// The connected node may have missed an owner's latest changes, for example if it is the first to return after an outage.
// A caller asks other nodes too before it takes an instance for ended.

// AloneNotice returns nil unless the connected node says that it is cut off, and knows other nodes.
func (c *Client) AloneNotice(ctx context.Context) advice.Text {
	if self, err := c.API().Node(ctx); err != nil || self.Alone == "" {
		return nil
	} else if nodes, err := c.API().EntryNodes(ctx, stmt.Key{}); err != nil || len(nodes) < 2 {
		return nil
	}
	return advice.Textf("the connected node reaches no other node, so it may lack your latest changes; to see why: {form doctor}")
}

// ListEntryNodes returns the other nodes through which the owner's machines may have made a change. In a public or open
// network these are only the owner's own and the configured ones, because a stranger's silence must block nothing.
func (c *Client) ListEntryNodes(ctx context.Context, owner stmt.Key) ([]api.Node, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := c.API().EntryNodes(ctx, owner)
	nodes = swarm.ChooseEntries(self.Network, nodes, owner, c.cfg.Route.Peers)
	return slices.DeleteFunc(nodes, func(n api.Node) bool { return n.Self }), err
}

// MergeOwnerViews returns what the connected node and others know together of an owner, and which of those do not answer.
func (c *Client) MergeOwnerViews(ctx context.Context, owner stmt.Key, others []stmt.Key) (v *crdt.View, silent []stmt.Key, err error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, nil, err
	}
	answers, errs := make([][][]byte, len(others)), make([]error, len(others))
	asking, cancel := context.WithTimeout(ctx, SurveyTimeout)
	defer cancel()
	var all sync.WaitGroup
	for at, key := range others {
		all.Go(func() {
			var node *api.Client
			if node, errs[at] = c.ReachAPI(asking, key); errs[at] == nil {
				answers[at], errs[at] = node.OwnerStatements(asking, owner)
			}
		})
	}
	all.Wait()
	for at, key := range others {
		if errs[at] != nil {
			c.cfg.Logger.Debug("ask for the owner's statements", "node", key, "err", errs[at])
			silent = append(silent, key)
		}
	}
	own, err := c.API().OwnerStatements(ctx, owner)
	return ViewOf(network, stmt.Key{}, append(answers, own)...), silent, err
}

// ReachAPI is APIOf for a node that must also answer, within HostTimeout.
func (c *Client) ReachAPI(ctx context.Context, key stmt.Key) (*api.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, HostTimeout)
	defer cancel()
	node, err := c.APIOf(ctx, key)
	if err == nil {
		_, err = node.Health(ctx)
	}
	return node, err
}

// ConfirmGone checks an instance of the caller that the connected node lacks, or shows as ended. It returns nil if the
// owner has deleted the instance, or if most nodes answer and agree. Doubt has the exit code api.ExitUnreachable.
// lives tells whether a spec has not ended yet; if it is nil, no spec has.
func (c *Client) ConfirmGone(ctx context.Context, id string, lives func(appspec.Spec) bool) error {
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	if v, err := c.OwnerView(ctx, owner); err != nil || v.Deleted(owner, id) {
		return err
	}
	nodes, err := c.ListEntryNodes(ctx, owner)
	if err != nil {
		return err
	}
	live := lists.Filter(nodes, func(n api.Node) bool { return n.Live != "dead" })
	v, silent, err := c.MergeOwnerViews(ctx, owner, lists.Map(live, func(n api.Node) stmt.Key { return n.Key }))
	if err != nil {
		return err
	}
	spec, exists := v.Instance(id)
	answered, total := 1+len(live)-len(silent), 1+len(nodes) // with the connected node
	switch {
	case v.Deleted(owner, id):
	case exists && (lives == nil || lives(spec)):
		return usererr.Errorf(api.ExitUnreachable, "the connected node has not yet heard of the latest change of %s", spec.Name)
	case answered <= total/2:
		return usererr.Errorf(api.ExitUnreachable, "only %d of %d nodes can be asked, and the others may know more of %s", answered, total, id)
	}
	return nil
}
