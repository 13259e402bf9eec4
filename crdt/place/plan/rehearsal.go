package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Rehearsal plans for another node with what that node has published, so that a forecast needs no rules of its own.
// Each call sees the reservations and the budget that the calls before it have used.
type Rehearsal struct{ planner *planner }

// Rehearse begins a plan of node at the time now. The node must be in w.
func Rehearse(w world.World, node stmt.Key, now time.Duration, timers Timers) Rehearsal {
	in := inputOf(w, node, now)
	in.Timers = timers
	return Rehearsal{newPlanner(in)}
}

// inputOf returns the Input of another node, as far as its statements tell.
func inputOf(w world.World, node stmt.Key, now time.Duration) Input {
	in := Input{Now: now, Self: node, World: w, Hysteresis: -1, Packs: map[string]PackStatus{}, Copies: map[Slot]CopyStatus{}}
	for _, pack := range w.NodeRecord(node).Holds {
		in.Packs[pack] = PackStatus{State: Complete}
	}
	for id, parts := range w.Copies { // any order: entries are independent
		for _, c := range parts {
			part := c.Copy
			if c.Node == node {
				in.Copies[Slot{id, c.Slot}] = CopyStatus{
					Owner: c.Owner, Origin: part.Origin, Epoch: part.Epoch, Holder: part.Holder, Holds: part.Holds, HasCopy: part.HasCopy,
					Whole: part.Whole, Listed: part.Listed, Peers: part.Peers,
					Standbys: world.PeersWith(part.Peers, crdt.ListedStandby), Voters: world.PeersWith(part.Peers, crdt.ListedVoter),
				}
			}
		}
	}
	return in
}

// TakeOver plans an instance, and returns the claim with which the node takes one of its slots
// over. The caller has checked that the voters of a copied slot would agree.
func (r Rehearsal) TakeOver(instance *appspec.Spec, slot int) (crdt.Claim, bool) {
	p := r.planner
	p.planInstance(instance)
	s := world.ActiveSpec(instance)
	if !p.World.CopiedSlot(s, slot).Exists() {
		at := slices.IndexFunc(p.out.Claims, func(c crdt.Claim) bool { return c.Instance == s.ID && c.Slot == slot })
		if at < 0 || p.out.Claims[at].Phase == crdt.ClaimFailed {
			return crdt.Claim{}, false
		}
		return p.out.Claims[at], true
	}
	return r.ClaimAsHolder(s, slot), slices.ContainsFunc(p.out.Copies, func(want CopyWant) bool { return want.Slot == Slot{s.ID, slot} && want.Hold })
}

// ClaimAsHolder returns the node's claim after its takeover of a copied slot. The former holder stays a voter, and
// is expected back as a standby.
func (r Rehearsal) ClaimAsHolder(s *appspec.Spec, slot int) crdt.Claim {
	p := r.planner
	d := p.World.CopiedSlot(s, slot)
	c, part := p.newClaim(s, p.World.Claims[s.ID], slot), *d.PartOf(p.Self)
	part.Epoch, part.Holder, part.Holds = d.Epoch+1, p.Self, true
	part.Peers = slices.DeleteFunc(slices.Clone(d.Peers()), func(o crdt.CopyPeer) bool { return o.Node == p.Self || o.Node == d.Holder })
	part.Peers = append(part.Peers, crdt.CopyPeer{Node: d.Holder, State: crdt.CopyLost, Roles: crdt.WantedStandby | crdt.WantedVoter | crdt.ListedVoter})
	c.Copy = &part
	return c
}

// Standbys returns the standbys that the node wants, as the holder of a copied slot.
func (r Rehearsal) Standbys(s *appspec.Spec, slot int) []stmt.Key {
	cp := r.planner.copyPlannerFor(s, slot)
	cp.chooseMembers(stmt.Key{})
	return cp.want.Standbys
}

// Repairs returns the Timers.Repairs for the node's next rehearsal.
func (r Rehearsal) Repairs() []Repair { return r.planner.out.Timers.Repairs }
