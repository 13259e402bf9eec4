package crdt

import (
	"iter"

	"github.com/formthefog/formation/crdt/stmt"
)

// NodeNames formats nodes for display. A node chooses its own name, so names prove nothing and need
// not be unique. The zero value knows no names.
type NodeNames struct {
	names map[stmt.Key]string
	same  map[string]int // number of nodes with each name
}

// NameNodes collects the names that nodes give themselves. It ignores names that are not DNS
// labels.
func NameNodes(nodes iter.Seq2[stmt.Key, string]) NodeNames {
	n := NodeNames{names: map[stmt.Key]string{}, same: map[string]int{}}
	for k, name := range nodes {
		if stmt.IsLabel(name) && n.names[k] == "" {
			n.names[k] = name
			n.same[name]++
		}
	}
	return n
}

// Show returns a node's name: "web1", or "web1…sT3FxVeS" if another node has the same name. For a
// node without a name it returns [stmt.Key.Short].
func (n NodeNames) Show(k stmt.Key) string {
	name := n.names[k]
	if name == "" || n.same[name] > 1 {
		return name + k.Short()
	}
	return name
}

// ShowNode formats a node for display: see [NodeNames.Show].
func (v *View) ShowNode(k stmt.Key) string { return v.listed.nodeNames().Show(k) }

// nodeNames builds the names on first use.
func (l *nodeList) nodeNames() NodeNames {
	l.named.Do(func() {
		l.shown = NameNodes(func(yield func(stmt.Key, string) bool) {
			for _, n := range l.sortedNodes() {
				if !yield(n.Key, n.Name) {
					return
				}
			}
		})
	})
	return l.shown
}
