package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A node that cannot write to its disk can sign no handover that lasts, and can keep no vote. So it only sets a label,
// and the other nodes treat its copies, its votes and its paused VMs like those of a dead node.

func (w World) isUnwritable(k stmt.Key) bool {
	n := w.nodeRecord(k)
	return n != nil && nodelabel.Unwritable(n.Labels)
}

// isOut reports whether a node can neither vote nor follow a holder.
func (w World) isOut(k stmt.Key) bool { return w.isAbsent(k) || w.isUnwritable(k) }

// whyOut returns the words that follow the name of a node that isOut.
func (w World) whyOut(k stmt.Key) string {
	if w.isUnwritable(k) {
		return nodelabel.DescribeUnwritable(w.nodeRecord(k).Labels)
	}
	return "does not answer"
}

// isHolderSick reports whether the holder of a copied slot cannot write, while another node has a usable copy.
func (w World) isHolderSick(d copiedSlot) bool {
	return w.isUnwritable(d.holder) && slices.ContainsFunc(d.parts, func(c crdt.Claim) bool { return c.Copy.Whole && !w.isOut(c.Node) })
}

// isPausedByDisk reports whether a replica without volumes or copies waits for its node's disk. Another node then
// runs it, and its own node takes it back as after a death; see takeback.go.
func (w World) isPausedByDisk(s *appspec.Spec, c crdt.Claim) bool {
	isPaused := c.Phase == crdt.ClaimUnhealthy && w.isUnwritable(c.Node) && c.Why().Code == codes.Paused
	return isPaused && isRunnable(s) && !countsVoters(s) && !w.isPinnedByVolumes(s, c)
}
