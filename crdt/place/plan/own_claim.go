package plan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// planOwnClaim decides about a claim of this node on s, and reports whether the node keeps the
// slot. kept is true if it already keeps another slot of s.
func (p *planner) planOwnClaim(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, kept bool) bool {
	switch why := p.prohibition(s, c); {
	case kept:
		p.releaseClaim(c, codes.Released, reasonSecondSlot)
		return false
	case world.UnsupportedReason(s) != "":
		p.releaseClaim(c, codes.Unsupported, world.UnsupportedReason(s))
		return false
	case why.text != "":
		return p.planProhibited(s, claims, c, why)
	case isRestoredElsewhere(s, claims, c):
		p.releaseClaim(c, codes.Released, reasonRestoredElsewhere)
		return false
	case c.Slot >= s.Replicas:
		p.releaseClaim(c, codes.Released, reasonScaledDown)
		return false
	}
	p.noteOrderedMove(s, claims, &c)
	if why := place.OutOfBounds(*s); why != "" && s.Phase != appspec.PhaseStopped {
		return p.refuseChange(s, c, why)
	}
	if over := p.survey.ExcessOf(s, c.Slot); over.Change {
		return p.refuseChange(s, c, over.Why)
	} else if over.Why != "" {
		p.releaseClaim(c, codes.OverQuota, over.Why)
		return false
	}
	if c.Phase == crdt.ClaimDraining {
		// The claim was released on an earlier view. Judge it again, like any other claim.
		c.Phase = crdt.ClaimLaunching
	}
	if why := p.mustHaltReason(s, c); why != "" {
		p.haltForMinority(s, c, why)
		return true
	}
	holders := p.World.SlotHolders(s, claims, c.Slot)
	if vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists && len(holders) > 0 && p.World.IsPausedByDisk(s, c) {
		p.keep[c.Pack] = true // the claim stays as it is, so that a few free blocks do not move the replica back
		p.out.Claims, p.out.VMs = append(p.out.Claims, c), append(p.out.VMs, unchangedVM(c, vm, true))
		return true
	}
	if len(holders) > 0 && holders[0].Node != p.Self {
		if p.shouldTakeBack(s, c, holders[0]) {
			c.Generation = holders[0].Generation + 1
		} else if !p.takeBackForFirstData(s, &c, holders[0]) {
			return p.planSurplus(s, c, holders[0])
		}
		p.recordReason(Decision{Slot: Slot{c.Instance, c.Slot}, Change: TookBack, Other: holders[0].Node, Reason: "this node has the replica's data"})
	}
	settleIfServed(s, &c)
	if c.Phase == crdt.ClaimFailed && !p.VMs[appspec.VMID(c.Instance, c.Slot)].hasLocalData() && len(holders) == 0 && p.anotherFailedLater(s, claims, c) {
		p.keepFailedClaim(c)
		return true
	}
	if p.abandonFailedMove(s, c, holders) {
		return false
	}
	if p.endAbandonedTask(s, c) {
		return true
	}
	if !p.planVM(s, claims, c) {
		return false
	}
	p.settleWhenDue(s, claims, &p.out.Claims[len(p.out.Claims)-1])
	if o := &p.out.Claims[len(p.out.Claims)-1]; p.self != nil && p.self.Draining && o.Ready && o.Reason == "" {
		setReason(o, codes.NodeDraining, reasonDraining)
		if !world.HasVolumes(s) && world.HasWrittenData(*o) {
			setReason(o, codes.NodeDraining, reasonDrainingData)
		} else if p.World.IsPinnedByVolumes(s, *o) {
			setReason(o, codes.NodeDraining, reasonDrainingVolumes)
		}
	}
	return true
}

// planSurplus decides about a claim that the holder's claim supersedes. The replica serves until
// the holder's is ready, unless that one has data, which further writes here would split. It reports whether this node keeps its claim.
func (p *planner) planSurplus(s *appspec.Spec, c, holder crdt.Claim) bool {
	if c.Phase == crdt.ClaimFailed && !world.IsOutdatedFailure(s, c) && !holder.Ready {
		// Keep the failed claim until the slot is served elsewhere. Otherwise nodes that fail alike
		// would pass the slot around forever.
		p.keepFailedClaim(c)
		return true
	}
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	awaitsHolder := !holder.Ready && !world.HasWrittenData(holder) && !needsOnlyLease(s, holder)
	if vm.Ready && awaitsHolder && s.Phase != appspec.PhaseStopped {
		if s.Partition == appspec.PartitionFence {
			p.requestLease(s, c)
		}
		p.observeVM(&c, vm)
		setReason(&c, codes.HandsOver, reasonHandsOver+holder.Node.String())
		p.out.Claims = append(p.out.Claims, c)
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, true))
		p.keep[c.Pack] = true
		return true
	}
	p.recordReason(p.supersededDecision(s, c, holder))
	p.releaseClaim(c, codes.Released, fmt.Sprintf(reasonSurplus, p.World.NodeName(holder.Node)))
	p.awaitLastWord(s, c)
	return false
}

// anotherFailedLater reports whether another live node failed at the slot after this one. That node
// then does the retrying.
func (p *planner) anotherFailedLater(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	if world.IsOutdatedFailure(s, c) {
		return false
	}
	return slices.ContainsFunc(claims, func(o crdt.Claim) bool {
		return o.Slot == c.Slot && o.Node != c.Node && o.Phase == crdt.ClaimFailed && !world.IsOutdatedFailure(s, o) && !p.World.IsDead(o.Node) &&
			cmp.Or(cmp.Compare(o.Generation, c.Generation), o.Node.Compare(c.Node)) > 0
	})
}

func (p *planner) keepFailedClaim(c crdt.Claim) {
	c.Ready = false
	p.out.Claims = append(p.out.Claims, c)
}

// releaseClaim gives up a claim. The VM is no longer wanted, and the claim stays in phase
// "draining" until the VM is gone. On a sick disk it need only be off, because putting its files away needs writes.
func (p *planner) releaseClaim(c crdt.Claim, code codes.Code, reason string) {
	slot := Slot{c.Instance, c.Slot}
	if _, recorded := p.reasons[slot]; !recorded {
		p.recordReason(Decision{Slot: slot, Reason: reason})
	}
	if vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; !exists || vm.Phase == VMStopped && p.World.IsUnwritable(p.Self) {
		return
	}
	c.Phase, c.Ready = crdt.ClaimDraining, false
	setReason(&c, code, reason)
	p.out.Claims = append(p.out.Claims, c)
}

func compareSlots(a, b crdt.Claim) int {
	return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot))
}
