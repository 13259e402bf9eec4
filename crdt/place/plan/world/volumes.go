package world

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A replica whose volumes, or whose data on its disk, have no copies stays on its node. It moves neither to a better node
// nor in a drain. While its node does not answer, the replica waits, and no node starts it
// empty. That happens only once the node is removed from the network. A replica that should have
// copies waits in the same way until its node has begun the copying, and also after that node's removal.

// IsPinnedByVolumes reports whether the node of c has the volumes of the slot, or other data that no node could renew.
func (w World) IsPinnedByVolumes(s *appspec.Spec, c crdt.Claim) bool {
	if !KeepsData(s.Labels, s.Env) && !s.HasCopies() && !HasWrittenData(c) || !HasStarted(c) {
		return false
	}
	return w.NodeRecord(c.Node) != nil && w.MayRun(s, c.Node)
}

// DeadVolumeHolder returns the node that has the volumes of a slot, if that node does not answer or has
// lost its vouch. With copies, the node may also have been removed.
func (w World) DeadVolumeHolder(s *appspec.Spec, claims []crdt.Claim, slot int) (node stmt.Key, ok bool) {
	if !KeepsData(s.Labels, s.Env) && !s.HasCopies() && !slices.ContainsFunc(claims, HasWrittenData) || w.CopiedSlot(s, slot).Exists() {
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
		node, generation, ok = c.Node, c.Generation, w.IsDead(c.Node) && w.IsPinnedByVolumes(s, c)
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
		return c.Slot == slot && (HasStarted(c) || c.Phase != crdt.ClaimFailed && !w.IsDead(c.Node))
	}
	if !s.HasCopies() || w.RemovedHosts == nil || s.RestoreFloor(slot) > 0 || slices.ContainsFunc(w.Claims[s.ID], hasSlot) {
		return nil
	}
	if d := w.CopiedSlot(s, slot); d.Exists() && !w.IsAbandoned(d) {
		return nil
	}
	return w.RemovedHosts(s, slot)
}

// StrandedOn returns the nodes for whose data a replica waits, and that cannot hand it over: they were
// removed from the network, or have lost their vouch.
func (w World) StrandedOn(s *appspec.Spec) (nodes []stmt.Key) {
	s = ActiveSpec(s)
	for slot := range s.Replicas {
		nodes = append(nodes, w.lostCopies(s, slot)...)
		c, stranded := w.strandedClaim(s, w.Claims[s.ID], slot)
		if stranded && !slices.ContainsFunc(w.CopiedSlot(s, slot).Parts, func(c crdt.Claim) bool { return c.Copy.Whole }) {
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
		for slot := range ActiveSpec(s).Replicas {
			if node, ok := w.DeadVolumeHolder(s, w.Claims[s.ID], slot); ok {
				awaited[node] = true
			}
			d := w.CopiedSlot(s, slot)
			if _, live := w.LiveHolder(d); !live {
				for _, c := range d.Parts {
					awaited[c.Node] = true
				}
			}
		}
	}
	return awaited
}
