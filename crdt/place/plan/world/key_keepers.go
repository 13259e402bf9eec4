package world

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// hardwareReason explains why n lacks the processor that s asks for. It is empty if n has it.
func hardwareReason(n *crdt.Node, s *appspec.Spec) string {
	switch {
	case s.Labels[nodelabel.Confidential] != "" && n.Labels[nodelabel.Confidential] == "":
		return "has no hardware for confidential guests (AMD SEV-SNP), or runs formd without it"
	case s.Labels[nodelabel.TEE] == nodelabel.TEESNP && n.Labels[nodelabel.TEE] == nodelabel.TEESimulated:
		return "only simulates the hardware for confidential guests, and the instance does not allow that"
	}
	return ""
}

// MayKeepKeys reports whether a node is able and willing to run a key keeper for s.
func (w World) MayKeepKeys(s *appspec.Spec, node stmt.Key) bool {
	n := w.NodeRecord(node)
	isAble := s.Grant != nil && n != nil && n.Labels[nodelabel.Confidential] != "" && hardwareReason(n, s) == ""
	return isAble && w.MayRun(s, node) && nodelabel.Welcomes(n.Labels, s)
}

// KeyKeepers returns, sorted, the live nodes that should run a key keeper for s, also while s is stopped. They are
// the nodes that have a replica or a copy, the voters and the standbys. Without copies, one spare is among them.
func (w World) KeyKeepers(s *appspec.Spec) []stmt.Key {
	if s.Grant == nil {
		return nil
	}
	nodes := slices.Clone(w.copyMembers(s))
	if s.HasCopies() {
		nodes = append(nodes, s.Voters...)
	}
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed {
			nodes = append(nodes, c.Node)
		}
	}
	if spares := w.SpareNodes(s, w.Claims[s.ID]); len(spares) > 0 { // copyMembers has all standbys of copies
		nodes = append(nodes, spares[0])
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.DeleteFunc(slices.Compact(nodes), func(k stmt.Key) bool { return w.IsDead(k) || !w.MayKeepKeys(s, k) })
}
