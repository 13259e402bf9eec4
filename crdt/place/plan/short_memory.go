package plan

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// couldLendAll reports whether a node has room for all that a replica may borrow. A replica that left for a
// smaller node would only take the shortage along.
func (p *copyPlanner) couldLendAll(s *appspec.Spec, k stmt.Key) bool {
	n := p.World.NodeRecord(k)
	return n != nil && p.UsedBy(k).Memory+place.Need(*s).Memory <= n.Total.Memory
}
