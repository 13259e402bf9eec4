package plan

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// Of two nodes, neither can tell the other's death from a partition. So a replica with data waits for its owner's order.
// One without data has nothing to split, and its standby gives itself that order.
//
// The holder may be alive, and get its first data meanwhile. It then gives itself an order that outranks the standby's.
// The standby does the same once it holds the slot, so a side with data always outranks one without. If both have data,
// the former standby goes on when they meet again. The other node keeps its disk as a checkpoint.

// newsTime is ample time for a claim to reach a node that answers.
const newsTime = 2 * time.Minute

// ownOrder returns an order for this node that is some eras ahead.
func (p *copyPlanner) ownOrder(eras uint16) appspec.Takeover {
	era := max(copyrules.Epoch(p.data.Epoch).Era(), p.spec.Takeovers[p.Slot.Slot].Era)
	return appspec.Takeover{Node: p.Self, Era: era + eras, After: p.data.Epoch}
}

// orderOfStandby returns the order for a takeover that is due.
func (p *copyPlanner) orderOfStandby() appspec.Takeover {
	holder, hasClaim := p.data.HolderClaim()
	if order := p.orderFor(); order.Era != 0 || !p.want.Hold || !hasClaim || holder.Node == p.Self {
		return order
	}
	if world.NeedsNoOrder(p.spec, p.data) && p.World.IsDead(holder.Node) {
		return p.ownOrder(1)
	}
	return appspec.Takeover{}
}

// orderOfHolder returns the order with which the holder of c keeps its slot.
func (p *copyPlanner) orderOfHolder(c crdt.Claim) appspec.Takeover {
	order := p.orderFor()
	if !world.IsPairWithoutVolumes(p.spec, p.data) {
		return order
	}
	// A new era ends this timer, and so the order.
	lacked := CopyTimer{Slot: p.Slot, Kind: timerLackedData + strconv.Itoa(int(copyrules.Epoch(p.data.Epoch).Era()))}
	_, hasLacked := p.Timers.Copies[lacked]
	switch phase := p.VMs[appspec.VMID(c.Instance, c.Slot)].Phase; {
	case world.IsKnownToLackData(c):
		p.copyTimer(lacked)
	case !hasLacked:
	case phase == VMFailed, phase == VMLaunching: // after a crash, any disk counts as data until its guest has looked
		p.copyTimer(lacked)
	case slices.ContainsFunc(p.data.Parts, func(o crdt.Claim) bool { return o.Node != p.Self && p.World.IsDead(o.Node) }):
		p.copyTimer(lacked)
		return cmp.Or(order, p.ownOrder(2))
	case !p.hasLasted(CopyTimer{Slot: p.Slot, Kind: timerHasData}, newsTime):
		p.copyTimer(lacked)
	}
	return order
}
