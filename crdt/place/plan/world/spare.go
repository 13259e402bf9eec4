package world

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Standbys returns the nodes that keep the secrets of an instance without running it. For an
// instance with one replica, these are its spares; otherwise no node could take over when its host
// dies. Instances with more replicas have no standbys: the replicas' nodes get the secrets from
// each other. The standbys of copied slots come in addition.
func (w World) Standbys(s *appspec.Spec) []stmt.Key {
	if ActiveSpec(s).Replicas != 1 {
		return w.AllCopyStandbys(s)
	}
	return w.SpareNodes(s, w.Claims[s.ID])
}

// NeedsRelease reports whether a node runs s or stands by for it, and so may have its packs and its variables. A claim
// on another node's slot does not count.
func (w World) NeedsRelease(s *appspec.Spec, node stmt.Key) bool {
	claims := w.Claims[s.ID]
	isUnopposed := func(c crdt.Claim) bool {
		return c.Node == node && c.Slot < s.Replicas && len(w.SlotHolders(s, claims, c.Slot)) == 0
	}
	return w.Keeps(s, node) || slices.ContainsFunc(claims, isUnopposed) || slices.Contains(w.SpareNodes(s, claims), node) ||
		slices.Contains(w.KeyKeepers(s), node)
}

// SpareNodes returns the nodes that keep the pack of s without running it, so that the pack
// survives the machine that built or shipped it. There are min(replicas, eligible − replicas) of
// them. They are the next in rank, so the node that takes over has nothing to fetch. Under PARTITION fence
// they are the standbys. If slots have copies, only the nodes with those can take them over.
func (w World) SpareNodes(s *appspec.Spec, claims []crdt.Claim) []stmt.Key {
	if standbys := w.AllCopyStandbys(s); len(standbys) > 0 {
		return standbys
	}
	// Dead and draining nodes count here. Otherwise a spare would drop the pack just when it is
	// needed.
	everybody := w.RankedNodes(s, func(*crdt.Node) bool { return true })
	run, spare := s.Replicas, s.Replicas
	if s.Partition == appspec.PartitionFence {
		run, spare = 1, max(s.Replicas-1, 1)
	}
	n := len(firstN(everybody, run+spare)) - run
	if n <= 0 {
		return nil
	}
	var runs, out []stmt.Key
	for _, c := range claims {
		if !w.IsDead(c.Node) {
			runs = append(runs, c.Node)
		}
	}
	for i := range w.RankedNodes(s, w.IsAvailable) {
		if k := w.Nodes[i].Key; !slices.Contains(runs, k) {
			out = append(out, k)
		}
		if len(out) == n {
			break
		}
	}
	return out
}

// WantedHolders returns how many nodes should have a complete copy of a pack, for all instances
// that use it.
func (w World) WantedHolders(pack string) int {
	nodes := map[stmt.Key]bool{}
	for i := range w.Instances {
		s := &w.Instances[i]
		if s.Pack != pack {
			continue
		}
		for _, c := range w.Claims[s.ID] {
			if w.HoldsSlot(s, c) && c.Slot < ActiveSpec(s).Replicas {
				nodes[c.Node] = true
			}
		}
		survey := Survey{World: w}
		if survey.IsWhollyOverQuota(s) {
			continue
		}
		for _, k := range w.SpareNodes(s, w.Claims[s.ID]) {
			if !w.IsDead(k) && !w.IsUnwritable(k) { // such a standby keeps its role, and stores nothing
				nodes[k] = true
			}
		}
	}
	return len(nodes)
}
