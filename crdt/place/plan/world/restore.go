package world

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// mayGetRestore reports whether the data of a slot's restore, if it has one, can reach a node.
func (w World) mayGetRestore(s *appspec.Spec, slot int, node stmt.Key) bool {
	on := s.Restores[slot].On
	for _, other := range s.Restores { // any order: one match decides
		if other.On == node && on != node && s.Restores[slot].ID != "" {
			return false // a node runs only one replica
		}
	}
	return on.IsZero() || on == node || w.NodeRecord(on) == nil || !w.MayRun(s, on)
}

// IsGivenUp reports whether such a restore replaces the data of a copied slot. A usable copy that answers
// goes first, and the restore then keeps its content as a checkpoint.
func (w World) IsGivenUp(s *appspec.Spec, d CopiedSlot) bool {
	return d.Generation < s.RestoreFloor(d.Slot) && !slices.ContainsFunc(d.Parts, func(c crdt.Claim) bool {
		return (c.Copy.Whole || c.Node == d.Holder && (!c.CopyOnly || c.Copy.Holds)) && !w.IsAbsent(c.Node)
	})
}

// preferReturnedData drops the holders that still wait for such a restore, if the node with the data has returned.
func preferReturnedData(s *appspec.Spec, holders []crdt.Claim) []crdt.Claim {
	if !slices.ContainsFunc(holders, func(c crdt.Claim) bool { return HasStarted(c) && c.Generation < s.RestoreFloor(c.Slot) }) {
		return holders
	}
	return slices.DeleteFunc(holders, func(c crdt.Claim) bool { return ReplacesLostData(s, c) && c.AwaitsRestore(s) })
}
