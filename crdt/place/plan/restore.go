package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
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
		} else if s.Phase == appspec.PhaseStopped && c.Phase == crdt.ClaimStopped && world.ReplacesLostData(s, *c) {
			c.Phase = crdt.ClaimClaimed
			if _, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists {
				reportAwaitedData(s, c, VMStatus{Why: codes.Why{Code: codes.AwaitsData}, Reason: "waits for its data"})
			}
		}
	}
}

func hasClaimableSlot(s *appspec.Spec) bool {
	for slot := range s.Replicas {
		if world.IsClaimable(s, slot) {
			return true
		}
	}
	return false
}

const reasonRestoredElsewhere = "its owner has restored it on another node; this node keeps the earlier data"

// isRestoredElsewhere reports whether such a restore has replaced the data of a claim. The node with the
// restored data need not answer.
func isRestoredElsewhere(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	floor := s.Takeovers[c.Slot].Floor
	return c.Generation < floor && slices.ContainsFunc(claims, func(o crdt.Claim) bool {
		return o.Slot == c.Slot && o.Generation >= floor && world.HasStarted(o) && !(world.ReplacesLostData(s, o) && o.AwaitsRestore(s))
	})
}

// The owner can restore a replica whose data is only on absent nodes; see appspec.Takeover.Floor.
