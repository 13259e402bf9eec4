package plan

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// planStandby plans a copied slot that this node does not hold, and reports whether it tries a
// takeover. kept is true if it keeps or wants another slot of the instance.
func (p *copyPlanner) planStandby(kept bool) bool {
	s := p.spec
	if p.status.Origin != p.data.Origin {
		return false
	}
	p.part.Trial = p.lastTrial()
	holder, live := p.World.LiveHolder(p.data)
	mayHold := !kept && p.acceptsOwner(s) && world.UnsupportedReason(s) == "" && p.survey.ExcessOf(s, p.Slot.Slot).Why == "" && p.World.MinorityReason(s) == "" &&
		p.World.ParkingRefusal(s, p.data, p.Self) == ""
	mayRun := mayHold && p.World.TakeoverRefusal(s, p.data, p.Self, p.usageWithout(p.Slot)) == ""
	switch {
	case live && world.TargetOf(holder.Copy) == p.Self:
		p.fetchPack(s.Pack, true)
		p.part.Restarts = holder.Copy.Restarts
		if mayRun && p.Packs[s.Pack].State == Complete && p.Secrets[s.ID] == "" {
			p.part.Prepared = s.Generation
			if holder.Copy.Handover == crdt.HandoverLive && s.Phase != appspec.PhaseStopped {
				p.want.MoveFrom = holder.Node
			}
		}
		p.want.Hold = mayRun && holder.Copy.Handover == crdt.HandoverReleased
	case !live:
		if p.data.Holder == p.Self { // the voters have accepted its takeover
			p.part.Restarts = p.before.Restarts
		}
		p.part.InStepAt = p.status.InStepAt
		if p.part.InStepAt == 0 { // formd has restarted
			p.part.InStepAt = p.before.InStepAt
		}
		turns, canRun := p.World.Successors(s, p.data, p.UsedBy)
		p.want.Hold = p.isTakeoverDue(turns, mayRun || mayHold && (!canRun || p.data.Holder == p.Self || p.orderFor().Era != 0))
		p.want.Override = p.orderOfStandby()
	}
	if p.want.Hold {
		p.reserveRoom()
	}
	_, hasVM := p.VMs[appspec.VMID(s.ID, p.Slot.Slot)]
	arrives := !p.want.MoveFrom.IsZero() || hasVM && p.status.Holds && p.status.Holder != p.Self
	if arrives {
		p.planArrival()
	}
	return p.want.Hold || arrives
}

// orderFor returns the owner's order that this node takes the slot over, while it is still needed.
func (p *copyPlanner) orderFor() appspec.Takeover {
	if order := p.spec.Takeovers[p.Slot.Slot]; order.Node == p.Self && p.data.Epoch <= order.After {
		return order
	}
	return appspec.Takeover{}
}

// isTakeoverDue reports whether this node should try to take over a slot whose holder is absent. The
// timers run even unless mayTry.
func (p *copyPlanner) isTakeoverDue(turns []stmt.Key, mayTry bool) bool {
	s, candidate := p.spec, CopyTimer{Slot: p.Slot, Kind: timerCandidate}
	start, delay, _ := p.takeoverSchedule(s, p.claims, p.Slot.Slot)
	if p.World.NodeRecord(p.data.Holder) != nil {
		delay = p.TakeoverDelay // a node that has just won may not have claimed the slot yet
	}
	_, tries := p.Timers.Copies[candidate]
	switch {
	case !mayTry:
		return false
	case tries || p.orderFor().Era != 0 || p.data.Holder == p.Self && p.status.Whole:
	default:
		turn := slices.Index(turns, p.Self)
		if turn < 0 || !p.isDue(max(start+delay+time.Duration(turn)*p.TakeoverDelay, p.repairDue(true, s.Pack))) {
			return false
		}
		p.chargeRepair(true, s.Pack)
	}
	p.copyTimer(candidate)
	return true
}

