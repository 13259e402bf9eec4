package copyrules_test

import (
	"encoding/json"
	"errors"
	"reflect"
	"testing"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// The first three epochs.
var (
	epoch1 = rules.Epoch(0).Next(member(0))
	epoch2 = epoch1.Next(member(1))
	epoch3 = epoch2.Next(member(2))
)

func at(e rules.Epoch, seq uint64) rules.Position { return rules.Position{Epoch: e, Seq: seq} }

// record is held by A in epoch 2.
func record(mode rules.Mode, standbys, voters, former set) rules.Record {
	return rules.Record{Origin: 1, Epoch: epoch2, Mode: mode, Holder: member(0), Standbys: members(standbys), Voters: members(voters), Former: members(former)}
}

func ruleOf(chosen rules.Record, pending ...rules.Record) rules.Rule {
	return rules.Rule{Epoch: epoch2, Chosen: chosen, Pending: pending}
}

func acksOf(who set, p rules.Position) (acks []rules.Ack) {
	for _, m := range members(who) {
		acks = append(acks, rules.Ack{Member: m, Position: p})
	}
	return acks
}

func TestEpochsOrderByEraThenCounter(t *testing.T) {
	low, high := rules.Member{ID: 1}, rules.Member{ID: 0xffff}
	first := rules.Epoch(0).Next(high)
	second := first.Next(low)
	forced := rules.NewTakeover(low, first, rules.Override{Era: 1}).Epoch
	if first >= second || second.Number() != 2 || second == first.Next(high) {
		t.Errorf("epoch %#x follows %#x", second, first)
	}
	if forced.Era() != 1 || forced <= second.Next(high) || forced.Next(high).Era() != 1 {
		t.Errorf("an override has the epoch %#x", forced)
	}
}

func TestCheckRefusesRecordsThatNoHolderProposes(t *testing.T) {
	if err := record(rules.Sync, b|c, a|b|c, a).Check(); err != nil {
		t.Fatal(err)
	}
	six := make([]rules.Member, rules.MaxMembers+1)
	for i := range six {
		six[i].Node[0] = byte(i + 1)
	}
	for name, spoil := range map[string]func(*rules.Record){
		"no epoch":                func(r *rules.Record) { r.Epoch = 0 },
		"no origin":               func(r *rules.Record) { r.Origin = 0 },
		"an unknown mode":         func(r *rules.Record) { r.Mode = "off" },
		"no voter":                func(r *rules.Record) { r.Voters = nil },
		"no holder":               func(r *rules.Record) { r.Holder = rules.Member{} },
		"the holder as a standby": func(r *rules.Record) { r.Standbys = members(a) },
		"one node under two IDs":  func(r *rules.Record) { r.Voters = members(b | b<<maxNodes) },
		"too many voters":         func(r *rules.Record) { r.Voters = six },
		"too many former voters":  func(r *rules.Record) { r.Former = six },
		"too many copies":         func(r *rules.Record) { r.Standbys = six[1:] },
	} {
		r := record(rules.Sync, b|c, a|b|c, a)
		spoil(&r)
		if r.Check() == nil {
			t.Errorf("a record with %s passes", name)
		}
	}
}

func TestQuorumIsAMajorityOfEachList(t *testing.T) {
	for _, tc := range []struct {
		voters, former, votes set
		want                  bool
	}{
		{a, 0, a, true},
		{a, 0, b | c, false},
		{a | b, 0, a, false},
		{a | b | c, 0, b | c, true},
		{a | b | c, 0, a | b<<maxNodes, false},
		{a | b | c, a, b | c, false},
		{a | b | d, a | b | c, a | c, false},
		{a | b | d, a | b | c, a | b, true},
	} {
		if got := record(rules.Sync, 0, tc.voters, tc.former).HasQuorum(members(tc.votes)); got != tc.want {
			t.Errorf("voters %v after %v, votes %v: quorum is %v", tc.voters, tc.former, tc.votes, got)
		}
	}
}

func TestVoterRefusesWhatIsOlder(t *testing.T) {
	first, second := record(rules.Sync, b, a, 0), record(rules.Sync, 0, a, 0)
	second.Revision++
	var v rules.Voter
	for _, tc := range []struct {
		request   string
		got, want bool
	}{
		{"a first promise", v.Promise(epoch1), true},
		{"the same promise", v.Promise(epoch1), false},
		{"a record of a later epoch", v.Accept(second), true},
		{"the same record", v.Accept(second), true},
		{"an older revision", v.Accept(first), false},
		{"a promise of the record's epoch", v.Promise(epoch2), false},
		{"a floor", v.RaiseFloor(at(epoch2, 7)), true},
		{"a lower floor", v.RaiseFloor(at(epoch2, 3)), true},
		{"a later promise", v.Promise(epoch3), true},
		{"a record below the promise", v.Accept(second), false},
		{"a floor below the promise", v.RaiseFloor(at(epoch2, 9)), false},
	} {
		if tc.got != tc.want {
			t.Errorf("the voter answers %s with %v", tc.request, tc.got)
		}
	}
	if want := (rules.Voter{Promised: epoch3, Accepted: second, Floor: at(epoch2, 7)}); !reflect.DeepEqual(v, want) {
		t.Errorf("the voter has %+v, want %+v", v, want)
	}
}

func TestFlushWaitsForOneStandbyOfEachRecord(t *testing.T) {
	flush, overdue := at(epoch2, 5), at(epoch2, 3)
	sync := func(standbys set) rules.Record { return record(rules.Sync, standbys, a, 0) }
	for _, tc := range []struct {
		name            string
		rule            rules.Rule
		acks            []rules.Ack
		confirms, keeps bool
	}{
		{"no rule", rules.Rule{}, nil, false, false},
		{"alone", ruleOf(sync(0)), nil, true, true},
		{"alone and strict", ruleOf(record(rules.Strict, 0, a, 0)), acksOf(b, flush), false, false},
		{"during a takeover", rules.Rule{Epoch: epoch3, Chosen: sync(0)}, nil, false, false},
		{"one of two standbys has it", ruleOf(sync(b | c)), acksOf(c, flush), true, true},
		{"the standby lags", ruleOf(sync(b)), acksOf(b, overdue), false, false},
		{"only an unlisted node has it", ruleOf(sync(b)), acksOf(c, flush), false, false},
		{"the standby has a new ID", ruleOf(sync(b)), acksOf(b<<maxNodes, flush), false, false},
		{"the standby follows a later epoch", ruleOf(sync(b)), acksOf(b, at(epoch3, 9)), false, false},
		{"only the new record's standby has it", ruleOf(sync(b), sync(c)), acksOf(c, flush), false, false},
		{"only the old record's standby has it", ruleOf(sync(b), sync(c)), acksOf(b, flush), false, false},
		{"both records' standbys have it", ruleOf(sync(b), sync(c)), acksOf(b|c, flush), true, true},
		{"async with nothing overdue", ruleOf(record(rules.Async, b, a, 0)), acksOf(b, overdue), true, false},
		{"async with an overdue flush", ruleOf(record(rules.Async, b, a, 0)), acksOf(b, at(epoch2, 2)), false, false},
	} {
		if confirms, keeps := tc.rule.Confirms(tc.acks, flush, overdue), tc.rule.Keeps(tc.acks, flush); confirms != tc.confirms || keeps != tc.keeps {
			t.Errorf("%s: confirms %v, keeps %v", tc.name, confirms, keeps)
		}
	}
}

func TestVotersChangeInTwoSteps(t *testing.T) {
	voting := func(voters, former set) rules.Record { return record(rules.Sync, 0, voters, former) }
	for _, tc := range []struct {
		name                   string
		rule                   rules.Rule
		wanted, voters, former set
	}{
		{"no wish", ruleOf(voting(b, a)), 0, b, a},
		{"the first step", ruleOf(voting(a, 0)), b, b, a},
		{"the first step is not chosen yet", ruleOf(voting(a, 0), voting(b, a)), b, b, a},
		{"the second step", ruleOf(voting(b, a)), b, b, 0},
		{"back from a proposal", ruleOf(voting(a, 0), voting(b, a)), a, a, 0},
		{"back from the second step", ruleOf(voting(b, a), voting(b, 0)), a, a, b},
		{"another wish before the first step is chosen", ruleOf(voting(a, 0), voting(b, a)), c, c, a},
		{"another wish after it", ruleOf(voting(b, a)), c, c, b},
		{"a takeover", rules.Rule{Epoch: epoch3, Chosen: voting(b, a)}, c, b, a},
	} {
		if voters, former := tc.rule.NextVoters(members(tc.wanted)); setOf(voters) != tc.voters || setOf(former) != tc.former {
			t.Errorf("%s: voters %v after %v", tc.name, setOf(voters), setOf(former))
		}
	}
}

func TestProposalsThatRepeatDoNotPileUp(t *testing.T) {
	r := ruleOf(record(rules.Sync, b, a|b|c, 0))
	if _, err := r.Propose(member(0), rules.Sync, members(b), nil); !errors.Is(err, rules.ErrUnchanged) {
		t.Fatalf("proposing the chosen record: %v", err)
	}
	if _, err := r.Propose(member(0), rules.Sync, members(a), nil); err == nil {
		t.Fatal("the holder can be its own standby")
	}
	for _, standbys := range []set{c, b | c, c, b | c, c} {
		var err error
		if r, err = r.Propose(member(0), rules.Sync, members(standbys), nil); err != nil {
			t.Fatal(err)
		}
	}
	if len(r.Pending) != 2 || r.Newest().Revision != 5 {
		t.Fatalf("pending: %+v", r.Pending)
	}
	if confirmed := at(epoch2, 4); r.MaySend(acksOf(c, at(epoch2, 3)), confirmed) || !r.MaySend(acksOf(c, confirmed), confirmed) {
		t.Error("the proposal must wait exactly until its standby has what was confirmed")
	}
	if _, ok := r.Settle(members(a | d)); ok {
		t.Error("one voter of three settles the proposal")
	}
	if settled, ok := r.Settle(members(a | c)); !ok || len(settled.Pending) > 0 || setOf(settled.Chosen.Standbys) != c {
		t.Errorf("settled: %+v", settled)
	}
}

func TestTakeoverChoosesACopyWithAllConfirmedWrites(t *testing.T) {
	in := func(e rules.Epoch, seq uint64) rules.Sealed {
		return rules.Sealed{Whole: true, Position: at(e, seq), Upper: at(e, seq)}
	}
	has := func(seq uint64) rules.Sealed { return in(epoch2, seq) }
	crashed := rules.Sealed{Whole: true, Position: at(epoch2, 2), Upper: at(epoch2, 99)}
	type seals = map[set]rules.Sealed
	for _, tc := range []struct {
		name            string
		async, mayLose  bool
		floor           uint64
		seals           seals
		source, missing set
	}{
		{name: "the holder", seals: seals{a: has(5)}, source: a},
		{name: "the holder among equals", seals: seals{a: has(5), b: has(5), c: has(5)}, source: a},
		{name: "all standbys", seals: seals{b: has(3), c: has(4)}, source: c},
		{name: "one standby of two", seals: seals{b: has(3)}, missing: a | c},
		{name: "a standby has lost its copy", seals: seals{b: has(3), c: {}}, missing: a},
		{name: "a standby is from an earlier epoch", seals: seals{b: has(3), c: in(epoch1, 9)}, missing: a},
		{name: "the standbys are below the floor", floor: 5, seals: seals{b: has(3), c: has(4)}, missing: a},
		{name: "the holder is from an earlier epoch", seals: seals{a: in(epoch1, 9)}, missing: b | c},
		{name: "a standby has passed the holder", seals: seals{a: has(2), b: has(3)}, missing: c},
		{name: "a standby is from a later epoch", seals: seals{a: has(2), b: in(epoch3, 0)}, source: b},
		{name: "a crashed holder and one standby", seals: seals{a: crashed, b: has(3)}, source: a},
		{name: "a crashed holder and all standbys", seals: seals{a: crashed, b: has(3), c: has(1)}, source: b},
		{name: "a crashed async holder", async: true, seals: seals{a: crashed, b: has(3), c: has(1)}, source: a},
		{name: "a crashed holder below the floor", floor: 3, seals: seals{a: crashed}, missing: b | c},
		{name: "the owner accepts loss", mayLose: true, floor: 5, seals: seals{b: has(3), d: has(1)}, source: b},
		{name: "the owner accepts loss, but no copy is left", mayLose: true, seals: seals{b: {}}, missing: a | c},
	} {
		v := rules.Voter{Accepted: record(rules.Sync, b|c, b, 0), Floor: at(epoch2, tc.floor)}
		if tc.async {
			v.Accepted.Mode = rules.Async
		}
		var order rules.Override
		if tc.mayLose {
			order = rules.Override{Era: 1, After: epoch2, AcceptLoss: true}
		}
		attempt := rules.NewTakeover(member(1), epoch3, order)
		attempt.Promised(member(1), v)
		for who, s := range tc.seals {
			attempt.Seal(members(who)[0], s)
		}
		source, missing, ok := attempt.Source()
		if ok != (tc.source != 0) || ok && source != members(tc.source)[0] || setOf(missing) != tc.missing {
			t.Errorf("%s: source %v (%v), missing %v", tc.name, source, ok, setOf(missing))
		}
	}
}

func TestOnlyAnOverrideThatAppliesWaivesTheQuorum(t *testing.T) {
	era := func(n uint16) rules.Epoch { return rules.NewTakeover(member(2), 0, rules.Override{Era: n}).Epoch }
	order := rules.Override{Era: 1, After: epoch2}
	for _, tc := range []struct {
		name           string
		order          rules.Override
		seen           rules.Epoch
		voters         set
		quorum, forced bool
	}{
		{"no order", rules.Override{}, epoch2, a, false, false},
		{"an order", order, epoch2, a, true, true},
		{"an order that a later record has cancelled", rules.Override{Era: 1, After: epoch1}, epoch2, a, false, false},
		{"an order that a later order has replaced", order, era(2), a, false, false},
		{"the only voter", rules.Override{}, epoch2, b, true, false},
		{"the only voter has heard of an override", rules.Override{}, era(1), b, false, false},
	} {
		attempt := rules.NewTakeover(member(1), tc.seen, tc.order)
		attempt.Promised(member(1), rules.Voter{Accepted: record(rules.Sync, b, tc.voters, 0)})
		taken := attempt.Rule().Chosen
		if attempt.HasQuorum() != tc.quorum || (taken.Forced == attempt.Epoch) != tc.forced || tc.forced && (setOf(taken.Voters) != b || tc.order.AppliesTo(taken)) {
			t.Errorf("%s: quorum %v, record %+v", tc.name, attempt.HasQuorum(), taken)
		}
	}
	if empty := rules.NewTakeover(member(1), 0, order); empty.HasQuorum() {
		t.Error("an override goes on without any record")
	}
}

func TestRuleSurvivesJSON(t *testing.T) {
	want := ruleOf(record(rules.Sync, b, a, 0), record(rules.Async, b|c, a|b|c, a))
	want.Chosen.Forced = epoch1
	text, err := json.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	var got rules.Rule
	if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s became %+v: %v", text, got, err)
	}
}
