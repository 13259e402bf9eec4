package hosting

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Each host of a confidential instance gets its key. So a node becomes one only by the owner's word, never by its own.

// IsProtected reports whether a grant hides an instance from its hosts.
func IsProtected(g *appspec.Grant) bool { return g != nil && !g.Simulated }

// requireUnforgeable fails unless a word for a host can mean only n. Any node can take or report any name, and can
// find a key whose peer ID has a certain end.
func requireUnforgeable(c *client.Client, word string, n api.Node) error {
	if n.Self && c.IsLocal() {
		return nil
	}
	return usererr.Errorf(api.ExitUsage,
		"the hosts of a confidential instance are named by their peer IDs, because another node could pose as %s; nothing was changed", word).
		Hint("the connected node says that it is %s; check that on the machine %s, with {form node status}", n.Key, word).
		Hint("then write --on %s, or make that the default with {form kit init --yes --on}, or vouch for it with {form node vouch} and write --on %s",
			n.Key, client.OwnHosts)
}

// Verify returns a test for whether signed statements let a node run s.
func Verify(ctx context.Context, c *client.Client, s appspec.Spec) (func(stmt.Key) bool, error) {
	l, err := Load(ctx, c, s)
	if err != nil {
		return nil, err
	}
	var members *crdt.View // only the root key's statements prove a node's operator
	if slices.ContainsFunc(l.Nodes, func(n api.Node) bool { return slices.Contains(s.Operators, n.Operator) }) {
		if members, err = LoadMembers(ctx, c, s.Owner); err != nil {
			return nil, err
		}
	}
	return func(node stmt.Key) bool {
		n := api.Node{Key: node}
		if members != nil {
			n.Operator = members.OperatorOf(node)
		}
		return l.Allows(n) || slices.Contains(s.Leaving, node)
	}, nil
}

// LoadMembers returns a view with the verified admissions of the nodes that run an owner's instances. It also
// applies the further statements.
func LoadMembers(ctx context.Context, c *client.Client, owner stmt.Key, further ...[]byte) (*crdt.View, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if self.Network.NetworkID() != network {
		return nil, usererr.Errorf(api.ExitNotAllowed, "the peer's answers do not fit network %s", network.Short()).
			Hint("distrust that node, and choose another with --peer")
	}
	raws, err := c.API().MeshStatements(ctx, owner)
	return client.ViewOf(network, self.Network.Root, append(raws, further...)), err
}

// FindLeftSlots returns the slots whose data --leave-now gives up: their nodes were hosts of before, and are none of
// after. It returns none for an ordinary instance.
func FindLeftSlots(ctx context.Context, c *client.Client, before, after appspec.Spec, now api.Instance) (slots []int, err error) {
	if before.Grant == nil {
		return nil, nil
	}
	wasHost, err := Verify(ctx, c, before)
	if err != nil {
		return nil, err
	}
	hosts, err := Load(ctx, c, after)
	if err != nil {
		return nil, err
	}
	for _, r := range now.Replicas {
		n, _ := hosts.Find(r.Node)
		mayLeave := !slices.Equal(before.Operators, after.Operators) || slices.Contains(before.Leaving, r.Node)
		if mayLeave && wasHost(r.Node) && !hosts.Allows(n) && r.Slot >= 0 && r.Slot < before.Replicas && !slices.Contains(slots, r.Slot) {
			slots = append(slots, r.Slot)
		}
	}
	return slots, nil
}
