package world

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// jobWitnesses is how many of an instance's best nodes remember its runs, even without a replica.
const jobWitnesses = 3

// JobRoles says which nodes take part in the jobs of an instance.
type JobRoles struct {
	// Leader is the claim whose replica runs the jobs: the ready one with the lowest slot, or else the
	// lowest slot. Its Node is zero if no live node has a claim.
	Leader crdt.Claim
	// Witnesses are the live nodes that the leader tells about a run before it starts. They include the
	// nodes to which the replica is likely to go next.
	Witnesses []stmt.Key
	// Voters is empty unless a majority of them must know about each run.
	Voters []stmt.Key
}

// JobRoles returns the roles in the jobs of s. All nodes with this view agree.
func (w World) JobRoles(s *appspec.Spec) (r JobRoles) {
	add := func(k stmt.Key) {
		if !w.IsAbsent(k) && !slices.Contains(r.Witnesses, k) {
			r.Witnesses = append(r.Witnesses, k)
		}
	}
	claims := slices.SortedFunc(slices.Values(w.Claims[s.ID]), func(a, b crdt.Claim) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), cmp.Compare(b.Generation, a.Generation), a.Node.Compare(b.Node))
	})
	for _, c := range claims {
		add(c.Node)
		isBetter := r.Leader.Node.IsZero() || c.Ready && !r.Leader.Ready
		if isBetter && c.Slot < s.Replicas && !w.IsAbsent(c.Node) {
			r.Leader = c
		}
	}
	for _, c := range w.Copies[s.ID] {
		add(c.Node)
	}
	for _, i := range firstN(w.RankedNodes(s, func(n *crdt.Node) bool { return !w.IsDead(n.Key) }), jobWitnesses) {
		add(w.Nodes[i].Key)
	}
	if CountsVoters(s) {
		for _, k := range s.Voters {
			add(k)
			if w.NodeRecord(k) != nil {
				r.Voters = append(r.Voters, k)
			}
		}
	}
	return r
}