// planStandbyNeeds keeps all that a standby needs for a takeover, besides its copy. It reports whether
// this node is a standby of s.
func (p *planner) planStandbyNeeds(s *appspec.Spec) bool {
	hasCopy := slices.ContainsFunc(p.memberOf[s.ID], func(slot int) bool { return slot < s.Replicas && p.Copies[Slot{s.ID, slot}].HasCopy })
	if !hasCopy && !slices.Contains(p.World.AllCopyStandbys(s), p.Self) || !p.World.MayRun(s, p.Self) {
		return false
	}
	p.fetchSparePack(s.Pack)
	if p.World.MayUndo(s) {
		p.fetchSparePack(s.Fallback.Pack)
	}
	p.out.Spare, p.out.Standby = append(p.out.Spare, s.ID), append(p.out.Standby, s.ID)
	return true
}

// AdmitCopy returns the owner of a slot, or an error if the node from may not ask this node about the
// slot's data. withCopy means that from asks this node to keep a new copy. Of in, only Self, World, VMs,
// Copies, Accepts and Refuses count.
func AdmitCopy(in Input, slot Slot, from stmt.Key, withCopy bool) (owner stmt.Key, err error) {
	w := in.World
	s := w.FindSpec(slot.Instance)
	if s == nil {
		return owner, errors.New("it does not know the instance")
	}
	switch s = world.ActiveSpec(s); {
	case slot.Slot < 0 || slot.Slot >= s.Replicas:
		return owner, fmt.Errorf("the instance has no replica %d", slot.Slot)
	case !w.MayRun(s, from) || !w.MayRun(s, in.Self):
		return owner, errors.New("one of the two nodes is not among the instance's hosts")
	case withCopy:
		err = newPlanner(in).checkNewCopy(s, slot.Slot, from)
	}
	return s.Owner, err
}

// MostCopyBytes returns how large this node's operator lets its copy of a slot become. Of in, the same fields count
// as for AdmitCopy.
func MostCopyBytes(in Input, slot Slot) uint64 {
	p, id := newPlanner(in), appspec.VMID(slot.Instance, slot.Slot)
	s := in.World.FindSpec(slot.Instance)
	if s == nil || p.self == nil || p.limitReason(p.self, s, crdt.Resources{Disk: place.Need(*s).Disk}, id) != "" {
		return 0
	}
	others := p.ownUsage.Disk - min(p.reserved[id].Disk, p.ownUsage.Disk)
	return p.self.Total.Disk - min(others, p.self.Total.Disk)
}

func (p *planner) checkNewCopy(s *appspec.Spec, slot int, from stmt.Key) error {
	d, standbys := p.World.CopiedSlot(s, slot), 0
	for _, c := range d.Parts {
		if c.Copy.HasCopy && c.Node != from && c.Node != p.Self && !p.World.IsDead(c.Node) {
			standbys++
		}
	}
	isClaimed := slices.ContainsFunc(p.World.Claims[s.ID], func(c crdt.Claim) bool { return c.Node == from && c.Slot == slot })
	allowed := p.survey.AllowedStandbys(s, slot)
	switch {
	case !s.HasCopies():
		return errors.New("the instance has no copies")
	case !isClaimed && d.Holder != from:
		return errors.New("it does not know the sender as the replica's holder")
	case p.self == nil || !p.acceptsOwner(s):
		return errors.New("it does not accept this owner's instances")
	case p.World.IneligibleReason(p.self, s) != "" && !p.World.MayKeepData(s, p.self):
		return errors.New("it may not run the instance: " + p.World.IneligibleReason(p.self, s))
	case p.ownUsage.Disk-min(p.reserved[appspec.VMID(s.ID, slot)].Disk, p.ownUsage.Disk)+place.Need(*s).Disk > p.self.Total.Disk:
		return errors.New("its disk is taken")
	// A new copy comes before the one that it replaces goes, and before a move.
	case allowed < s.WantedCopies()-1 && (standbys > allowed || allowed == 0 && world.TargetOf(d.PartOf(from)) != p.Self):
		return errors.New("the copy would be over its owner's quota")
	}
	if why := p.limitReason(p.self, s, crdt.Resources{Disk: place.Need(*s).Disk}, appspec.VMID(s.ID, slot)); why != "" {
		return errors.New(why)
	}
	return nil
}
