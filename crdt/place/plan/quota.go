package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// Only a replica's present node has the definition of a VM that keeps its old size. A standby could not start that
// VM, so a holder undoes a release that the quota refuses. The fallback then passes to the next holder.

// markUndone notes in the claim of a copied replica that it stays with the fallback, if its VM runs that.
func (p *planner) markUndone(s *appspec.Spec, c *crdt.Claim, why string) {
	if previous, ok := s.Previous(); ok && s.HasCopies() && p.VMs[appspec.VMID(c.Instance, c.Slot)].runs(&previous) && p.mayRunPrevious(s) {
		c.Release.Trial, c.Release.Undone, c.Release.Restart = s.Fallback.From, why, previous.Restart
	}
}

// quotaMoveRefusal explains why the holder cannot pass on a replica whose release the quota refuses, and that it could
// not undo. The next holder would run that release. It is empty for all other replicas.
func (p *copyPlanner) quotaMoveRefusal(s *appspec.Spec, c crdt.Claim) string {
	why := p.survey.ExcessOf(s, c.Slot).Why
	if why == "" && c.WhyUndone(s) == "" && p.Packs[s.Pack].State == Complete {
		_, why = p.judgeKeptDisks(s, c)
	}
	if why == "" {
		return ""
	}
	return "first ship a release that fits; the latest is " + why
}
