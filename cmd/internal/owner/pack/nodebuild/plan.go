package nodebuild

import (
	"slices"

	"github.com/formthefog/formation/fogvm/build/buildplan"
)

// A flatPlan lists the nodes of a plan, each once and after its inputs. The last is the result. An encoder
// that followed the pointers would repeat a stage for each step that uses it.
type flatPlan []flatNode

type flatNode struct {
	Node   buildplan.Node // without its inputs
	Inputs []int          // in the order of inputsOf; -1 for the empty file system
}

func inputsOf(n *buildplan.Node) []**buildplan.Node {
	inputs := []**buildplan.Node{&n.Parent}
	for i := range n.Actions {
		inputs = append(inputs, &n.Actions[i].From)
	}
	for i := range n.Mounts() {
		inputs = append(inputs, &n.Run.Mounts[i].From)
	}
	return inputs
}

func flatten(root *buildplan.Node) (plan flatPlan) {
	index := map[*buildplan.Node]int{nil: -1}
	var visit func(*buildplan.Node) int
	visit = func(n *buildplan.Node) int {
		if at, seen := index[n]; seen {
			return at
		}
		flat := flatNode{Node: *n}
		flat.Node.Actions = slices.Clone(n.Actions)
		if n.Run != nil {
			flat.Node.Run = new(*n.Run)
			flat.Node.Run.Mounts = slices.Clone(n.Run.Mounts)
		}
		for _, input := range inputsOf(&flat.Node) {
			flat.Inputs, *input = append(flat.Inputs, visit(*input)), nil
		}
		plan = append(plan, flat)
		index[n] = len(plan) - 1
		return index[n]
	}
	visit(root)
	return plan
}

// link undoes flatten, in place.
func (p flatPlan) link() (root *buildplan.Node) {
	for i := range p {
		root = &p[i].Node
		for j, input := range inputsOf(root) {
			if at := p[i].Inputs[j]; at >= 0 {
				*input = &p[at].Node
			}
		}
	}
	return root
}

func (p flatPlan) usesGit() bool {
	return slices.ContainsFunc(p, func(n flatNode) bool { return n.Node.Git != nil })
}

// mayChange reports whether the plan downloads something that can differ from one build to the next.
func (p flatPlan) mayChange() bool {
	return p.usesGit() || slices.ContainsFunc(p, func(n flatNode) bool { return n.Node.Download != nil && n.Node.Download.Checksum == "" })
}
