package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
)

// Nodes that act on Spec.Restores and Spec.HeldFor set RestoresLabel to RestoresRun. A new instance
// that waits for its data requires the label, because an older node would start it empty.
const (
	RestoresLabel = "formd.restores"
	RestoresRun   = "run"
)

// reportAwaitedData changes the claim of a VM that has not started because its restore's data is
// missing. The node has nothing to lose yet, so the claim must not pin the replica to it.
func reportAwaitedData(s *crdt.Spec, c *crdt.Claim, vm VMStatus) {
	if vm.Why.Code != codes.AwaitsData || vm.StartedAt != 0 {
		return
	}
	c.Phase = crdt.ClaimClaimed
	remedy := "; restore a backup of this replica, or start it empty: form manage start " + s.Name
	if again := s.Restores[c.Slot].Command; again != "" {
		remedy = "; if its restore was interrupted, run it again: " + again
	}
	setReason(c, codes.AwaitsData, vm.Reason+remedy)
}
