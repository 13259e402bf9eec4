package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// requestLease adds the lease of s to those that this node requests or renews.
func (p *planner) requestLease(s *appspec.Spec, c crdt.Claim) {
	if n := len(p.out.Leases); n > 0 && p.out.Leases[n-1].Instance == s.ID {
		return
	}
	p.out.Leases = append(p.out.Leases, leasing.Lease{Instance: s.ID, Slot: c.Slot, Term: s.Term, Voters: s.Voters})
}

// awaitLease keeps a VM from starting until the lease is held. It also stops a VM that its shim
// would not pause, because it was started under another contract. It reports whether the claim needs
// no further planning.
func (p *planner) awaitLease(s *appspec.Spec, c crdt.Claim, vm VMStatus, exists bool) bool {
	lease := p.Leases[s.ID]
	up := exists && vm.Phase != VMStopped
	if !up {
		p.requestLease(s, c)
	}
	if lease.Held || up && vm.Leased {
		return false
	}
	if exists {
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
	}
	c.Phase = crdt.ClaimLaunching
	setReason(&c, codes.AwaitsLease, reasonAwaitsLease+wording.WithSeparator(": ", lease.Reason))
	clearVMState(&c, vm)
	p.out.Claims = append(p.out.Claims, c)
	return true
}

// needsOnlyLease reports whether the holder of a leased instance has everything but the lease,
// which this node must then release.
func needsOnlyLease(s *appspec.Spec, holder crdt.Claim) bool {
	return s.Partition == appspec.PartitionFence && holder.Phase != crdt.ClaimClaimed && holder.Phase != crdt.ClaimFetching
}

// raiseGeneration raises the generation of c above the later claims of absent nodes, if those keep
// c from getting the lease. Voters grant a lease only to the latest claim that they know.
func (p *planner) raiseGeneration(s *appspec.Spec, claims []crdt.Claim, c *crdt.Claim) {
	if !p.Leases[s.ID].Outdated {
		return
	}
	later := lists.Filter(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Node != c.Node && o.Generation > c.Generation })
	if len(later) > 0 {
		c.Generation = generationAbove(*c, later)
	}
}
