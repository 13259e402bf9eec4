package world

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/idle"
)

// KeptRoom returns what a node reserves for a replica. One that sleeps needs all of place.Room only when it is placed.
func KeptRoom(s *appspec.Spec) crdt.Resources {
	r := place.Room(*s)
	if s.Sleeps() {
		r.CPUs, r.Memory = 0, idle.Share(r.Memory)
	}
	return r
}

// ClaimedRoom is the KeptRoom of a claim. Growth that its node can never grant does not count, or one wrong size would
// close the node to all new replicas and takeovers. Without a previous release, only that node knows the VM's size.
func (w World) ClaimedRoom(s *appspec.Spec, c crdt.Claim) crdt.Resources {
	if c.SpecGeneration >= s.Generation && s.Phase != appspec.PhaseStopped || w.fitsAlone(s, c.Node) {
		return KeptRoom(s)
	}
	if previous, exists := s.Previous(); exists && w.fitsAlone(&previous, c.Node) {
		return KeptRoom(&previous)
	}
	return crdt.Resources{}
}

// fitsAlone reports whether a node could run a replica of the size of s, if neither it nor the owner had any other.
func (w World) fitsAlone(s *appspec.Spec, node stmt.Key) bool {
	n, need := w.NodeRecord(node), place.Need(*s)
	if quota, bounded := w.quotaOf(s.Owner); bounded && exceededLimit(withResources(stmt.Quota{}, need), quota) != "" {
		return false
	}
	return n == nil || shortfallReason(n, crdt.Resources{}, KeptRoom(s)) == "" && (!nodelabel.HasLimits(*n) || ExceededTerm(n, nil, s.Owner, need) == "")
}

// CPUOvercommit is how many virtual CPUs a node runs for each core that it offers. Disk and reserved
// memory are never overcommitted.
const CPUOvercommit = 4

// UsageByNode returns the resources that each node's claims and copies use at the current specs. The
// caller must not modify the result.
func (w World) UsageByNode() map[stmt.Key]crdt.Resources {
	switch {
	case w.used != nil:
		return w.used
	case w.index != nil:
		return w.index.used
	}
	used := map[stmt.Key]crdt.Resources{}
	for i := range w.Instances {
		w.eachUse(&w.Instances[i], func(node stmt.Key, r crdt.Resources) { used[node] = used[node].Plus(r) })
	}
	return used
}

// eachUse calls use for each replica and each copy of s, with its node and its size.
func (w World) eachUse(s *appspec.Spec, use func(node stmt.Key, r crdt.Resources)) {
	for _, c := range w.Claims[s.ID] {
		if IsRefused(c) || IsParked(c) {
			use(c.Node, crdt.Resources{Disk: place.Need(*s).Disk})
		} else if NeedsRoom(c) {
			use(c.Node, w.ClaimedRoom(s, c))
		}
	}
	for _, c := range w.Copies[s.ID] {
		if c.Copy.HasCopy && c.Slot < s.Replicas && (c.CopyOnly || !NeedsRoom(c)) {
			use(c.Node, crdt.Resources{Disk: place.Need(*s).Disk})
		}
	}
}

// Used returns the resources that a node's claims use at the current specs.
func (w World) Used(node stmt.Key) crdt.Resources { return w.UsageByNode()[node] }

// Free returns the resources that a node has left after the claims in w.
func (w World) Free(n crdt.Node) crdt.Resources {
	u := w.UsageByNode()[n.Key]
	return crdt.Resources{
		CPUs:   max(0, n.Total.CPUs*CPUOvercommit-u.CPUs),
		Memory: n.Total.Memory - min(u.Memory, n.Total.Memory),
		Disk:   n.Total.Disk - min(u.Disk, n.Total.Disk),
	}
}

// NoRoomReason explains why n has no room for another replica of s beside used. It is empty if
// there is room. IneligibleReason checks the node's total capacity.
func NoRoomReason(n *crdt.Node, used crdt.Resources, s *appspec.Spec) string {
	if n.Full {
		return "its budget of state has no room for another replica"
	}
	if nodelabel.IsShortOfMemory(n.Labels) {
		return "its host is short of memory"
	}
	return shortfallReason(n, used, place.Room(*s))
}

// shortfallReason is NoRoomReason for a replica of size r.
func shortfallReason(n *crdt.Node, used, r crdt.Resources) string {
	switch {
	case used.CPUs+r.CPUs > n.Total.CPUs*CPUOvercommit:
		return "its CPUs are taken"
	case used.Memory+r.Memory > n.Total.Memory:
		return "its memory is taken"
	case used.Disk+r.Disk > n.Total.Disk:
		return "its disk is taken"
	}
	return ""
}
