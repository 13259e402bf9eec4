package nodes

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// Guest is a replica, a copy or a stored disk on a node.
type Guest struct {
	Owner    stmt.Key  `json:"owner"`
	Instance string    `json:"instance"`
	Name     string    `json:"name"`
	Slot     int       `json:"slot"`
	State    string    `json:"state"` // a replica's phase, or api.LoadStandby or api.LoadStored
	CPUs     int       `json:"cpus"`  // this and the sizes are reserved
	Memory   uint64    `json:"memory_bytes"`
	Disk     uint64    `json:"disk_bytes"`
	Load     *api.Load `json:"load,omitzero"`
}

// Guests are those of one node, sorted by owner. Only the node's operator sees the loads of other owners.
type Guests struct {
	List    []Guest  `json:"list"`
	NoLoads []string `json:"no_loads"` // why loads are missing that the caller would otherwise see
}

func readGuests(ctx context.Context, c *client.Client, r Ref) (Guests, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return Guests{}, err
	}
	instances, err := c.API().Instances(ctx, nil)
	if err != nil {
		return Guests{}, err
	}
	g := Guests{NoLoads: []string{}}
	loads, err := usage.Top(ctx, c, usage.Scope{Node: r.Node, Host: c.IsOperator(self) && self.Node.Key == r.Node})
	if err != nil {
		text, _, _ := client.Explain(err)
		g.NoLoads = append(g.NoLoads, text)
	}
	for _, p := range loads.Problems {
		g.NoLoads = append(g.NoLoads, p.String())
	}
	g.List = addLoads(guestsOn(r.Node, instances), loads.Replicas)
	slices.SortFunc(g.List, func(a, b Guest) int {
		return cmp.Or(a.Owner.Compare(b.Owner), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot))
	})
	return g, nil
}

func guestsOn(node stmt.Key, instances []api.Instance) []Guest {
	list := []Guest{}
	for _, i := range instances {
		newGuest := func(slot int, state string) Guest {
			return Guest{Owner: i.Owner, Instance: i.ID, Name: i.Name, Slot: slot, State: state, Disk: i.Spec.DiskBytes}
		}
		for _, r := range i.Replicas {
			if r.Node == node {
				g := newGuest(r.Slot, r.Phase)
				g.CPUs, g.Memory = i.Spec.VCPU, i.Spec.MemoryBytes
				list = append(list, g)
			}
		}
		for _, p := range i.Protection { // a copy stays while no node has the replica
			if slices.ContainsFunc(p.Copies, func(c api.Copy) bool { return c.Node == node }) && indexOfGuest(list, i.ID, p.Slot) < 0 {
				list = append(list, newGuest(p.Slot, api.LoadStandby))
			}
		}
	}
	return list
}

func indexOfGuest(list []Guest, instance string, slot int) int {
	return slices.IndexFunc(list, func(g Guest) bool { return g.Instance == instance && g.Slot == slot })
}

// addLoads also adds what only the node knows, such as the disk of a deleted instance. The node's figures
// for what is reserved replace those of the spec, which the replica may not have yet. A node reports none for a copy.
func addLoads(list []Guest, loads []usage.NodeLoad) []Guest {
	for _, l := range loads {
		at := indexOfGuest(list, l.Instance, l.Slot)
		if at < 0 {
			at, list = len(list), append(list, Guest{Owner: l.Owner, Instance: l.Instance, Name: l.Name, Slot: l.Slot, State: l.State})
		}
		if g := &list[at]; g.Load == nil {
			g.CPUs, g.Memory, g.Load = l.ReservedCPUs, l.ReservedMemory, &l.Load
			if g.State != api.LoadStandby {
				g.Disk = l.ReservedDisk
			}
		}
	}
	return list
}
