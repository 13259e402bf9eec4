package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A replica whose volumes, or whose data on its disk, have no copies stays on its node. It moves neither to a better node
// nor in a drain. While its node does not answer, the replica waits, and no node starts it
// empty. That happens only once the node is removed from the network. A replica that should have
// copies waits in the same way until its node has begun the copying, and also after that node's removal.

func hasVolumes(s *appspec.Spec) bool { return s.Labels[nodelabel.Volumes] == nodelabel.VolumesKept }

// taskVariable is guestwire.TaskVariable, which the core cannot import.
const taskVariable = "FORMATION_TASK"

// IsSandbox reports whether the labels and variables of a spec are those of a sandbox.
func IsSandbox(labels, env map[string]string) bool {
	return labels[nodelabel.Tasks] == nodelabel.TasksRun && env[taskVariable] == "" && labels[nodelabel.Volumes] == ""
}

// KeepsData reports whether a replica must not start afresh elsewhere: it has volumes, or is a sandbox, whose disk counts as one.
func KeepsData(labels, env map[string]string) bool {
	return labels[nodelabel.Volumes] == nodelabel.VolumesKept || IsSandbox(labels, env)
}

func hasWrittenData(c crdt.Claim) bool { return c.Written == codes.WrittenData }

// isPinnedByVolumes reports whether the node of c has the volumes of the slot, or other data that no node could renew.
func (w World) isPinnedByVolumes(s *appspec.Spec, c crdt.Claim) bool {
	if !KeepsData(s.Labels, s.Env) && !s.HasCopies() && !hasWrittenData(c) || !hasStarted(c) {
		return false
	}
	return w.nodeRecord(c.Node) != nil && w.MayRun(s, c.Node)
}

// hasStarted reports whether the VM of a claim exists, and may have written to its disks.
func hasStarted(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimLaunching || c.Phase == crdt.ClaimRunning || c.Phase == crdt.ClaimUnhealthy || c.Phase == crdt.ClaimStopped
}

// deadVolumeHolder returns the node that has the volumes of a slot, if that node does not answer or has
// lost its vouch. With copies, the node may also have been removed.
func (w World) deadVolumeHolder(s *appspec.Spec, claims []crdt.Claim, slot int) (node stmt.Key, ok bool) {
	if !KeepsData(s.Labels, s.Env) && !s.HasCopies() && !slices.ContainsFunc(claims, hasWrittenData) || w.copiedSlot(s, slot).exists() {
		return node, false
	}
	if c, stranded := w.strandedClaim(s, claims, slot); stranded {
		return c.Node, true
	}
	var generation uint64
	for _, c := range claims {
		if c.Slot != slot || c.Generation < generation || c.Phase == crdt.ClaimFailed {
			continue
		}
		node, generation, ok = c.Node, c.Generation, w.isDead(c.Node) && w.isPinnedByVolumes(s, c)
	}
	if ok {
		return node, generation >= s.RestoreFloor(slot)
	}
	if removed := w.lostCopies(s, slot); len(removed) > 0 {
		return removed[0], true
	}
	return node, false
}

// lostCopies returns the removed nodes that had a slot's data, if no other node has the data or the slot.
// The owner gives that data up by a restore, by turning copies off, or by dropping those nodes from the hosts.
func (w World) lostCopies(s *appspec.Spec, slot int) []stmt.Key {
	hasSlot := func(c crdt.Claim) bool {
		return c.Slot == slot && (hasStarted(c) || c.Phase != crdt.ClaimFailed && !w.isDead(c.Node))
	}
	if !s.HasCopies() || w.RemovedHosts == nil || s.RestoreFloor(slot) > 0 || slices.ContainsFunc(w.Claims[s.ID], hasSlot) {
		return nil
	}
	if d := w.copiedSlot(s, slot); d.exists() && !w.isAbandoned(d) {
		return nil
	}
	return w.RemovedHosts(s, slot)
}

// StrandedOn returns the nodes for whose data a replica waits, and that cannot hand it over: they were
// removed from the network, or have lost their vouch.
func (w World) StrandedOn(s *appspec.Spec) (nodes []stmt.Key) {
	s = activeSpec(s)
	for slot := range s.Replicas {
		nodes = append(nodes, w.lostCopies(s, slot)...)
		c, stranded := w.strandedClaim(s, w.Claims[s.ID], slot)
		if stranded && !slices.ContainsFunc(w.copiedSlot(s, slot).parts, func(c crdt.Claim) bool { return c.Copy.Whole }) {
			nodes = append(nodes, c.Node)
		}
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.Compact(nodes)
}

// AwaitedNodes returns the nodes with data for which a replica waits. They must stay in the state
// however long they are dead, because the replica would otherwise start empty.
func (w World) AwaitedNodes() map[stmt.Key]bool {
	awaited := map[stmt.Key]bool{}
	for i := range w.Instances {
		s := &w.Instances[i]
		for slot := range activeSpec(s).Replicas {
			if node, ok := w.deadVolumeHolder(s, w.Claims[s.ID], slot); ok {
				awaited[node] = true
			}
			d := w.copiedSlot(s, slot)
			if _, live := w.liveHolder(d); !live {
				for _, c := range d.parts {
					awaited[c.Node] = true
				}
			}
		}
	}
	return awaited
}
