package copyrules_test

import (
	"slices"
	"testing"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// A mutant removes one rule. Most call the real function, with arguments that hide what the rule
// looks at.

type (
	acksList = []rules.Ack
	list     = []rules.Member
	position = rules.Position
)

func confirmingBy(change func(*rules.Rule)) func(*decisions) {
	return func(d *decisions) {
		d.confirms = func(r rules.Rule, acks acksList, flush, overdue position) bool {
			change(&r)
			return r.Confirms(acks, flush, overdue)
		}
	}
}

func choosingSourceBy(change func(*rules.Takeover)) func(*decisions) {
	return func(d *decisions) {
		d.source = func(t *rules.Takeover) (rules.Member, list, bool) {
			changed := *t
			changed.Seals = slices.Clone(t.Seals)
			change(&changed)
			return changed.Source()
		}
	}
}

func countingPromisesBy(change func(*rules.Takeover)) func(*decisions) {
	return func(d *decisions) {
		d.hasQuorum = func(t *rules.Takeover) bool {
			changed := *t
			change(&changed)
			return changed.HasQuorum()
		}
	}
}

func settlingBy(change func(*rules.Record)) func(*decisions) {
	return func(d *decisions) {
		d.settle = func(r rules.Rule, accepted list) (rules.Rule, bool) {
			counted := r.Newest()
			change(&counted)
			if !counted.HasQuorum(accepted) {
				return r, false
			}
			return r.Settle(r.Newest().Members())
		}
	}
}

// proposingBy changes the rule after Propose. The last pending record is the new one.
func proposingBy(change func(before rules.Rule, after *rules.Rule, wanted list)) func(*decisions) {
	return func(d *decisions) {
		d.propose = func(r rules.Rule, self rules.Member, mode rules.Mode, standbys, wanted list) (rules.Rule, error) {
			next, err := r.Propose(self, mode, standbys, wanted)
			if err == nil {
				change(r, &next, wanted)
			}
			return next, err
		}
	}
}

func proposingVotersBy(choose func(r rules.Rule, wanted list) (voters, former list)) func(*decisions) {
	return proposingBy(func(before rules.Rule, after *rules.Rule, wanted list) {
		next := &after.Pending[len(after.Pending)-1]
		if len(wanted) > 0 {
			next.Voters, next.Former = choose(before, wanted)
		}
	})
}

var (
	oneToAny   = changingVoters(3, a, a, b, c)
	oneToOther = changingVoters(2, a, a, b)
	oneToThree = changingVoters(3, a, a, a|b|c)
	oneStandby = twoCopies.with(func(bo *bounds) { bo.neverStandby = a | c })
	fixedThree = threeCopies.with(fixedStandbys)
)

var mutants = []struct {
	name   string
	bounds bounds
	mutate func(*decisions)
	want   string
}{
	// Copies.
	{"a sealed copy follows older epochs", fixedThree.times(1, 1, 0), func(d *decisions) { d.forgetsSeals = true }, lostWrite},
	{"a sealed holder runs on", twoNodes.times(1, 1, 1), func(d *decisions) { d.keepsRunning = true }, lostWrite},
	{"a catch-up overwrites a copy in place", twoCopies.times(0, 1, 0), func(d *decisions) { d.overwritesInPlace = true }, noTakeover},
	{"an empty disk counts as a copy", twoNodes.with(lostFile).times(1, 1, 0), func(d *decisions) { d.emptyIsWhole = true }, lostWrite},
	{"a node keeps its ID after losing its disk", twoCopies.with(lostDisk).with(fixedStandbys).times(1, 1, 0), func(d *decisions) { d.keepsID = true }, lostWrite},
	{"a voter that has lost its votes still counts", oneStandby.with(lostDisk).times(1, 1, 1), countingPromisesBy(func(t *rules.Takeover) {
		t.Promises = members(setOf(t.Promises) | setOf(t.Promises)>>maxNodes)
	}), lostWrite},
	{"an ack counts by its node, whatever its ID", twoCopies.with(lostDisk).with(fixedStandbys).times(1, 1, 0), confirmingBy(func(r *rules.Rule) {
		r.Chosen.Standbys = members(setOf(r.Chosen.Standbys) | setOf(r.Chosen.Standbys)<<maxNodes)
	}), lostWrite},

	// Voters.
	{"a voter accepts below its promise", oneStandby.times(1, 1, 1), func(d *decisions) {
		d.accept = func(v *rules.Voter, r rules.Record) bool {
			promised := v.Promised
			v.Promised = 0
			ok := v.Accept(r)
			v.Promised = max(v.Promised, promised)
			return ok
		}
	}, lostWrite},
	{"a voter accepts an older revision that arrives late", twoNodes.times(1, 1, 3), func(d *decisions) {
		d.accept = func(v *rules.Voter, r rules.Record) bool {
			v.Accepted = rules.Record{}
			return v.Accept(r)
		}
	}, lostWrite},
	{"a voter promises one epoch twice", twoCopies.with(sameEpoch).with(fixedStandbys).times(2, 1, 0), func(d *decisions) {
		d.promise = func(v *rules.Voter, e rules.Epoch) bool { return v.Promise(e) || v.Promised == e }
	}, lostWrite},

	// The holder.
	{"only the chosen record counts during a change", twoNodes.times(1, 1, 2), confirmingBy(func(r *rules.Rule) { r.Pending = nil }), lostWrite},
	{"only the proposal counts during a change", oneStandby.times(1, 1, 1), confirmingBy(func(r *rules.Rule) {
		if r.Holds() {
			r.Chosen, r.Pending = r.Newest(), nil
		}
	}), lostWrite},
	{"a proposal replaces the pending ones", twoCopies.with(func(bo *bounds) { bo.voters, bo.neverStandby = a, a }).times(1, 1, 2), proposingBy(func(_ rules.Rule, r *rules.Rule, _ list) {
		r.Pending = r.Pending[len(r.Pending)-1:]
	}), lostWrite},
	{"a holder confirms before its first record is chosen", twoNodes.with(inPlace).times(2, 1, 0), confirmingBy(func(r *rules.Rule) {
		r.Chosen, r.Pending = r.Newest(), nil
	}), lostWrite},
	{"a proposal is sent although its standbys lag", threeCopies.times(1, 1, 1), func(d *decisions) {
		d.maySend = func(r rules.Rule, acks acksList, _ position) bool { return r.MaySend(acks, position{}) }
	}, lostWrite},
	{"a proposal is sent although a standby does not follow", twoCopies.times(0, 0, 1), func(d *decisions) {
		d.maySend = func(r rules.Rule, acks acksList, confirmed position) bool {
			return r.MaySend(acks, confirmed) || len(acks) > 0
		}
	}, noTakeover},
	{"accepts of an earlier proposal count", oneStandby.with(func(bo *bounds) { bo.wantedModes = []rules.Mode{rules.Sync, rules.Strict} }).times(1, 1, 2), func(d *decisions) { d.keepsAccepts = true }, lostWrite},
	{"one accept settles a proposal", oneStandby.times(1, 1, 1), settlingBy(func(r *rules.Record) { r.Voters = list{r.Holder} }), lostWrite},
	{"a strict holder goes on alone", twoNodes.with(strict).times(0, 1, 1), confirmingBy(func(r *rules.Rule) { r.Chosen.Mode = rules.Sync }), oneCopy},
	{"an async holder ignores overdue flushes", twoNodes.with(async).times(1, 1, 0), func(d *decisions) {
		d.confirms = func(r rules.Rule, acks acksList, flush, _ position) bool { return r.Confirms(acks, flush, position{}) }
	}, lostWrite},
	{"the floor rises with answered async flushes", twoNodes.with(async).times(1, 1, 0), func(d *decisions) {
		d.keeps = func(r rules.Rule, acks acksList, p position) bool { return r.Confirms(acks, p, position{}) }
	}, lostWrite},

	// Changing voters.
	{"voters change in one step", oneToOther.times(1, 1, 1), proposingVotersBy(func(r rules.Rule, wanted list) (list, list) {
		if !r.Holds() {
			return r.NextVoters(wanted)
		}
		return wanted, nil
	}), lostWrite},
	{"new voters need to meet only the newest proposal", oneToAny.times(1, 1, 2), proposingVotersBy(func(r rules.Rule, wanted list) (list, list) {
		if r.Holds() {
			r = rules.Rule{Epoch: r.Epoch, Chosen: r.Newest()}
		}
		return r.NextVoters(wanted)
	}), lostWrite},
	{"new voters need to meet only the chosen record", oneToOther.times(1, 1, 3), proposingVotersBy(func(r rules.Rule, wanted list) (list, list) {
		r.Pending = nil
		return r.NextVoters(wanted)
	}), lostWrite},
	{"the first record of a takeover changes the voters", oneToOther.times(2, 1, 1), proposingVotersBy(func(r rules.Rule, wanted list) (list, list) {
		r.Chosen.Epoch = r.Epoch
		return r.NextVoters(wanted)
	}), lostWrite},
	{"a proposal settles without the former voters", oneToOther.times(1, 1, 2), settlingBy(func(r *rules.Record) { r.Former = nil }), lostWrite},
	{"a takeover ignores the former voters", oneToOther.times(1, 1, 2), countingPromisesBy(func(t *rules.Takeover) { t.Record.Former = nil }), lostWrite},
	{"a takeover ignores the new voters", oneToOther.times(1, 1, 2), countingPromisesBy(func(t *rules.Takeover) {
		if len(t.Record.Former) > 0 {
			t.Record.Voters = t.Record.Former
		}
	}), lostWrite},
	{"a holder cannot give up a change of voters", oneToThree.times(0, 0, 1), proposingVotersBy(func(r rules.Rule, wanted list) (list, list) {
		if len(r.Pending) > 0 {
			return r.Newest().Voters, r.Newest().Former
		}
		return r.NextVoters(wanted)
	}), noChange},

	// The takeover.
	{"one promise is a quorum", oneStandby.times(1, 1, 1), countingPromisesBy(func(t *rules.Takeover) { t.Promises = t.Record.Members() }), lostWrite},
	{"a takeover keeps the first record that it hears of", oneStandby.times(1, 1, 1), func(d *decisions) {
		d.promised = func(t *rules.Takeover, by rules.Member, v rules.Voter) {
			if !t.Record.IsZero() {
				v.Accepted = t.Record
			}
			t.Promised(by, v)
		}
	}, lostWrite},
	{"one sealed standby is enough", fixedThree.times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) {
		var sealed set
		for _, s := range t.Seals {
			sealed |= 1 << indexOf(s.Member)
		}
		t.Record.Standbys = members(setOf(t.Record.Standbys) & sealed)
	}), lostWrite},
	{"any standby is as good as the furthest", fixedThree.times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) {
		for i := range t.Seals {
			t.Seals[i].Position.Seq, t.Seals[i].Upper.Seq = 0, 0
		}
	}), lostWrite},
	{"a holder's copy never lags in a later epoch", fixedThree.with(inPlace).times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) {
		for i, s := range t.Seals {
			lags := func(o rules.Seal) bool { return o.Position.Epoch == s.Upper.Epoch && s.Upper.Before(o.Position) }
			if s.Member == t.Record.Holder && slices.ContainsFunc(t.Seals, lags) {
				t.Seals[i].Whole = false
			}
		}
	}), noTakeover},

	// A restored holder.
	{"a takeover ignores the floor", fixedThree.with(restoredHost).times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) { t.Floor = position{} }), lostWrite},
	{"the floor is compared with the holder's upper bound", fixedThree.with(restoredHost).times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) {
		for i, s := range t.Seals {
			t.Seals[i].Position = s.Upper
		}
	}), lostWrite},
	{"a crashed holder shows a position below its floor", twoNodes.with(powerCut).times(0, 1, 0), func(d *decisions) { d.forgetsFloor = true }, noTakeover},
	{"the holder's copy wins against standbys that are further", threeCopies.with(allAnswer).times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) {
		t.Record.Mode = rules.Async
	}), lostWrite},

	// The override.
	{"an override stays in its era", twoNodes.with(override).times(2, 0, 0), func(d *decisions) {
		d.newTakeover = func(self rules.Member, seen rules.Epoch, o rules.Override) rules.Takeover {
			t := rules.NewTakeover(self, seen, o)
			t.Epoch = seen.Next(self)
			return t
		}
		inEra := func(t *rules.Takeover) *rules.Takeover {
			changed := *t
			changed.Epoch |= rules.Epoch(t.Override.Era) << 48
			return &changed
		}
		d.hasQuorum = func(t *rules.Takeover) bool { return inEra(t).HasQuorum() }
		d.source = func(t *rules.Takeover) (rules.Member, list, bool) { return inEra(t).Source() }
		d.firstRule = func(t *rules.Takeover) rules.Rule { return rules.Rule{Epoch: t.Epoch, Chosen: inEra(t).Rule().Chosen} }
	}, overrideLoses},
	{"any takeover may enter a later era", twoNodes.with(override).times(2, 1, 0), func(d *decisions) {
		d.hasQuorum = func(t *rules.Takeover) bool { return t.HasQuorum() || t.Record.HasQuorum(t.Promises) }
	}, overrideLoses},
	{"every override accepts loss", fixedThree.with(override).times(1, 1, 0), choosingSourceBy(func(t *rules.Takeover) { t.Override.AcceptLoss = true }), lostWrite},
	{"an override keeps the voters", twoNodes.with(override).times(0, 1, 0), func(d *decisions) {
		d.firstRule = func(t *rules.Takeover) rules.Rule { return rules.Rule{Epoch: t.Epoch, Chosen: t.Record} }
	}, noTakeover},
}

func TestSearchCatchesEachRemovedRule(t *testing.T) {
	testtier.NeedSlow(t)
	for _, mutant := range mutants {
		t.Run(mutant.name, func(t *testing.T) {
			d := realDecisions()
			mutant.mutate(&d)
			mutant.bounds.mayBeStuck = mutant.want != noTakeover && mutant.want != noChange
			r := search(mutant.bounds, d)
			// A second writer is one way to lose a write.
			if r.broken != mutant.want && (r.broken != twoWriters || mutant.want != lostWrite) {
				t.Fatalf("after %d states, want %q, got %v", r.states, mutant.want, r)
			}
			t.Logf("after %d states, %v", r.states, r)
		})
	}
}
