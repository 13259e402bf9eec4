package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A forecast has no rules of its own about who takes a replica. It rehearses: it lets each node plan with what the
// node has published, and adds the resulting claims to the World.

// maxRehearsal is ample for one node to take over all replicas of another within its TakeoverBudget.
const maxRehearsal = time.Hour

// rehearseTakeovers lets time pass until no node is in turn for a pending replica.
func (w *World) rehearseTakeovers(all []displacement) {
	vacant := map[Slot]time.Duration{}
	for _, d := range all {
		vacant[d.key()] = diedAt
	}
	repairs := map[stmt.Key][]Repair{}
	for due := 1; time.Duration(due)*DefaultTakeoverDelay <= maxRehearsal; {
		nodes, inTurn := w.findNodesInTurn(all, due)
		if len(nodes) == 0 {
			return
		}
		var won []crdt.Claim
		for _, k := range nodes { // they all plan before any of them sees the others' claims
			in := w.inputOf(k, diedAt+time.Duration(due)*DefaultTakeoverDelay)
			in.Timers = Timers{Empty: vacant, Failed: vacant, Repairs: repairs[k]}
			p := newPlanner(in)
			for _, d := range inTurn[k] {
				if c, takes := p.rehearseClaim(d); takes && d.pending {
					d.pending, d.out.Verdict, d.out.To, d.out.WithData = false, Restarts, k, c.Copy != nil
					won = append(won, c)
				}
			}
			repairs[k] = p.out.Timers.Repairs
		}
		for _, c := range won {
			w.publish(c)
		}
		w.recount()
		if len(won) == 0 {
			due++
		}
	}
}

// findNodesInTurn returns the first n nodes in turn for each pending replica, sorted, and their replicas.
func (w World) findNodesInTurn(all []displacement, n int) (nodes []stmt.Key, inTurn map[stmt.Key][]*displacement) {
	inTurn = map[stmt.Key][]*displacement{}
	p := planner{World: w, used: w.usageByNode()}
	for i := range all {
		d := &all[i]
		if !d.pending {
			continue
		}
		s := activeSpec(d.instance)
		var turns []stmt.Key
		if data := w.copiedSlot(s, d.slot); data.exists() {
			turns = w.takeoverTurns(s, data, p.usedBy)
		}
		for _, v := range p.findVacancies(s, w.Claims[s.ID]) {
			if v.slot == d.slot {
				turns = v.turns
			}
		}
		for _, k := range turns[:min(n, len(turns))] {
			nodes, inTurn[k] = append(nodes, k), append(inTurn[k], d)
		}
	}
	slices.SortFunc(nodes, stmt.Key.Compare)
	return slices.Compact(nodes), inTurn
}

// inputOf returns the Input of another node, as far as its statements tell.
func (w World) inputOf(node stmt.Key, now time.Duration) Input {
	in := Input{Now: now, Self: node, World: w, Hysteresis: -1, Packs: map[string]PackStatus{}, Copies: map[Slot]CopyStatus{}}
	for _, pack := range w.nodeRecord(node).Holds {
		in.Packs[pack] = PackStatus{State: Complete}
	}
	for id, parts := range w.Copies { // any order: entries are independent
		for _, c := range parts {
			part := c.Copy
			if c.Node == node {
				in.Copies[Slot{id, c.Slot}] = CopyStatus{
					Owner: c.Owner, Origin: part.Origin, Epoch: part.Epoch, Holder: part.Holder, Holds: part.Holds, HasCopy: part.HasCopy,
					Whole: part.Whole, Listed: part.Listed, Peers: part.Peers,
					Standbys: peersWith(part.Peers, crdt.ListedStandby), Voters: peersWith(part.Peers, crdt.ListedVoter),
				}
			}
		}
	}
	return in
}

// rehearseClaim plans the instance of a displaced replica, and returns the claim with which this node takes that
// replica over. The caller has checked that the voters of a copied slot would agree.
func (p *planner) rehearseClaim(d *displacement) (crdt.Claim, bool) {
	p.planInstance(d.instance)
	s := activeSpec(d.instance)
	data := p.World.copiedSlot(s, d.slot)
	if !data.exists() {
		at := slices.IndexFunc(p.out.Claims, func(c crdt.Claim) bool { return c.Instance == s.ID && c.Slot == d.slot })
		if at < 0 || p.out.Claims[at].Phase == crdt.ClaimFailed {
			return crdt.Claim{}, false
		}
		return p.out.Claims[at], true
	}
	return p.claimAsHolder(s, data), slices.ContainsFunc(p.out.Copies, func(want CopyWant) bool { return want.Slot == d.key() && want.Hold })
}

