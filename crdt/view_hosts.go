package crdt

import (
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// MayRun reports whether the claims of a node count for an instance. The node must be a member. If the
// spec names hosts, the node must be one of them, or be leaving and still be needed.
func (v *View) MayRun(spec *appspec.Spec, node stmt.Key) bool {
	if !v.IsMember(node, stmt.RoleNode) {
		return false
	}
	if len(spec.Operators) == 0 || slices.Contains(spec.Leaving, node) && !v.hasHandedOver(spec) {
		return true
	}
	// The spec may come from an Author, which knows no vouches.
	return spec.TrustsOperator(v.OperatorOf(node)) || slices.ContainsFunc(spec.Operators, func(k stmt.Key) bool {
		vouch, has := v.VouchesBy(k).For(node)
		return k == node || has && !vouch.Withdrawn
	})
}

// hasHandedOver reports whether each slot has a named host that no longer needs the leaving ones.
func (v *View) hasHandedOver(spec *appspec.Spec) bool {
	iv, ok := v.insts.get(spec.ID)
	if !ok || iv.spec == nil {
		return false
	}
	slots, tag := spec.Replicas, spec.LeavingTag()
	if spec.Partition == appspec.PartitionFence { // the others are standbys
		slots = min(slots, 1)
	}
	for slot := range slots {
		if !slices.ContainsFunc(iv.claims, func(c Claim) bool {
			return c.Slot == slot && c.Release.Left == tag && iv.spec.Names(c.Node, v.OperatorOf(c.Node))
		}) {
			return false
		}
	}
	return slots > 0
}

// Stranded returns the claims on an instance that no longer count because a vouch was withdrawn while
// their nodes had its data.
func (v *View) Stranded(id string) (out []Claim) {
	iv, ok := v.insts.get(id)
	if !ok || iv.spec == nil || len(iv.spec.Operators) == 0 || len(iv.spec.Vouches) == 0 {
		return nil
	}
	for _, c := range iv.claims {
		hadIt := func(list appspec.Vouches) bool {
			vouch, _ := list.For(c.Node)
			return slices.ContainsFunc(vouch.Had, func(d appspec.DocID) bool { return d.String() == id })
		}
		if !v.MayRun(iv.spec, c.Node) && slices.ContainsFunc(iv.spec.Vouches, hadIt) {
			out = append(out, c)
		}
	}
	return out
}
