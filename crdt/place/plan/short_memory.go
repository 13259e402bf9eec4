package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// withBorrowed returns what a replica or a copy of s with the size r counts for an operator's limits.
func withBorrowed(s *appspec.Spec, r crdt.Resources) crdt.Resources {
	need := place.Need(*s)
	if r.Memory > 0 && s.Sleeps() {
		r.CPUs, r.Memory = max(r.CPUs, need.CPUs), max(r.Memory, need.Memory)
	} else if r.Memory > 0 && s.BorrowedMemory() > 0 {
		r.Memory = max(r.Memory, s.MemoryBytes)
	}
	return r
}

// couldLendAll reports whether a node has room for all that a replica may borrow. A replica that left for a
// smaller node would only take the shortage along.
func (p *copyPlanner) couldLendAll(s *appspec.Spec, k stmt.Key) bool {
	n := p.World.nodeRecord(k)
	return n != nil && p.UsedBy(k).Memory+place.Need(*s).Memory <= n.Total.Memory
}
