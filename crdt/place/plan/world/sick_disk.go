package world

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

// IsUnwritable reports whether a node says that it cannot write to its disk.
func (w World) IsUnwritable(k stmt.Key) bool {
	n := w.NodeRecord(k)
	return n != nil && nodelabel.Unwritable(n.Labels)
}

// IsOut reports whether a node can neither vote nor follow a holder.
func (w World) IsOut(k stmt.Key) bool { return w.IsAbsent(k) || w.IsUnwritable(k) }

// WhyOut returns the words that follow the name of a node that IsOut.
func (w World) WhyOut(k stmt.Key) string {
	if w.IsUnwritable(k) {
		return nodelabel.DescribeUnwritable(w.NodeRecord(k).Labels)
	}
	return "does not answer"
}

// isHolderSick reports whether the holder of a copied slot cannot write, while another node has a usable copy.
func (w World) isHolderSick(d CopiedSlot) bool {
	return w.IsUnwritable(d.Holder) && slices.ContainsFunc(d.Parts, func(c crdt.Claim) bool { return c.Copy.Whole && !w.IsOut(c.Node) })
}

// IsPausedByDisk reports whether a replica without volumes or copies waits for its node's disk. Another node then
// runs it, and its own node takes it back as after a death; see plan/takeback.go.
func (w World) IsPausedByDisk(s *appspec.Spec, c crdt.Claim) bool {
	isPaused := c.Phase == crdt.ClaimUnhealthy && w.IsUnwritable(c.Node) && c.Why().Code == codes.Paused
	return isPaused && IsRunnable(s) && !CountsVoters(s) && !w.IsPinnedByVolumes(s, c)
}
