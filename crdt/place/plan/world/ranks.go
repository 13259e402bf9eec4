package world

import (
	"iter"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// Ranks caches the rankings of nodes between plans, so that the cost of a plan depends on what
// changed and not on instances × nodes. All results are the same without it. It is not safe for
// concurrent use. The zero value is ready to use.
type Ranks struct {
	nodes []crdt.Node // the nodes that field was built from
	field place.Field
}

// Field returns the place.Field of nodes, which are sorted by key. The result belongs to r.
func (r *Ranks) Field(nodes []crdt.Node) *place.Field {
	if r.nodes != nil && nodesRankAlike(r.nodes, nodes) {
		r.nodes = nodes
		return &r.field
	}
	cands := make([]place.Candidate, len(nodes))
	for i := range nodes {
		cands[i] = toCandidate(&nodes[i])
	}
	r.field.Set(cands)
	r.nodes = nodes
	return &r.field
}

// RankedNodes yields the positions in w.Nodes of the nodes that may run s and pass able, best
// first.
func (w World) RankedNodes(s *appspec.Spec, able func(n *crdt.Node) bool) iter.Seq[int] {
	return w.rankingField().Order(*s, w.eligibleFilter(s, able))
}

// rankForSlot returns place.Rank of the nodes that may run s and pass able.
func (w World) rankForSlot(s *appspec.Spec, slot int, able func(n *crdt.Node) bool, held map[stmt.Key]int) []stmt.Key {
	return w.rankingField().Rank(*s, slot, w.eligibleFilter(s, able), held)
}

func (w World) rankingField() *place.Field {
	if w.Ranks == nil {
		return (&Ranks{}).Field(w.Nodes)
	}
	return w.Ranks.Field(w.Nodes)
}

// eligibleFilter returns a filter, by position, for the nodes that accept s, may run it and pass
// able.
func (w World) eligibleFilter(s *appspec.Spec, able func(n *crdt.Node) bool) func(i int) bool {
	return func(i int) bool {
		n := &w.Nodes[i]
		return w.MayRun(s, n.Key) && nodelabel.Welcomes(n.Labels, s) && able(n)
	}
}

func firstN(order iter.Seq[int], n int) []int {
	out := make([]int, 0, n)
	if n <= 0 {
		return out
	}
	for i := range order {
		if out = append(out, i); len(out) == n {
			break
		}
	}
	return out
}

func (w World) isAmong(at []int, k stmt.Key) bool {
	return slices.ContainsFunc(at, func(i int) bool { return w.Nodes[i].Key == k })
}

// CandidateNodes returns the nodes that may run s, ignoring their free capacity.
func (w World) CandidateNodes(s *appspec.Spec) []place.Candidate {
	out := make([]place.Candidate, 0, len(w.Nodes))
	for i := range w.Nodes {
		n := &w.Nodes[i]
		if !w.IsDead(n.Key) && !n.Draining && w.IneligibleReason(n, s) == "" {
			out = append(out, toCandidate(n))
		}
	}
	return out
}
