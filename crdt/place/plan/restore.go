package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const reasonLacksRestore = "its node lacks the data of its restore; restore it again, or start it with the data that it has: form start "

// reportAwaitedData changes the claim of a VM that has not started because its restore's data is
// missing. If the node has nothing to lose yet, the claim must not pin the replica to it.
func reportAwaitedData(s *appspec.Spec, c *crdt.Claim, vm VMStatus) {
	if vm.Why.Code != codes.AwaitsData || vm.StartedAt != 0 {
		return
	}
	if s.Restores[c.Slot].Required && (vm.HasVolumes || vm.HasData) {
		c.Phase = crdt.ClaimUnhealthy
		setReason(c, codes.AwaitsData, reasonLacksRestore+s.Name)
		return
	}
	c.Phase = crdt.ClaimClaimed
	remedy := "; restore a backup of this replica, or start it empty: form start " + s.Name
	if again := s.Restores[c.Slot].Command; again != "" {
		remedy = "; if its restore was interrupted, run it again: " + again
	}
	setReason(c, codes.AwaitsData, vm.Reason+remedy)
}

// reportRestores notes in this node's claims which restores are finished. A restore stays in the spec if its
// command was killed, and must then hold nothing back.
func (p *planner) reportRestores(s *appspec.Spec, own []crdt.Claim) {
	for i := range own {
		c := &own[i]
		c.Release.Restored = 0
		if r, named := s.Restores[c.Slot]; named && p.VMs[appspec.VMID(c.Instance, c.Slot)].Restored == r.ID {
			c.Release.Restored = r.Tag()
		} else if s.Phase == appspec.PhaseStopped && c.Phase == crdt.ClaimStopped && replacesLostData(s, *c) {
			c.Phase = crdt.ClaimClaimed
			if _, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists {
				reportAwaitedData(s, c, VMStatus{Why: codes.Why{Code: codes.AwaitsData}, Reason: "waits for its data"})
			}
		}
	}
}

// mayGetRestore reports whether the data of a slot's restore, if it has one, can reach a node.
func (w World) mayGetRestore(s *appspec.Spec, slot int, node stmt.Key) bool {
	on := s.Restores[slot].On
	for _, other := range s.Restores { // any order: one match decides
		if other.On == node && on != node && s.Restores[slot].ID != "" {
			return false // a node runs only one replica
		}
	}
	return on.IsZero() || on == node || w.nodeRecord(on) == nil || !w.MayRun(s, on)
}

// The owner can restore a replica whose data is only on absent nodes; see appspec.Takeover.Floor.

// replacesLostData reports whether a claim was made for such a restore, and the spec still names that restore.
func replacesLostData(s *appspec.Spec, c crdt.Claim) bool {
	floor := s.RestoreFloor(c.Slot)
	return floor > 0 && c.Generation >= floor
}

// isClaimable reports whether a slot should be filled. That of a stopped instance is filled only for such a restore.
func isClaimable(s *appspec.Spec, slot int) bool {
	return isRunnable(s) || s.RestoreFloor(slot) > 0 && unsupportedReason(s) == "" && place.OutOfBounds(*s) == ""
}

func hasClaimableSlot(s *appspec.Spec) bool {
	for slot := range s.Replicas {
		if isClaimable(s, slot) {
			return true
		}
	}
	return false
}

// isGivenUp reports whether such a restore replaces the data of a copied slot. A usable copy that answers
// goes first, and the restore then keeps its content as a checkpoint.
func (w World) isGivenUp(s *appspec.Spec, d copiedSlot) bool {
	return d.generation < s.RestoreFloor(d.slot) && !slices.ContainsFunc(d.parts, func(c crdt.Claim) bool {
		return (c.Copy.Whole || c.Node == d.holder && (!c.CopyOnly || c.Copy.Holds)) && !w.isAbsent(c.Node)
	})
}

// preferReturnedData drops the holders that still wait for such a restore, if the node with the data has returned.
func preferReturnedData(s *appspec.Spec, holders []crdt.Claim) []crdt.Claim {
	if !slices.ContainsFunc(holders, func(c crdt.Claim) bool { return hasStarted(c) && c.Generation < s.RestoreFloor(c.Slot) }) {
		return holders
	}
	return slices.DeleteFunc(holders, func(c crdt.Claim) bool { return replacesLostData(s, c) && c.AwaitsRestore(s) })
}

const reasonRestoredElsewhere = "its owner has restored it on another node; this node keeps the earlier data"

// isRestoredElsewhere reports whether such a restore has replaced the data of a claim. The node with the
// restored data need not answer.
func isRestoredElsewhere(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	floor := s.Takeovers[c.Slot].Floor
	return c.Generation < floor && slices.ContainsFunc(claims, func(o crdt.Claim) bool {
		return o.Slot == c.Slot && o.Generation >= floor && hasStarted(o) && !(replacesLostData(s, o) && o.AwaitsRestore(s))
	})
}
