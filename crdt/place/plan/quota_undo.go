package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
)

// Only a replica's present node has the definition of a VM that keeps its old size. A standby could not start that
// VM, so a holder undoes a release that the quota refuses. The fallback then passes to the next holder.

// markUndone notes in the claim of a copied replica that it stays with the fallback, if its VM runs that.
func (p *planner) markUndone(s *crdt.Spec, c *crdt.Claim, why string) {
	if previous, ok := s.Previous(); ok && s.HasCopies() && p.VMs[VMID(c.Instance, c.Slot)].runs(&previous) && p.mayRunPrevious(s) {
		c.Release.Trial, c.Release.Undone, c.Release.Restart = s.Fallback.From, why, previous.Restart
	}
}

// smallerFallback returns the fallback of a spec with copies, if it needs no more of anything. mayRunPrevious always
// allows such a fallback, so a replica that has returned to it stays there.
func smallerFallback(s *crdt.Spec) *crdt.Spec {
	if !s.HasCopies() {
		return nil
	}
	previous, ok := s.Previous()
	if need := place.Need(*s); !ok || maxResources(need, place.Need(previous)) != need {
		return nil
	}
	return &previous
}

// quotaMoveRefusal explains why the holder cannot pass on a replica whose release the quota refuses, and that it could
// not undo. The next holder would run that release. It is empty for all other replicas.
func (p *planner) quotaMoveRefusal(s *crdt.Spec, c crdt.Claim) string {
	why := p.excessOf(s, c.Slot).why
	if why == "" && s.WhyUndone(&c) == "" && p.Packs[s.Pack].State == Complete {
		_, why = p.judgeKeptDisks(s, c)
	}
	if why == "" {
		return ""
	}
	return "first ship a release that fits; the latest is " + why
}
