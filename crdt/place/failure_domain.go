package place

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// DomainLabel is the node label that names its failure domain, such as a rack, a switch or a
// building. Equal names mean the same domain, even under different operators.
const DomainLabel = "domain"

// Domain is a failure domain: the nodes with one DomainLabel, else those of one operator, else a
// single node.
type Domain struct {
	Name string
	Key  stmt.Key // of the operator or the node; zero with a Name
}

// DomainOf returns a node's failure domain.
func DomainOf(c Candidate) Domain {
	name := c.Labels[DomainLabel]
	if c.hasVouchedDomain {
		name = c.vouchedDomain
	}
	switch {
	case name != "":
		return Domain{Name: name}
	case !c.Operator.IsZero():
		return Domain{Key: c.Operator}
	}
	return Domain{Key: c.Key}
}

// String returns the domain's name or key.
func (d Domain) String() string {
	if d.Name != "" {
		return d.Name
	}
	return d.Key.String()
}

// scoredNode is a node with its score for one instance.
type scoredNode struct {
	key    stmt.Key
	domain Domain
	score  uint64
	weight uint64
}

// compareScores orders by score/weight. It multiplies instead of dividing: a score is below 2^47
// and a weight at most 2^16, so the products fit.
func compareScores(a, b scoredNode) int {
	return cmp.Or(cmp.Compare(a.score*b.weight, b.score*a.weight), a.key.Compare(b.key))
}

// spreadOverDomains reorders a list sorted by score, so that the best node of every domain precedes
// the second of any. used counts the nodes that each domain has already contributed.
//
// When a node leaves, the others of its domain move up one round and no node moves down. All other
// nodes among the first R therefore stay there.
func spreadOverDomains(list []scoredNode, used map[Domain]int) []stmt.Key {
	given := make(map[Domain]int, len(used)+1)
	type placed struct {
		key   stmt.Key
		round int
	}
	out := make([]placed, len(list))
	for i, d := range list {
		out[i] = placed{d.key, used[d.domain] + given[d.domain]}
		given[d.domain]++
	}
	slices.SortStableFunc(out, func(a, b placed) int { return cmp.Compare(a.round, b.round) })
	keys := make([]stmt.Key, len(out))
	for i, p := range out {
		keys[i] = p.key
	}
	return keys
}
