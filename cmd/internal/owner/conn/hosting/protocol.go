package hosting

import (
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func lacksProtocol(n api.Node) bool { return n.Protocol() < nodelabel.Protocol }

// NameWithVersions lists the first nodes with their versions, and counts the rest.
func NameWithVersions(ctx context.Context, c *client.Client, nodes []api.Node) string {
	shown := nodes[:min(len(nodes), MaxShownNodes)]
	text := lists.Join(shown, ", ", func(n api.Node) string { return c.NodeVersionText(ctx, n) })
	if len(nodes) > len(shown) {
		text += fmt.Sprintf(", and %d more", len(nodes)-len(shown))
	}
	return text
}

// ListOlderNodes returns the live nodes that lack this version's protocol number. In a network that anybody can join,
// it returns only those of the owner.
func ListOlderNodes(ctx context.Context, c *client.Client, owner stmt.Key) ([]api.Node, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return dropStrangers(ctx, c, owner, lists.Filter(nodes, func(n api.Node) bool { return lacksProtocol(n) && n.Live != "dead" }))
}

func dropStrangers(ctx context.Context, c *client.Client, owner stmt.Key, nodes []api.Node) ([]api.Node, error) {
	if len(nodes) == 0 {
		return nil, nil
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if !self.Network.Public && !self.Network.Open {
		return nodes, nil
	}
	return lists.Filter(nodes, func(n api.Node) bool { return isOwnNode(c, n, owner) }), nil
}

// ListNodesToUpgrade returns the older nodes that stand in the way of next, a new release of the instance i:
//   - live ones that could run it or keep its disks, except those of strangers;
//   - those of strangers too, if no newer node could run it;
//   - a node that has a replica's only data, even a dead one. It runs any release with that data, whatever its labels.
func ListNodesToUpgrade(ctx context.Context, c *client.Client, i api.Instance, next appspec.Spec) ([]api.Node, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil || !slices.ContainsFunc(nodes, lacksProtocol) {
		return nil, err
	}
	hosts, err := Load(ctx, c, next)
	if err != nil {
		return nil, err
	}
	able := lists.Filter(hosts.Nodes, func(n api.Node) bool { return couldHost(hosts.Spec, ForCaller(c, n)) })
	older := lists.Filter(able, lacksProtocol)
	if len(older) < len(able) {
		if older, err = dropStrangers(ctx, c, next.Owner, older); err != nil {
			return nil, err
		}
	}
	return lists.Filter(hosts.Allowed(), func(n api.Node) bool {
		return lacksProtocol(n) && hasOnlyData(i, n.Key) || slices.ContainsFunc(older, func(o api.Node) bool { return o.Key == n.Key })
	}), nil
}

// couldHost reports whether a node could run s or keep its disks, apart from its protocol number. A node that is too
// small or has another processor can still be a standby, and a drain may end.
func couldHost(s appspec.Spec, n api.Node) bool {
	if n.Memory == 0 || nodelabel.IsWitness(n.Labels) {
		return false
	}
	ignored := client.Edits{Drop: []string{place.ProtocolLabel}}
	if s.HasCopies() {
		ignored.Drop = append(ignored.Drop, place.ArchLabel)
	}
	s.Labels, n.Labels = ignored.ApplyTo(s.Labels), ignored.ApplyTo(n.Labels)
	n.CPUs, n.Memory, n.Disk, n.Draining = appspec.MaxVCPU, appspec.MaxMemory, appspec.MaxDisk, false
	return WhyIneligible(s, n) == ""
}

// hasOnlyData reports whether a replica is tied to a node by its data, and no live node has taken that replica over.
func hasOnlyData(i api.Instance, node stmt.Key) bool {
	if !world.KeepsData(i.Spec.Labels, i.Spec.Env) && !i.HasCopies() {
		return false
	}
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		isSuccessor := func(o api.Replica) bool { return o.Slot == r.Slot && o.Node != node && o.Live != "dead" }
		return r.Node == node && !slices.ContainsFunc(i.Replicas, isSuccessor)
	})
}

// RequireHostsAboveFloor fails if a live node below nodelabel.ProtocolFloor has a replica of one of these instances, or a
// copy. Such a node could ignore a change, or give the replica up with its data. The error wraps client.ErrOutdated.
func RequireHostsAboveFloor(ctx context.Context, c *client.Client, instances ...api.Instance) error {
	var hosts []stmt.Key
	for _, i := range instances {
		hosts = append(hosts, appinfo.PresentHosts(i)...)
	}
	if len(hosts) == 0 {
		return nil
	}
	nodes, err := c.API().Nodes(ctx)
	for _, n := range nodes {
		if n.Live == "dead" || !slices.Contains(hosts, n.Key) {
			continue
		}
		if err := c.RequireFloor(ctx, n); err != nil {
			return err
		}
	}
	return err
}
