package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// If no standby has the size and the architecture for a replica, one takes it over all the same, and parks it: the VM is defined, and stays
// off. As the holder, that node serves backups, finds new standbys, and hands the replica to the first node with room.

// isParked reports whether the VM of a claim stays off for lack of room.
func isParked(c crdt.Claim) bool { return c.Copy != nil && c.Copy.Parked }

// successors returns the nodes that take a slot over from an absent holder, in turn. They park it unless canRun.
func (w World) successors(s *appspec.Spec, d copiedSlot, usedBy func(stmt.Key) crdt.Resources) (turns []stmt.Key, canRun bool) {
	if turns = w.takeoverTurns(s, d, usedBy); len(turns) > 0 {
		return turns, true
	}
	for _, c := range d.parts {
		if c.Copy.Whole && w.parkingRefusal(s, d, c.Node) == "" {
			turns = append(turns, c.Node)
		}
	}
	w.sortTurns(s, d, turns)
	return turns, false
}

// parkedCause explains a parked replica that no node is about to get.
func (w World) parkedCause(s *appspec.Spec, c crdt.Claim) cause {
	why := w.shortageReason(s, "no node")
	return cause{why.code, "has its data on " + w.nodeName(c.Node) + ", and " + why.text}
}
