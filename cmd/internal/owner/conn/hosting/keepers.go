package hosting

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// A release's pack and variables reach a node before its spec is signed, so that an interrupted command leaves no
// release that nobody can start. That node, the keeper, should be one that gets them anyway.

// maxKeepers limits the nodes that are tried.
const maxKeepers = 8

// Keeper is a node that may be given a release.
type Keeper struct {
	Node        stmt.Key
	IsConnected bool // the client uses its API
}

// ListKeepers returns the nodes that may be given the pack and the variables of s, best first: those that have the pack,
// the instance's present hosts, and then the nodes in the order in which they would claim it. The list is not empty.
func ListKeepers(ctx context.Context, c *client.Client, s appspec.Spec) ([]Keeper, error) {
	hosts, err := Load(ctx, c, s)
	if err != nil {
		return nil, err
	}
	var present []stmt.Key
	if s.Generation > 0 && s.ID != "" {
		i, err := c.API().Instance(ctx, s.ID)
		if err != nil && api.ExitCode(err) != api.ExitNotFound {
			return nil, err
		}
		present = append(lists.Map(i.Replicas, func(r api.Replica) stmt.Key { return r.Node }), appinfo.PresentHosts(i)...)
	}
	nodes := lists.Map(hosts.Allowed(), func(n api.Node) api.Node { return ForCaller(c, n) })
	order := slices.Concat(listHolders(c, nodes, s.Pack, present), present, rankNodes(hosts.Spec, nodes))
	position := func(n api.Node) uint { return uint(slices.Index(order, n.Key)) } // an absent node comes last
	slices.SortStableFunc(nodes, func(x, y api.Node) int { return cmp.Compare(position(x), position(y)) })
	entry, hasRecord := lists.Find(hosts.Nodes, func(n api.Node) bool { return n.Self })
	keepers := lists.Map(AcceptingNodes(nodes, hosts.Spec, stmt.Key{}), func(k stmt.Key) Keeper { return Keeper{k, k == entry.Key} })
	if !hasRecord && len(s.Operators) == 0 { // the connected node has only just started
		self, err := c.API().Node(ctx)
		if err != nil {
			return nil, err
		}
		keepers = append(keepers, Keeper{self.Node.Key, true})
	}
	if len(keepers) == 0 {
		return nil, explainNoKeeper(ctx, c, hosts)
	}
	if at := slices.IndexFunc(keepers, func(k Keeper) bool { return k.IsConnected }); at >= maxKeepers { // it may be the only one within reach
		keepers[maxKeepers-1] = keepers[at]
	}
	return keepers[:min(len(keepers), maxKeepers)], nil
}

// listHolders returns the nodes that have a pack. If the instance has hosts, only they count.
func listHolders(c *client.Client, nodes []api.Node, pack string, present []stmt.Key) (holders []stmt.Key) {
	for _, n := range nodes {
		switch {
		case n.Key == c.SentTo(pack), n.Self && slices.Contains(n.Holds, pack) && len(present) == 0:
			holders = slices.Insert(holders, 0, n.Key)
		case slices.Contains(n.Holds, pack) && (len(present) == 0 || slices.Contains(present, n.Key)):
			holders = append(holders, n.Key)
		}
	}
	return holders
}

// rankNodes returns the nodes that could run s, best first. Those without room for it come last.
func rankNodes(s appspec.Spec, nodes []api.Node) []stmt.Key {
	s.GPU = "" // the API does not tell a node's
	ranked := place.Order(s, lists.Map(nodes, candidateOf))
	need, isFull := place.Need(s), map[stmt.Key]bool{}
	for _, n := range nodes {
		isFull[n.Key] = n.FreeMemory != nil && *n.FreeMemory < need.Memory || n.FreeDisk != nil && *n.FreeDisk < need.Disk
	}
	return slices.Concat(lists.Filter(ranked, func(k stmt.Key) bool { return !isFull[k] }), ranked)
}

func candidateOf(n api.Node) place.Candidate {
	return place.Candidate{
		Key: n.Key, Operator: n.Operator, Labels: n.Labels, Region: n.Region, Draining: n.Draining, Alive: n.Live != "dead",
		Total: crdt.Resources{CPUs: n.CPUs, Memory: n.Memory, Disk: n.Disk}, Unvouched: true,
	}
}

func explainNoKeeper(ctx context.Context, c *client.Client, hosts List) error {
	s := hosts.Spec
	if len(s.Operators) > 0 {
		return cmp.Or[error](Check(ctx, c, hosts),
			usererr.Errorf(api.ExitFailed, "none of the hosts of %s accepts its pack", s.Name).Hint("to see why: {form explain %s}", s.Name))
	}
	for _, n := range hosts.Nodes {
		if reason, refused := nodelabel.RefusalIn(n.Labels, &s); refused {
			return usererr.Errorf(api.ExitNotAllowed, "the operator of node %s refuses the instances of %s: %s",
				c.NodeName(ctx, n.Key), s.Owner, cmp.Or(reason, "no reason was given"))
		}
	}
	if !slices.ContainsFunc(hosts.Nodes, func(n api.Node) bool { return !nodelabel.IsWitness(n.Labels) }) {
		return usererr.Errorf(api.ExitNotAllowed, "a witness keeps no packs, and no other node accepts them").Hint("to list the nodes: {form node ls}")
	}
	return usererr.Errorf(api.ExitNotAllowed, "no node in this network accepts the packs of %s", s.Owner).
		Hint("an operator can change that on a node: %s, then run: %s", AcceptMembers, RestartFormd)
}

// TryKeepers calls give for one node after the other, until it succeeds. Each API has the owner's session.
func TryKeepers(ctx context.Context, c *client.Client, keepers []Keeper, give func(stmt.Key, *api.Client) error) error {
	var errs []error
	for n, k := range keepers {
		var peer *api.Client
		var err error
		if k.IsConnected {
			peer, err = c.OwnerAPI(ctx)
		} else {
			peer, err = c.ReachAPI(ctx, k.Node)
		}
		if err == nil {
			err = give(k.Node, peer)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		errs = append(errs, err)
		if n+1 < len(keepers) {
			progress.Note(ctx, client.KindSend, "node %s: %v", c.NodeName(ctx, k.Node), err)
		}
	}
	if len(errs) == 1 {
		return errs[0]
	}
	return errors.Join(errs...)
}

// AcceptingNodes lists the nodes that accept an instance, except without. Live nodes that are not
// draining come first.
func AcceptingNodes(nodes []api.Node, s appspec.Spec, without stmt.Key) []stmt.Key {
	likely := func(n api.Node) int {
		switch {
		case n.Live == "dead":
			return 2
		case n.Live != "alive" || n.Draining || nodelabel.Unwritable(n.Labels):
			return 1
		}
		return 0
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return n.Key == without || nodelabel.IsWitness(n.Labels) || !nodelabel.Welcomes(n.Labels, &s)
	})
	slices.SortStableFunc(nodes, func(x, y api.Node) int { return cmp.Compare(likely(x), likely(y)) })
	return lists.Map(nodes, func(n api.Node) stmt.Key { return n.Key })
}
