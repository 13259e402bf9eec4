package overview

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// A node that was down knows only the sum of what has happened meanwhile. A witness is a node that has seen each step.

const (
	maxWitnesses   = 3 // that are asked for one timeline
	witnessTimeout = 5 * time.Second
	// catchUpTime is the time after a start or its synchronisation in which a node still records what it has missed.
	catchUpTime = 15 * time.Second
	// recordingLag is the longest time between two nodes' records of one move.
	recordingLag = 5 * time.Second
)

// downtime is a period that a node has not recorded.
type downtime struct {
	from     time.Time // of its last event before it stopped
	returned time.Time
	until    time.Time // it had caught up by then
}

func (d downtime) contains(t time.Time) bool { return t.After(d.from) && !t.After(d.until) }

// findDowntimes returns the periods between the stops and starts of the recording node. It turns those events into
// the node's death and return.
func (r *record) findDowntimes() (out []downtime) {
	if len(r.events) == 0 {
		return nil
	}
	last := r.events[0].Time
	var isDown, isCatchingUp bool
	for n := range r.events {
		switch e := &r.events[n]; {
		case e.Kind == history.KindFormdStopped:
			e.Kind, isDown = history.KindNodeDead, true
			continue
		case e.Kind == history.KindFormdStarted && isDown:
			for _, p := range r.placements {
				if p.Time.After(last) && p.Time.Before(e.Time) {
					last = p.Time
				}
			}
			out = append(out, downtime{from: last, returned: e.Time, until: e.Time.Add(catchUpTime)})
			e.Kind, isDown, isCatchingUp = history.KindNodeAlive, false, true
		case e.Kind == history.KindSynchronised && isCatchingUp:
			out[len(out)-1].until, isCatchingUp = e.Time.Add(catchUpTime), false
		}
		last = r.events[n].Time
	}
	return out
}

// fillFromWitnesses adds what other nodes have recorded during downtimes, and returns the downtimes that remain.
func (r *record) fillFromWitnesses(ctx context.Context, c *client.Client, network api.Network, downtimes []downtime, owner *stmt.Key) ([]downtime, error) {
	if len(downtimes) == 0 {
		return nil, nil
	}
	nodes, err := c.API().BriefNodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, k := range r.chooseWitnesses(nodes, network.Open || network.Public) {
		if len(downtimes) == 0 {
			break
		}
		seen, err := askWitness(ctx, c, k, downtimes[0].from, owner)
		if err != nil {
			progress.Note(ctx, client.KindSilent, "could not read the history of %s: %v", c.NodeName(ctx, k), err)
			continue
		}
		downtimes = slices.DeleteFunc(downtimes, func(d downtime) bool { return r.fill(d, seen) })
	}
	return downtimes, ctx.Err()
}

// chooseWitnesses returns other live nodes, first those that have got the owner's replicas last. Among strangers, it
// returns only such nodes, because any other could invent events.
func (r *record) chooseWitnesses(nodes []api.Node, amongStrangers bool) (out []stmt.Key) {
	mayAsk := map[stmt.Key]bool{}
	for _, n := range nodes {
		mayAsk[n.Key] = !n.Self && n.Live != "dead"
	}
	add := func(k stmt.Key) {
		if mayAsk[k] && len(out) < maxWitnesses {
			out, mayAsk[k] = append(out, k), false
		}
	}
	for _, e := range slices.Backward(r.placements) {
		for _, k := range e.After {
			add(k)
		}
	}
	for _, n := range nodes {
		if !amongStrangers {
			add(n.Key)
		}
	}
	return out
}

// hasMissedMoves reports whether the node has found replicas elsewhere after a downtime. If it takes one back at once,
// only its decision shows that.
func (r *record) hasMissedMoves(d downtime) bool {
	return slices.ContainsFunc(slices.Concat(r.events, r.placements), func(e history.PastEvent) bool {
		return (e.Kind == history.KindReplicaMoved || e.Kind == string(plan.TookBack)) && d.contains(e.Time)
	})
}

