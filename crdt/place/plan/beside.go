package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// The only replica that serves gets no outage from a release that needs nothing of its disk: the node starts
// the next VM beside the old one, on an empty disk, and switches when the next VM is ready.

// DefaultBesideLimit is how long the next VM may take if the spec has no fallback that says so. The
// VM then replaces the old one, ready or not.
const DefaultBesideLimit = 3 * time.Minute

// planBeside plans the two VMs of a replica whose VM does not run the release of s. It returns false
// if the old VM must stop before the new one starts.
func (p *planner) planBeside(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, vm VMStatus) bool {
	want := wantedVM(s, c)
	begun := vm.Next != nil && vm.Next.runs(s)
	if s.IsConfidential() || needsItsDisk(s, c, vm) && !(begun && vm.Next.Serves) || !begun && !p.tryBeside(s, claims, c, vm) {
		return false
	}
	next := VMStatus{}
	if begun {
		next = *vm.Next
	}
	p.observeVM(&c, vm)
	switch {
	case next.Serves:
		// The old VM keeps its place on the mesh until it has stopped; see clearVMState.
		p.observeVM(&c, next)
		observeMesh(&c, vm)
		c.Pack = s.Pack
		setReason(&c, codes.Switching, reasonSwitches)
	case next.Ready, begun && c.Release.Trial == 0 && p.failureOf(s, c, next, DefaultBesideLimit) != "":
		setReason(&c, codes.Switching, reasonSwitches)
	default:
		setReason(&c, codes.StartsBeside, reasonStartsBeside+wording.WithSeparator(": ", next.Reason))
		old := unchangedVM(c, vm, true)
		old.Next = &want
		p.out.Claims, p.out.VMs = append(p.out.Claims, c), append(p.out.VMs, old)
		return true
	}
	p.out.Claims, p.out.VMs = append(p.out.Claims, c), append(p.out.VMs, want)
	return true
}

// needsItsDisk reports whether the release of s must run on the disk of vm. That disk also stays if only its size or
// the settings change.
func needsItsDisk(s *appspec.Spec, c crdt.Claim, vm VMStatus) bool {
	return vm.Incarnation == appspec.Incarnation(s, s.Pack) && (vm.Written != codes.WrittenNothing || c.Pack == s.Pack || vm.Size.Disk != place.Need(*s).Disk)
}

// tryBeside reserves room for a second VM, if the replica may have one and needs one.
func (p *planner) tryBeside(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, vm VMStatus) bool {
	switch {
	case !p.MayStartBeside || p.self == nil || !vm.Ready || vm.Why.Code == codes.Completed:
		return false
	case world.HasVolumes(s) || vm.HasVolumes: // they would share a disk
		return false
	case s.HasCopies() != p.IsCopied(s, c.Slot) || s.HasCopies() && vm.Incarnation != appspec.Incarnation(s, s.Pack): // see release_copies.go
		return false
	case s.Restores[c.Slot].ID != "":
		return false
	case s.Partition == appspec.PartitionFence || vm.Leased || len(s.HeldFor) > 0 || c.AwaitsRestore(s):
		return false
	case slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot != c.Slot && o.Ready && !p.World.IsDead(o.Node) }):
		return false // another replica serves meanwhile
	}
	id, need := nextID(appspec.VMID(c.Instance, c.Slot)), place.Room(*s)
	if vm.Next == nil {
		both := *s
		both.VCPU, both.MemoryBytes = need.CPUs+vm.Size.CPUs, place.Need(*s).Memory+vm.Size.Memory+vm.Borrowed
		if s.Sleeps() { // vm.Size is only its share
			both.VCPU, both.MemoryBytes = 2*need.CPUs, 2*place.Need(*s).Memory
		}
		if !p.World.FitsQuota(&both) {
			return false
		}
	}
	before := p.reserved[id]
	if p.tryReserveAs(id, s) != "" {
		return false
	}
	if before == (crdt.Resources{}) {
		p.ownUsage = p.ownUsage.Plus(need)
	}
	return true
}

// nextID names the reservation of a VM's VMStatus.Next.
func nextID(id string) string { return id + "+next" }
