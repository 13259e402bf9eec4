package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/idle"
)

// keptRoom returns what a node reserves for a replica. One that sleeps needs all of place.Room only when it is placed.
func keptRoom(s *appspec.Spec) crdt.Resources {
	r := place.Room(*s)
	if s.Sleeps() {
		r.CPUs, r.Memory = 0, idle.Share(r.Memory)
	}
	return r
}

// claimedRoom is the keptRoom of a claim. Growth that its node can never grant does not count, or one wrong size would
// close the node to all new replicas and takeovers. Without a previous release, only that node knows the VM's size.
func (w World) claimedRoom(s *appspec.Spec, c crdt.Claim) crdt.Resources {
	if c.SpecGeneration >= s.Generation && s.Phase != appspec.PhaseStopped || w.fitsAlone(s, c.Node) {
		return keptRoom(s)
	}
	if previous, exists := s.Previous(); exists && w.fitsAlone(&previous, c.Node) {
		return keptRoom(&previous)
	}
	return crdt.Resources{}
}

// fitsAlone reports whether a node could run a replica of the size of s, if neither it nor the owner had any other.
func (w World) fitsAlone(s *appspec.Spec, node stmt.Key) bool {
	n, need := w.nodeRecord(node), place.Need(*s)
	if quota, bounded := w.quotaOf(s.Owner); bounded && exceededLimit(withResources(stmt.Quota{}, need), quota) != "" {
		return false
	}
	return n == nil || shortfallReason(n, crdt.Resources{}, keptRoom(s)) == "" && (!nodelabel.HasLimits(*n) || exceededTerm(n, nil, s.Owner, need) == "")
}

// countReservations computes the resources that this node has reserved, by VM ID. It counts each
// existing VM at its defined size, even one that is being removed, and each claim that has no VM
// yet. Growth that is not granted yet is not reserved. It does count in ownUsage, as other nodes
// count it, so that no new replica takes the room first.
func (p *planner) countReservations() {
	p.reserved = make(map[string]crdt.Resources, len(p.VMs))
	needs := make(map[string]crdt.Resources, len(p.VMs))
	for id, vm := range p.VMs { // any order: entries are independent
		p.reserved[id] = vm.Size
		if vm.Next != nil {
			p.reserved[nextID(id)] = vm.Next.Size
		}
	}
	for i := range p.ownInstances() {
		s := &p.World.Instances[i]
		for _, slot := range p.memberOf[s.ID] {
			id := appspec.VMID(s.ID, slot)
			if p.Copies[Slot{s.ID, slot}].HasCopy && slot < s.Replicas {
				if _, hasVM := p.VMs[id]; !hasVM {
					p.reserved[id] = crdt.Resources{Disk: place.Need(*s).Disk}
				}
			}
		}
		for _, c := range p.World.Claims[s.ID] {
			if c.Node != p.Self {
				continue
			}
			id, need := appspec.VMID(c.Instance, c.Slot), keptRoom(s)
			vm, exists := p.VMs[id]
			if isParked(c) || isRefused(c) && (!exists || vm.Phase == VMStopped) {
				p.reserved[id] = crdt.Resources{Disk: max(vm.Size.Disk, need.Disk)}
				continue
			}
			if isEndedTask(c) && exists && vm.Phase == VMStopped {
				p.reserved[id] = crdt.Resources{Disk: vm.Size.Disk}
				continue
			}
			if needsRoom(c) {
				needs[id] = p.World.claimedRoom(s, c)
			}
			granted := needsRoom(c) && s.Phase != appspec.PhaseStopped && c.SpecGeneration >= s.Generation
			if granted || exists && vm.Size == (crdt.Resources{}) {
				p.reserved[id] = p.reserved[id].Max(need)
			}
		}
	}
	used := crdt.Resources{Memory: uint64(p.KeyKeepers) * KeyKeeperMemory}
	p.reservedTotal = used
	for id, part := range p.reserved { // any order: sums
		p.reservedTotal = p.reservedTotal.Plus(part)
		used = used.Plus(part.Max(needs[id]))
		delete(needs, id)
	}
	for _, need := range needs { // any order: a sum
		used = used.Plus(need)
	}
	p.ownUsage = used
}

// UsedBy returns the resources that a node's claims use. For this node it includes all
// reservations.
func (p *planner) UsedBy(k stmt.Key) crdt.Resources {
	if k == p.Self {
		return p.ownUsage
	}
	return p.survey.Usage[k]
}