// claimAsHolder returns this node's claim after its takeover of a copied slot. The former holder stays a voter, and
// is expected back as a standby.
func (p *planner) claimAsHolder(s *appspec.Spec, d copiedSlot) crdt.Claim {
	c, part := p.newClaim(s, p.World.Claims[s.ID], d.slot), *d.partOf(p.Self)
	part.Epoch, part.Holder, part.Holds = d.epoch+1, p.Self, true
	part.Peers = slices.DeleteFunc(slices.Clone(d.peers()), func(o crdt.CopyPeer) bool { return o.Node == p.Self || o.Node == d.holder })
	part.Peers = append(part.Peers, crdt.CopyPeer{Node: d.holder, State: crdt.CopyLost, Roles: crdt.WantedStandby | crdt.WantedVoter | crdt.ListedVoter})
	c.Copy = &part
	return c
}

// rehearseOrder lets a node take a slot over on the owner's order, which makes it the only voter.
func (w *World) rehearseOrder(s *appspec.Spec, slot int, to stmt.Key) {
	c := newPlanner(w.inputOf(to, diedAt)).claimAsHolder(s, w.copiedSlot(s, slot))
	for i := range c.Copy.Peers {
		c.Copy.Peers[i].Roles &^= crdt.WantedVoter | crdt.ListedVoter
	}
	w.publish(c)
	w.recount()
}

// publish replaces a node's register for a slot. The caller must recount.
func (w *World) publish(c crdt.Claim) {
	replace := func(list []crdt.Claim) []crdt.Claim {
		return append(slices.DeleteFunc(slices.Clone(list), func(o crdt.Claim) bool { return o.Node == c.Node && o.Slot == c.Slot }), c)
	}
	if !c.CopyOnly {
		w.Claims[c.Instance] = replace(w.Claims[c.Instance])
	}
	if c.Copy != nil {
		w.Copies[c.Instance] = replace(w.Copies[c.Instance])
	}
}

// rehearseNewCopy lets the holder of a slot choose its standbys, now and after ReplaceAfter.
func (w *World) rehearseNewCopy(s *appspec.Spec, slot int) CopyForecast {
	d := w.copiedSlot(s, slot)
	r, _ := w.CopiesOf(s, slot, 0)
	out := CopyForecast{
		Instance: s.ID, Slot: slot, Holder: d.holder, InStep: r.InStep, Wanted: r.Wanted, WritesWait: r.InStep == 0 && s.Replicate == appspec.ReplicateStrict,
	}
	if w.isAbsent(d.holder) {
		out.HolderAbsent, out.IsLast, out.Automatic, out.WritesWait = true, r.Loss == LossEverything, r.Automatic, false
		return out
	}
	// r.Automatic would count the dead standby, which the holder soon removes from the record.
	votes := slices.DeleteFunc(peersWith(d.peers(), crdt.ListedVoter), w.isAbsent)
	out.Automatic = r.InStep > 0 && 2*len(votes) > r.Voters && len(w.takeoverTurns(s, d, w.Used)) > 0
	if r.HolderAbsent || !s.HasCopies() {
		return out
	}
	for _, now := range []time.Duration{diedAt, diedAt + ReplaceAfter} {
		p := newPlanner(w.inputOf(d.holder, now))
		cp := p.copyPlannerFor(s, slot)
		cp.chooseMembers(stmt.Key{})
		if at := slices.IndexFunc(cp.want.Standbys, func(k stmt.Key) bool { return !d.partOf(k).HasCopy && !w.isDead(k) }); at >= 0 {
			out.To, out.AtOnce = cp.want.Standbys[at], now == diedAt
			part := &crdt.Copy{Origin: d.origin, Epoch: d.epoch, Holder: d.holder, HasCopy: true}
			w.publish(crdt.Claim{Node: out.To, Instance: s.ID, Owner: s.Owner, Slot: slot, CopyOnly: true, Copy: part})
			w.recount()
			break
		}
	}
	return out
}
