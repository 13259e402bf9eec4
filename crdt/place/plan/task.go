package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// endAbandonedTask plans no VM for a task whose guest has reported that no form uses it. Only the
// owner can delete the instance, so the claim stays: it keeps other nodes from starting the task,
// and tells the next form run to remove it. A task with volumes is a builder: it also ends when its
// owner stops it, and its stopped VM keeps the volumes for the next build. endAbandonedTask reports
// whether the claim needs no further planning.
func (p *planner) endAbandonedTask(s *appspec.Spec, c crdt.Claim) bool {
	if s.Labels[nodelabel.Tasks] != nodelabel.TasksRun {
		return false
	}
	if world.HasVolumes(s) && s.Phase == appspec.PhaseStopped {
		c.SpecGeneration = s.Generation
	}
	// A builder's guest says that form run removes it, which is true only of other tasks.
	if world.HasVolumes(s) && (s.Phase == appspec.PhaseStopped || c.Why().Code == codes.TaskAbandoned) {
		setReason(&c, codes.TaskAbandoned, "it keeps its cache for the next build")
	}
	if c.SpecGeneration < s.Generation || c.Why().Code != codes.TaskAbandoned {
		return false
	}
	if vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists && world.HasVolumes(s) {
		p.keep[c.Pack] = true
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
	}
	c.Phase, c.Ready, c.ReadyAt, c.SSHHostKey, c.MeshKey = crdt.ClaimStopped, false, 0, "", ""
	p.out.Claims = append(p.out.Claims, c)
	return true
}
