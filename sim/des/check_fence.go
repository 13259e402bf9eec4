package des

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
)

// Executing returns the nodes on which a replica's VM executes at this moment, including
// unreachable ones.
func (s *Sim) Executing(slot plan.Slot) []int {
	id := plan.VMID(slot.Instance, slot.Slot)
	var out []int
	for i, n := range s.nodes {
		if v := n.vms[id]; v != nil && n.isExecuting(v) {
			out = append(out, i)
		}
	}
	return out
}

func (s *Sim) indexContracts() {
	s.hasContracts, s.fenced = false, nil
	for _, o := range s.owners {
		for _, spec := range o.author.Instances() {
			s.hasContracts = s.hasContracts || len(spec.Voters) > 0
			if spec.Partition == crdt.PartitionFence {
				s.fenced = append(s.fenced, spec.ID)
			}
		}
	}
}

// checkFences checks, after every event, that no fenced instance has two executing VMs.
func (s *Sim) checkFences() {
	for _, id := range s.fenced {
		on := s.Executing(plan.Slot{Instance: id})
		if len(on) < 2 {
			delete(s.checks.doubled, id)
			continue
		}
		if !s.checks.doubled[id] {
			s.checks.doubled[id] = true
			s.reportBroken(FencedOnce, "fenced instance %.8s runs on %v at once", id, on)
		}
	}
}