// reserve raises the reservation of a VM to at least need.
func (p *planner) reserve(id string, need crdt.Resources) {
	part := p.reserved[id]
	to := part.Max(need)
	p.reservedTotal.CPUs += to.CPUs - part.CPUs
	p.reservedTotal.Memory += to.Memory - part.Memory
	p.reservedTotal.Disk += to.Disk - part.Disk
	p.reserved[id] = to
}

// tryReserve reserves what the current spec of a claim needs, or explains why this node has no
// room. It does not check resources that are reserved already.
func (p *planner) tryReserve(s *appspec.Spec, c crdt.Claim) string {
	return p.tryReserveAs(appspec.VMID(c.Instance, c.Slot), s)
}

func (p *planner) tryReserveAs(id string, s *appspec.Spec) string {
	if p.self == nil {
		return ""
	}
	need, part, has := keptRoom(s), p.reserved[id], p.self.Total
	switch {
	case place.ArchOf(s.Labels) != place.ArchOf(p.self.Labels):
		return "its node has another architecture than its pack"
	case need.CPUs > part.CPUs && p.reservedTotal.CPUs-part.CPUs+need.CPUs > has.CPUs*CPUOvercommit:
		return reasonNoCPUs
	case need.Memory > part.Memory && p.reservedTotal.Memory-part.Memory+need.Memory > has.Memory:
		return reasonNoMemory
	case need.Disk > part.Disk && p.reservedTotal.Disk-part.Disk+need.Disk > has.Disk:
		return reasonNoDisk
	case part.Max(need) != part, s.BorrowedMemory() > p.VMs[id].Borrowed:
		if why := p.limitReason(p.self, s, need, id); why != "" {
			return "its node has no room: " + why
		}
	}
	p.reserve(id, need)
	return ""
}

// refuseChange keeps a replica as it was before a change that exceeds the size limits, the owner's
// quota or this node's capacity. It returns false if there is no replica to keep.
func (p *planner) refuseChange(s *appspec.Spec, c crdt.Claim, why string) bool {
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	switch {
	case !exists && c.Phase == crdt.ClaimFailed:
		p.keepFailedClaim(c)
		return true
	case !exists:
		return false
	case s.Partition == appspec.PartitionFence && !vm.Leased:
		p.releaseClaim(c, codes.ChangeRefused, reasonChangeRefused+why) // its shim would not pause it
		return false
	case s.Partition == appspec.PartitionFence:
		p.requestLease(s, c)
	}
	p.keep[c.Pack] = true
	p.retainVM(c, vm, codes.ChangeRefused, reasonChangeRefused+why)
	return true
}

// CPUOvercommit is how many virtual CPUs a node runs for each core that it offers. Disk and reserved
// memory are never overcommitted.
const CPUOvercommit = 4

// usageByNode returns the resources that each node's claims and copies use at the current specs. The
// caller must not modify the result.
func (w World) usageByNode() map[stmt.Key]crdt.Resources {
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
		if isRefused(c) || isParked(c) {
			use(c.Node, crdt.Resources{Disk: place.Need(*s).Disk})
		} else if needsRoom(c) {
			use(c.Node, w.claimedRoom(s, c))
		}
	}
	for _, c := range w.Copies[s.ID] {
		if c.Copy.HasCopy && c.Slot < s.Replicas && (c.CopyOnly || !needsRoom(c)) {
			use(c.Node, crdt.Resources{Disk: place.Need(*s).Disk})
		}
	}
}

// Used returns the resources that a node's claims use at the current specs.
func (w World) Used(node stmt.Key) crdt.Resources { return w.usageByNode()[node] }

// Free returns the resources that a node has left after the claims in w.
func (w World) Free(n crdt.Node) crdt.Resources {
	u := w.usageByNode()[n.Key]
	return crdt.Resources{
		CPUs:   max(0, n.Total.CPUs*CPUOvercommit-u.CPUs),
		Memory: n.Total.Memory - min(u.Memory, n.Total.Memory),
		Disk:   n.Total.Disk - min(u.Disk, n.Total.Disk),
	}
}

// noRoomReason explains why n has no room for another replica of s beside used. It is empty if
// there is room. ineligibleReason checks the node's total capacity.
func noRoomReason(n *crdt.Node, used crdt.Resources, s *appspec.Spec) string {
	if n.Full {
		return "its budget of state has no room for another replica"
	}
	if nodelabel.IsShortOfMemory(n.Labels) {
		return "its host is short of memory"
	}
	return shortfallReason(n, used, place.Room(*s))
}

// shortfallReason is noRoomReason for a replica of size r.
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
