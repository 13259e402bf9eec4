package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
)

// endAbandonedTask plans no VM for a task whose guest has reported that no form uses it. Only the
// owner can delete the instance, so the claim stays: it keeps other nodes from starting the task,
// and tells the next form run to remove it. It reports whether the claim needs no further planning.
func (p *planner) endAbandonedTask(s *crdt.Spec, c crdt.Claim) bool {
	if s.Labels[TasksLabel] != TasksRun || hasVolumes(s) || c.SpecGeneration < s.Generation || c.Why().Code != codes.TaskAbandoned {
		return false
	}
	c.Phase, c.Ready, c.ReadyAt, c.SSHHostKey, c.MeshKey = crdt.ClaimStopped, false, 0, "", ""
	p.out.Claims = append(p.out.Claims, c)
	return true
}

// needsRoom reports whether a claim counts against its node's capacity.
func needsRoom(c crdt.Claim) bool {
	return c.Phase != crdt.ClaimFailed && (c.Phase != crdt.ClaimStopped || c.Why().Code != codes.TaskAbandoned)
}

// isAtRest reports whether the VM of a claim has ended by its guest's choice, and stays off.
func isAtRest(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped && (c.Why().Code == codes.SwitchedOff || c.Why().Code == codes.TaskAbandoned)
}
