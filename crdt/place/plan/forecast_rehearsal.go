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
			rehearsal := Rehearse(*w, k, diedAt+time.Duration(due)*DefaultTakeoverDelay, Timers{Empty: vacant, Failed: vacant, Repairs: repairs[k]})
			for _, d := range inTurn[k] {
				if c, takes := rehearsal.TakeOver(d.instance, d.slot); takes && d.pending {
					d.pending, d.out.Verdict, d.out.To, d.out.WithData = false, Restarts, k, c.Copy != nil
					won = append(won, c)
				}
			}
			repairs[k] = rehearsal.Repairs()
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
	survey := Survey{World: w, Usage: w.usageByNode()}
	for i := range all {
		d := &all[i]
		if !d.pending {
			continue
		}
		s := activeSpec(d.instance)
		var turns []stmt.Key
		if data := w.copiedSlot(s, d.slot); data.exists() {
			turns = w.takeoverTurns(s, data, w.Used)
		}
		for _, v := range survey.findVacancies(s, w.Claims[s.ID]) {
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

// rehearseOrder lets a node take a slot over on the owner's order, which makes it the only voter.
func (w *World) rehearseOrder(s *appspec.Spec, slot int, to stmt.Key) {
	c := Rehearse(*w, to, diedAt, Timers{}).ClaimAsHolder(s, slot)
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
		standbys := Rehearse(*w, d.holder, now, Timers{}).Standbys(s, slot)
		if at := slices.IndexFunc(standbys, func(k stmt.Key) bool { return !d.partOf(k).HasCopy && !w.isDead(k) }); at >= 0 {
			out.To, out.AtOnce = standbys[at], now == diedAt
			part := &crdt.Copy{Origin: d.origin, Epoch: d.epoch, Holder: d.holder, HasCopy: true}
			w.publish(crdt.Claim{Node: out.To, Instance: s.ID, Owner: s.Owner, Slot: slot, CopyOnly: true, Copy: part})
			w.recount()
			break
		}
	}
	return out
}
