package copyrules_test

import (
	"cmp"
	"encoding/binary"
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// decisions are the package's functions that the model calls. A mutant replaces one of them.
type decisions struct {
	promise     func(*rules.Voter, rules.Epoch) bool
	accept      func(*rules.Voter, rules.Record) bool
	raiseFloor  func(*rules.Voter, rules.Position) bool
	newTakeover func(rules.Member, rules.Epoch, rules.Override) rules.Takeover
	promised    func(*rules.Takeover, rules.Member, rules.Voter)
	hasQuorum   func(*rules.Takeover) bool
	source      func(*rules.Takeover) (rules.Member, []rules.Member, bool)
	firstRule   func(*rules.Takeover) rules.Rule
	propose     func(rules.Rule, rules.Member, rules.Mode, []rules.Member, []rules.Member) (rules.Rule, error)
	maySend     func(rules.Rule, []rules.Ack, rules.Position) bool
	settle      func(rules.Rule, []rules.Member) (rules.Rule, bool)
	confirms    func(rules.Rule, []rules.Ack, rules.Position, rules.Position) bool
	keeps       func(rules.Rule, []rules.Ack, rules.Position) bool

	// These break what the package asks of its caller.
	forgetsSeals, keepsRunning, overwritesInPlace, keepsID, emptyIsWhole, keepsAccepts, forgetsFloor bool
}

func realDecisions() decisions {
	return decisions{
		promise: (*rules.Voter).Promise, accept: (*rules.Voter).Accept, raiseFloor: (*rules.Voter).RaiseFloor,
		newTakeover: rules.NewTakeover, promised: (*rules.Takeover).Promised, hasQuorum: (*rules.Takeover).HasQuorum,
		source: (*rules.Takeover).Source, firstRule: (*rules.Takeover).Rule,
		propose: rules.Rule.Propose, maySend: rules.Rule.MaySend, settle: rules.Rule.Settle,
		confirms: rules.Rule.Confirms, keeps: rules.Rule.Keeps,
	}
}

// A state holds numbers in place of the package's values. Number 0 is the zero value.
type (
	epochID    uint8
	recordID   uint32
	voterID    uint32
	ruleID     uint32
	takeoverID uint32
)

// table numbers distinct values.
type table[ID ~uint8 | ~uint32, V any] struct {
	ids    map[string]ID
	values []V
}

func (t *table[ID, V]) number(k key, v V) ID {
	id, known := t.ids[string(k)]
	if !known {
		if t.ids == nil {
			t.ids = map[string]ID{}
		}
		id = ID(len(t.values))
		t.ids[string(k)], t.values = id, append(t.values, v)
	}
	return id
}

type key []byte

func keyOf(numbers ...uint64) (k key) { return k.add(numbers...) }

func (k key) add(numbers ...uint64) key {
	for _, n := range numbers {
		k = binary.AppendUvarint(k, n)
	}
	return k
}

func bit(on bool) uint64 {
	if on {
		return 1
	}
	return 0
}

// memo remembers the results of a pure function, so that the search pays for each call only once.
type memo[K comparable, V any] map[K]V

func (m *memo[K, V]) get(k K, compute func() V) V {
	v, known := (*m)[k]
	if !known {
		if *m == nil {
			*m = memo[K, V]{}
		}
		v = compute()
		(*m)[k] = v
	}
	return v
}

// engine calls the decisions on numbered values.
type engine struct {
	decisions
	epochs   table[epochID, rules.Epoch]
	records  table[recordID, recordFacts]
	memories table[voterID, rules.Voter]
	obeyed   table[ruleID, ruleFacts]
	attempts table[takeoverID, attemptFacts]

	votes     memo[[3]uint32, voterID]
	answers   memo[[4]uint32, takeoverID]
	proposals memo[proposal, ruleID]
	settled   memo[[2]uint32, ruleID]
	verdicts  memo[question, bool]
}

type recordFacts struct {
	rules.Record
	members set
}

type ruleFacts struct {
	rules.Rule
	epoch          epochID
	chosen, newest recordID
	isAsync        bool // in any record
}

type attemptFacts struct {
	rules.Takeover
	epoch                    epochID
	promises, seals, copies  set
	mayAskForSeals, isForced bool
	source                   int // a member, or -1
}

func newEngine(d decisions) *engine {
	e := &engine{decisions: d}
	e.epochID(0)
	e.recordID(rules.Record{})
	e.voterID(rules.Voter{})
	e.ruleID(rules.Rule{})
	e.takeoverID(rules.Takeover{})
	return e
}

func (e *engine) epoch(id epochID) rules.Epoch        { return e.epochs.values[id] }
func (e *engine) record(id recordID) *rules.Record    { return &e.records.values[id].Record }
func (e *engine) voter(id voterID) *rules.Voter       { return &e.memories.values[id] }
func (e *engine) rule(id ruleID) *ruleFacts           { return &e.obeyed.values[id] }
func (e *engine) attempt(id takeoverID) *attemptFacts { return &e.attempts.values[id] }

func (e *engine) epochID(epoch rules.Epoch) epochID {
	return e.epochs.number(keyOf(uint64(epoch)), epoch)
}

func (e *engine) recordID(r rules.Record) recordID {
	k := keyOf(uint64(r.Epoch), r.Revision, r.Holder.ID, uint64(r.Forced), uint64(setOf(r.Standbys)), uint64(setOf(r.Voters)), uint64(setOf(r.Former)))
	return e.records.number(append(k, r.Mode...), recordFacts{r, setOf(r.Members())})
}

func (e *engine) voterID(v rules.Voter) voterID {
	return e.memories.number(keyOf(uint64(v.Promised), uint64(e.recordID(v.Accepted)), uint64(v.Floor.Epoch), v.Floor.Seq), v)
}

func (e *engine) ruleID(r rules.Rule) ruleID {
	facts := ruleFacts{Rule: r, epoch: e.epochID(r.Epoch), chosen: e.recordID(r.Chosen), newest: e.recordID(r.Newest())}
	k := keyOf(uint64(r.Epoch))
	for _, record := range append([]rules.Record{r.Chosen}, r.Pending...) {
		k = k.add(uint64(e.recordID(record)))
		facts.isAsync = facts.isAsync || record.Mode == rules.Async
	}
	return e.obeyed.number(k, facts)
}

func (e *engine) takeoverID(t rules.Takeover) takeoverID {
	facts := attemptFacts{Takeover: t, epoch: e.epochID(t.Epoch), promises: setOf(t.Promises), source: -1}
	k := keyOf(t.Self.ID, uint64(t.Epoch), uint64(t.Override.Era), uint64(e.recordID(t.Record)), uint64(t.Floor.Epoch), t.Floor.Seq)
	if len(t.Seals) == 0 {
		k = k.add(uint64(facts.promises))
	}
	byMember := func(x, y rules.Seal) int { return cmp.Compare(x.Member.ID, y.Member.ID) }
	for _, s := range slices.SortedFunc(slices.Values(t.Seals), byMember) {
		k = k.add(s.Member.ID, bit(s.Whole), uint64(s.Position.Epoch), s.Position.Seq, s.Upper.Seq)
		facts.seals |= 1 << indexOf(s.Member)
	}
	if facts.mayAskForSeals = e.hasQuorum(&t); facts.mayAskForSeals {
		facts.copies, facts.isForced = setOf(t.Record.Copies()), t.Override.AppliesTo(t.Record)
		if source, _, ok := e.source(&t); ok {
			facts.source = int(indexOf(source))
		}
	}
	return e.attempts.number(k, facts)
}

// vote returns the voter after a request, or 0 if it refuses.
func (e *engine) vote(v voterID, kind, argument uint32, request func(*rules.Voter) bool) voterID {
	return e.votes.get([3]uint32{uint32(v), kind, argument}, func() voterID {
		voter := *e.voter(v)
		if !request(&voter) {
			return 0
		}
		return e.voterID(voter)
	})
}

func (e *engine) afterPromise(v voterID, epoch epochID) voterID {
	return e.vote(v, 0, uint32(epoch), func(v *rules.Voter) bool { return e.promise(v, e.epoch(epoch)) })
}

func (e *engine) afterAccept(v voterID, r recordID) voterID {
	return e.vote(v, 1, uint32(r), func(v *rules.Voter) bool { return e.accept(v, *e.record(r)) })
}

func (e *engine) afterFloor(v voterID, epoch epochID, seq uint8) voterID {
	return e.vote(v, 2+uint32(seq), uint32(epoch), func(v *rules.Voter) bool { return e.raiseFloor(v, e.position(epoch, seq)) })
}

func (e *engine) position(epoch epochID, seq uint8) rules.Position {
	return rules.Position{Epoch: e.epoch(epoch), Seq: uint64(seq)}
}

func (e *engine) withPromise(t takeoverID, by uint8, v voterID) takeoverID {
	return e.answers.get([4]uint32{uint32(t), 0, uint32(by), uint32(v)}, func() takeoverID {
		attempt := e.attempt(t).Takeover
		e.promised(&attempt, member(by), *e.voter(v))
		return e.takeoverID(attempt)
	})
}

func (e *engine) withSeal(t takeoverID, by uint8, d disk) takeoverID {
	reported := uint32(bit(d.whole))<<24 | uint32(d.epoch)<<16 | uint32(d.seq)<<8 | uint32(d.upper)
	return e.answers.get([4]uint32{uint32(t), 1, uint32(by), reported}, func() takeoverID {
		attempt := e.attempt(t).Takeover
		attempt.Seal(member(by), rules.Sealed{Whole: d.whole, Position: e.position(d.epoch, d.seq), Upper: e.position(d.epoch, d.upper)})
		return e.takeoverID(attempt)
	})
}

func (e *engine) ruleOf(t takeoverID) ruleID {
	return e.settled.get([2]uint32{uint32(t), 1 << 8}, func() ruleID { return e.ruleID(e.firstRule(&e.attempt(t).Takeover)) })
}

type proposal struct {
	rule             ruleID
	self             uint8
	standbys, voters set
	mode             rules.Mode
}

// afterPropose returns 0 if Propose fails.
func (e *engine) afterPropose(p proposal) ruleID {
	return e.proposals.get(p, func() ruleID {
		next, err := e.propose(e.rule(p.rule).Rule, member(p.self), p.mode, members(p.standbys), members(p.voters))
		if err != nil {
			return 0
		}
		return e.ruleID(next)
	})
}

// afterSettle returns 0 without a quorum.
func (e *engine) afterSettle(r ruleID, accepted set) ruleID {
	return e.settled.get([2]uint32{uint32(r), uint32(accepted)}, func() ruleID {
		next, ok := e.settle(e.rule(r).Rule, members(accepted))
		if !ok {
			return 0
		}
		return e.ruleID(next)
	})
}

// question is one call of MaySend, Confirms or Keeps.
type question struct {
	rule               ruleID
	acks               acks
	kind, seq, overdue uint8
	Padding            uint8 // explicit, so that the value is hashed as one block
}

const (
	asksMaySend = iota
	asksConfirms
	asksKeeps
)

func (e *engine) ask(h *holder, kind, seq, overdue uint8) bool {
	return e.verdicts.get(question{rule: h.rule, acks: h.acks, kind: kind, seq: seq, overdue: overdue}, func() bool {
		r := e.rule(h.rule)
		var list []rules.Ack
		for i, n := range h.acks {
			if n > 0 {
				list = append(list, rules.Ack{Member: member(uint8(i)), Position: e.position(r.epoch, n-1)})
			}
		}
		switch at := e.position(r.epoch, seq); kind {
		case asksMaySend:
			return e.maySend(r.Rule, list, at)
		case asksConfirms:
			return e.confirms(r.Rule, list, at, e.position(r.epoch, overdue))
		default:
			return e.keeps(r.Rule, list, at)
		}
	})
}
