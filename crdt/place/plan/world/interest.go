package world

import (
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// smallSwarm is the number of nodes up to which every node watches all others.
const smallSwarm = 16

// interestDepth is how many nodes, beyond the preferred ones, watch the holders of an instance. The
// best-ranked nodes act first, and one of them is enough.
const interestDepth = 3

// Interest returns, sorted by key, the nodes whose death self may have to act on. These are the
// holders of instances that self ranks high for, and the voters of those instances and of instances
// that self runs, and the nodes that share a copied instance with self. In a small swarm it returns all
// other nodes.
func Interest(w World, self stmt.Key) []stmt.Key {
	out := []stmt.Key{}
	if w.Ranks == nil {
		w.Ranks = &Ranks{}
	}
	if len(w.Nodes) <= smallSwarm {
		for i := range w.Nodes {
			out = append(out, w.Nodes[i].Key)
		}
	} else {
		for i := range w.watchedInstances(self) {
			s := &w.Instances[i]
			if members := w.copyMembers(s); slices.Contains(members, self) {
				out = append(out, members...)
			}
			ranks := w.isAmong(firstN(w.RankedNodes(s, w.IsAvailable), interestDepth+s.Replicas), self)
			if CountsVoters(s) && (ranks || w.hasClaim(s, self)) {
				out = append(out, s.Voters...)
			}
			if !ranks {
				continue
			}
			for _, c := range w.Claims[s.ID] {
				if c.Slot < ActiveSpec(s).Replicas {
					out = append(out, c.Node)
				}
			}
		}
	}
	slices.SortFunc(out, stmt.Key.Compare)
	return slices.DeleteFunc(slices.Compact(out), func(k stmt.Key) bool { return k == self })
}
