package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// A node may lose the right to run a replica in three ways. None of them lets the replica start empty
// elsewhere while its volumes are on that node.
//
//   - The owner names other hosts, and lists the node as leaving. It hands over as in a drain.
//   - A key withdraws its vouch. The node's claim ends at once for all others, and is then stranded.
//   - The node's operator refuses the instance; see terms.go. The node stops the VM at once.

// prohibition returns why this node must not run the replica of c, or the zero value. A replica whose
// refusal was undone waits for room, because the node has given its memory to others.
func (p *planner) prohibition(s *appspec.Spec, c crdt.Claim) cause {
	if why, refused := p.refusalOf(s); refused {
		return cause{codes.Refused, "the node's operator refuses it" + wording.WithSeparator(": ", why)}
	}
	switch {
	case p.World.HasLostVouch(s, p.Self):
		return cause{codes.Released, reasonVouchWithdrawn}
	case !p.World.MayRun(s, p.Self):
		return cause{codes.Released, reasonForbidden}
	case !p.acceptsOwner(s):
		return cause{codes.Refused, "the node's operator does not accept its owner"}
	case world.IsRefused(c) && s.Phase != appspec.PhaseStopped:
		if why := p.tryReserve(s, c); why != "" {
			return cause{codes.Refused, "the node's operator accepts it again, but " + why}
		}
	}
	return cause{}
}

// planProhibited stops a replica without copies that this node must not run. The node keeps the claim
// while it has data and no other node has the slot, so that the owner can still back the data up.
func (p *planner) planProhibited(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, why cause) bool {
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	holders := p.World.SlotHolders(s, claims, c.Slot)
	if !exists || !vm.hasLocalData() || c.Slot >= s.Replicas || c.Phase == crdt.ClaimDraining || len(holders) > 0 && holders[0].Node != p.Self {
		p.releaseClaim(c, why.code, why.text)
		return false
	}
	p.keep[c.Pack] = true
	p.stopVM(s, c, vm, exists)
	noteProhibition(&p.out.Claims[len(p.out.Claims)-1], why)
	return true
}

// noteProhibition gives a reason to a claim that stopVM has planned.
func noteProhibition(c *crdt.Claim, why cause) {
	if c.Phase == crdt.ClaimStopped {
		setReason(c, why.code, why.text)
	} else {
		setReason(c, codes.Stopping, reasonStopping+": "+why.text)
	}
}

// reportHandedOver notes in the claims of a named host that no leaving node is needed. That ends the rights of those
// nodes while the owner is away.
func (p *planner) reportHandedOver(s *appspec.Spec, own []crdt.Claim) {
	for i := range own {
		c := &own[i]
		c.Release.Left = 0
		if len(s.Leaving) > 0 && world.HasStarted(*c) && p.self != nil && p.World.IsNamed(s, p.self) && len(p.World.StillLeaving(s)) == 0 {
			c.Release.Left = s.LeavingTag()
		}
	}
}

// cause is a reason with its code.
type cause struct {
	code codes.Code
	text string
}
