package notify

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ListUninformed returns the nodes that should know an owner's webhooks, and have come after they were last renewed.
// It needs no key.
func ListUninformed(ctx context.Context, c *client.Client, owner stmt.Key) ([]stmt.Key, error) {
	w, _, err := readStatement(ctx, c, owner)
	if err != nil || len(w.Box) == 0 || len(w.Nodes) == crdt.MaxSealedNodes {
		return nil, err
	}
	chosen, err := chooseNodes(ctx, c, owner, w.Nodes)
	return slices.DeleteFunc(chosen, func(k stmt.Key) bool { return slices.Contains(w.Nodes, k) }), err
}

// chooseNodes returns the nodes that are to know an owner's webhooks. Those of present keep their order.
func chooseNodes(ctx context.Context, c *client.Client, owner stmt.Key, present []stmt.Key) ([]stmt.Key, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	instances, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return nil, err
	}
	members, err := c.API().Members(ctx)
	if err != nil {
		return nil, err
	}
	isPublic := slices.ContainsFunc(members, func(m api.Member) bool { return m.Budget > 0 })
	return rankNodes(owner, isPublic, nodes, instances, present), nil
}

// rankNodes prefers the nodes with the owner's replicas, because only those know about its jobs and backups. Other nodes
// than the owner's own count only where its instances could run on any of them.
func rankNodes(owner stmt.Key, isPublic bool, nodes []api.Node, instances []api.Instance, present []stmt.Key) []stmt.Key {
	var ranked []stmt.Key
	for _, i := range instances {
		ranked = append(ranked, lists.Map(i.Replicas, func(r api.Replica) stmt.Key { return r.Node })...)
	}
	for _, i := range instances {
		for _, p := range i.Protection {
			ranked = append(ranked, lists.Map(p.Copies, func(c api.Copy) stmt.Key { return c.Node })...)
		}
	}
	trustsAll := !isPublic && !slices.ContainsFunc(instances, func(i api.Instance) bool { return len(i.Spec.Operators) > 0 })
	isAble := map[stmt.Key]bool{}
	for _, isOwn := range []bool{true, false} {
		for _, n := range nodes {
			isAble[n.Key] = n.Live != "dead" || slices.Contains(present, n.Key)
			// Any node can name an operator, so in a public network only the root's word counts.
			isOperated := n.Operator == owner || !isPublic && slices.Contains(n.Operators, owner)
			if isOwn && isOperated || !isOwn && trustsAll && nodelabel.Welcomes(n.Labels, &appspec.Spec{Owner: owner}) {
				ranked = append(ranked, n.Key)
			}
		}
	}
	var chosen []stmt.Key
	for _, k := range ranked {
		if isAble[k] && len(chosen) < crdt.MaxSealedNodes && !slices.Contains(chosen, k) {
			chosen = append(chosen, k)
		}
	}
	return lists.Unique(append(lists.Filter(present, func(k stmt.Key) bool { return slices.Contains(chosen, k) }), chosen...))
}
