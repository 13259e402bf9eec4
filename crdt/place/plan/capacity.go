package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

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
			id, need := appspec.VMID(c.Instance, c.Slot), world.KeptRoom(s)
			vm, exists := p.VMs[id]
			if world.IsParked(c) || world.IsRefused(c) && (!exists || vm.Phase == VMStopped) {
				p.reserved[id] = crdt.Resources{Disk: max(vm.Size.Disk, need.Disk)}
				continue
			}
			if world.IsEndedTask(c) && exists && vm.Phase == VMStopped {
				p.reserved[id] = crdt.Resources{Disk: vm.Size.Disk}
				continue
			}
			if world.NeedsRoom(c) {
				needs[id] = p.World.ClaimedRoom(s, c)
			}
			granted := world.NeedsRoom(c) && s.Phase != appspec.PhaseStopped && c.SpecGeneration >= s.Generation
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
	need, part, has := world.KeptRoom(s), p.reserved[id], p.self.Total
	switch {
	case place.ArchOf(s.Labels) != place.ArchOf(p.self.Labels):
		return "its node has another architecture than its pack"
	case need.CPUs > part.CPUs && p.reservedTotal.CPUs-part.CPUs+need.CPUs > has.CPUs*world.CPUOvercommit:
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
		p.releaseClaim(c, codes.ChangeRefused, ReasonChangeRefused+why) // its shim would not pause it
		return false
	case s.Partition == appspec.PartitionFence:
		p.requestLease(s, c)
	}
	p.keep[c.Pack] = true
	p.retainVM(c, vm, codes.ChangeRefused, ReasonChangeRefused+why)
	return true
}