func askWitness(ctx context.Context, c *client.Client, node stmt.Key, since time.Time, owner *stmt.Key) (record, error) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	witness, err := c.APIAboveFloor(ctx, node)
	if err != nil {
		return record{}, err
	}
	return readRecord(ctx, witness, api.HistoryOptions{Since: since, Last: history.DefaultLimits.Events}, owner)
}

// findMissedNodeEvents returns a witness's events about nodes that the recording node lacks. Those include the ends of
// the outages that began during d, because a node records no return of a peer that it has never missed.
func (r *record) findMissedNodeEvents(d downtime, seen []history.PastEvent) (missed []history.PastEvent) {
	hasNoticed := func(e history.PastEvent, kinds ...string) bool {
		return slices.ContainsFunc(r.events, func(own history.PastEvent) bool {
			return own.Node == e.Node && slices.Contains(kinds, own.Kind) && !own.Time.Before(d.returned) && own.Time.Before(e.Time.Add(recordingLag))
		})
	}
	isDead := map[stmt.Key]bool{}
	for _, e := range seen {
		effect, changes := nodeEffects[e.Kind]
		isMissed := false
		switch {
		case !changes, !e.Time.After(d.from):
		case e.Time.Before(d.returned):
			isMissed = true
			if effect == Died || effect == Returned {
				isDead[e.Node] = effect == Died
			}
		case effect == Returned:
			isMissed, isDead[e.Node] = isDead[e.Node] && !hasNoticed(e, history.KindNodeDead, history.KindNodeAlive), false
		case effect != Died:
			isMissed = d.contains(e.Time) && !hasNoticed(e, e.Kind)
		}
		if isMissed {
			missed = append(missed, e)
		}
	}
	return missed
}

// fill replaces what the node has concluded after a downtime by what a witness has seen. It returns false, and
// changes nothing, if the witness was down at that time too.
func (r *record) fill(d downtime, seen record) bool {
	during := slices.DeleteFunc(slices.Concat(seen.events, seen.placements), func(e history.PastEvent) bool { return !d.contains(e.Time) })
	if len(during) == 0 || slices.ContainsFunc(during, func(e history.PastEvent) bool {
		return e.Kind == history.KindFormdStarted || e.Kind == history.KindFormdStopped
	}) {
		return false
	}
	// A witness that crashed meanwhile records that only at its next start.
	ofWitness := record{slices.Clone(seen.events), seen.placements}
	if slices.ContainsFunc(ofWitness.findDowntimes(), func(o downtime) bool { return o.from.Before(d.returned) && o.returned.After(d.from) }) {
		return false
	}
	r.events = append(r.events, r.findMissedNodeEvents(d, seen.events)...)
	slotOf := func(e history.PastEvent) plan.Slot { return plan.Slot{Instance: e.Instance, Slot: e.Slot} }
	var moves []history.PastEvent
	isWitnessed := map[plan.Slot]bool{}
	for _, e := range seen.placements {
		if isPlacement(e) && e.Time.After(d.from) && e.Time.Before(d.until.Add(recordingLag)) {
			moves, isWitnessed[slotOf(e)] = append(moves, e), true
		}
	}
	all := append(slices.DeleteFunc(r.placements, func(e history.PastEvent) bool { return isWitnessed[slotOf(e)] && d.contains(e.Time) }), moves...)
	slices.SortStableFunc(all, compareTimes)
	hosts := map[plan.Slot][]stmt.Key{}
	r.placements = slices.DeleteFunc(all, func(e history.PastEvent) bool { // both nodes have recorded the moves at the edges
		before, isKnown := hosts[slotOf(e)]
		hosts[slotOf(e)] = e.After
		return isKnown && slices.Equal(before, e.After)
	})
	return true
}
