package explain

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// A forecast has no rules of its own about who takes a replica. It rehearses: it lets each node plan with what the
// node has published, and adds the resulting claims to the World.

// maxRehearsal is ample for one node to take over all replicas of another within its TakeoverBudget.
const maxRehearsal = time.Hour

// rehearseTakeovers lets time pass until no node is in turn for a pending replica.
func rehearseTakeovers(w *world.World, all []displacement) {
	vacant := map[plan.Slot]time.Duration{}
	for _, d := range all {
		vacant[d.key()] = diedAt
	}
	repairs := map[stmt.Key][]plan.Repair{}
	for due := 1; time.Duration(due)*plan.DefaultTakeoverDelay <= maxRehearsal; {
		nodes, inTurn := findNodesInTurn(*w, all, due)
		if len(nodes) == 0 {
			return
		}
		var won []crdt.Claim
		for _, k := range nodes { // they all plan before any of them sees the others' claims
			rehearsal := plan.Rehearse(*w, k, diedAt+time.Duration(due)*plan.DefaultTakeoverDelay, plan.Timers{Empty: vacant, Failed: vacant, Repairs: repairs[k]})
			for _, d := range inTurn[k] {
				if c, takes := rehearsal.TakeOver(d.instance, d.slot); takes && d.pending {
					d.pending, d.out.Verdict, d.out.To, d.out.WithData = false, Restarts, k, c.Copy != nil
					won = append(won, c)
				}
			}
			repairs[k] = rehearsal.Repairs()
		}
		for _, c := range won {
			publish(w, c)
		}
		w.Recount()
		if len(won) == 0 {
			due++
		}
	}
}

// findNodesInTurn returns the first n nodes in turn for each pending replica, sorted, and their replicas.
func findNodesInTurn(w world.World, all []displacement, n int) (nodes []stmt.Key, inTurn map[stmt.Key][]*displacement) {
	inTurn = map[stmt.Key][]*displacement{}
	survey := world.Survey{World: w, Usage: w.UsageByNode()}
	for i := range all {
		d := &all[i]
		if !d.pending {
			continue
		}
		s := world.ActiveSpec(d.instance)
		var turns []stmt.Key
		if data := w.CopiedSlot(s, d.slot); data.Exists() {
			turns = w.TakeoverTurns(s, data, w.Used)
		}
		for _, v := range survey.FindVacancies(s, w.Claims[s.ID]) {
			if v.Slot == d.slot {
				turns = v.Turns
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
func rehearseOrder(w *world.World, s *appspec.Spec, slot int, to stmt.Key) {
	c := plan.Rehearse(*w, to, diedAt, plan.Timers{}).ClaimAsHolder(s, slot)
	for i := range c.Copy.Peers {
		c.Copy.Peers[i].Roles &^= crdt.WantedVoter | crdt.ListedVoter
	}
	publish(w, c)
	w.Recount()
}

// publish replaces a node's register for a slot. The caller must recount.
func publish(w *world.World, c crdt.Claim) {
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
func rehearseNewCopy(w *world.World, s *appspec.Spec, slot int) CopyForecast {
	d := w.CopiedSlot(s, slot)
	r, _ := w.CopiesOf(s, slot, 0)
	out := CopyForecast{
		Instance: s.ID, Slot: slot, Holder: d.Holder, InStep: r.InStep, Wanted: r.Wanted, WritesWait: r.InStep == 0 && s.Replicate == appspec.ReplicateStrict,
	}
	if w.IsAbsent(d.Holder) {
		out.HolderAbsent, out.IsLast, out.Automatic, out.WritesWait = true, r.Loss == world.LossEverything, r.Automatic, false
		return out
	}
	// r.Automatic would count the dead standby, which the holder soon removes from the record.
	votes := slices.DeleteFunc(world.PeersWith(d.Peers(), crdt.ListedVoter), w.IsAbsent)
	out.Automatic = r.InStep > 0 && 2*len(votes) > r.Voters && len(w.TakeoverTurns(s, d, w.Used)) > 0
	if r.HolderAbsent || !s.HasCopies() {
		return out
	}
	for _, now := range []time.Duration{diedAt, diedAt + plan.ReplaceAfter} {
		standbys := plan.Rehearse(*w, d.Holder, now, plan.Timers{}).Standbys(s, slot)
		if at := slices.IndexFunc(standbys, func(k stmt.Key) bool { return !d.PartOf(k).HasCopy && !w.IsDead(k) }); at >= 0 {
			out.To, out.AtOnce = standbys[at], now == diedAt
			part := &crdt.Copy{Origin: d.Origin, Epoch: d.Epoch, Holder: d.Holder, HasCopy: true}
			publish(w, crdt.Claim{Node: out.To, Instance: s.ID, Owner: s.Owner, Slot: slot, CopyOnly: true, Copy: part})
			w.Recount()
			break
		}
	}
	return out
}
