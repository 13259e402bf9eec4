package reach

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Fleet is the input for the peers of nodes. *crdt.View implements it.
type Fleet interface {
	Nodes() []crdt.Node // members only, sorted by key
	Devices(owner stmt.Key) []crdt.Device
	Root() stmt.Key
	Public() bool // anybody may be a member
	Rank(node stmt.Key) uint64
}

// ringRadius is how many nodes on each side, in the ring of keys, are a node's peers. The ring
// keeps the relation symmetric in a large group.
const ringRadius = MaxPeers / 4

// OfNode returns the peers of a node's own station, or nil if it has none. They are the devices of
// its confirmed operators, and the nodes of its group. The node's own list of operators is not
// enough, because any node can name anybody.
//
// A group is the nodes for which the root named the same operator. In a network with a root that
// is not public, the nodes without any operator, named by the root or by themselves, are also a
// group.
func OfNode(f Fleet, node stmt.Key) []Party {
	all := meshNodes(f)
	at := slices.IndexFunc(all, func(n crdt.Node) bool { return n.Key == node })
	if at < 0 {
		return nil
	}
	self := all[at]
	var out []Party
	taken := map[Key]bool{Key(self.MeshKey): true}
	for _, owner := range ConfirmedOperators(f, self) {
		for _, p := range meshDevices(f, owner) {
			if !taken[p.Key] && len(out) < MaxPeers/2 {
				taken[p.Key] = true
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, Party.compare)
	for _, n := range groupNeighbours(f, all, self) {
		if !taken[Key(n.MeshKey)] {
			out = append(out, nodeParty(n))
		}
	}
	return out
}

// NodesOf returns the nodes that a device may reach: those that have owner as a confirmed operator.
// It returns nil if the device is not the owner's.
func NodesOf(f Fleet, owner, device stmt.Key) []Party {
	own := meshDevices(f, owner)
	if !slices.ContainsFunc(own, func(p Party) bool { return p.Device == device }) {
		return nil
	}
	var out []Party
	for _, n := range meshNodes(f) {
		if !slices.Contains(ConfirmedOperators(f, n), owner) || slices.ContainsFunc(own, func(p Party) bool { return p.Key == Key(n.MeshKey) }) {
			continue
		}
		if out = append(out, nodeParty(n)); len(out) == MaxPeers {
			break
		}
	}
	return out
}

// Nodes returns the nodes that have a mesh key, sorted by key.
func Nodes(f Fleet) []Party {
	all := meshNodes(f)
	out := make([]Party, len(all))
	for i, n := range all {
		out[i] = nodeParty(n)
	}
	return out
}

// IsNode reports whether the party is a node's own station.
func (p Party) IsNode() bool { return p.Device.IsZero() && p.Instance == "" }

func nodeParty(n crdt.Node) Party {
	return Party{Key: Key(n.MeshKey), Owner: n.Operator, Node: n.Key, Address4: n.Address4, Ready: true}
}

// meshNodes returns the nodes with a mesh key, sorted by key. If two have the same mesh key, the
// first in admission order keeps it.
func meshNodes(f Fleet) []crdt.Node {
	holder := map[stmt.Key]crdt.Node{}
	for _, n := range f.Nodes() {
		if n.MeshKey.IsZero() {
			continue
		}
		old, taken := holder[n.MeshKey]
		if !taken || cmp.Or(cmp.Compare(f.Rank(n.Key), f.Rank(old.Key)), n.Key.Compare(old.Key)) < 0 {
			holder[n.MeshKey] = n
		}
	}
	out := make([]crdt.Node, 0, len(holder))
	for _, n := range f.Nodes() {
		if !n.MeshKey.IsZero() && holder[n.MeshKey].Key == n.Key {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b crdt.Node) int { return a.Key.Compare(b.Key) })
	return out
}

// ConfirmedOperators returns the keys that a node names as operators, if the root names them too or
// they list the node.
func ConfirmedOperators(f Fleet, n crdt.Node) []stmt.Key {
	listsNode := func(owner stmt.Key) bool {
		return slices.ContainsFunc(f.Devices(owner), func(d crdt.Device) bool { return d.Node && d.Key == n.Key })
	}
	return lists.Filter(n.Named, func(k stmt.Key) bool { return !k.IsZero() && (k == n.Operator || listsNode(k)) })
}

// meshDevices returns an owner's devices that have a mesh key and may reach nodes, sorted by device key.
func meshDevices(f Fleet, owner stmt.Key) []Party {
	var out []Party
	for _, d := range f.Devices(owner) {
		if !d.MeshKey.IsZero() && d.MayReachNodes() && !slices.ContainsFunc(out, func(p Party) bool { return p.Key == Key(d.MeshKey) }) {
			out = append(out, Party{Key: Key(d.MeshKey), Owner: owner, Device: d.Key, Name: d.Name})
		}
	}
	return out
}

// groupNeighbours returns the other nodes of self's group, or in a large group the nearest in the
// ring of keys.
func groupNeighbours(f Fleet, all []crdt.Node, self crdt.Node) []crdt.Node {
	group := slices.DeleteFunc(slices.Clone(all), func(n crdt.Node) bool { return !sameGroup(f, self, n) })
	at := slices.IndexFunc(group, func(n crdt.Node) bool { return n.Key == self.Key })
	if at < 0 {
		return nil
	}
	if len(group) <= 2*ringRadius {
		return slices.Delete(group, at, at+1)
	}
	var out []crdt.Node
	for d := -ringRadius; d <= ringRadius; d++ {
		if d != 0 {
			out = append(out, group[(at+d+len(group))%len(group)])
		}
	}
	slices.SortFunc(out, func(a, b crdt.Node) int { return a.Key.Compare(b.Key) })
	return out
}

func sameGroup(f Fleet, a, b crdt.Node) bool {
	if !a.Operator.IsZero() || !b.Operator.IsZero() {
		return a.Operator == b.Operator
	}
	return !f.Root().IsZero() && !f.Public() && len(a.Operators) == 0 && len(b.Operators) == 0
}
