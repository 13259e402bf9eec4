package copyrules_test

import rules "github.com/formthefog/formation/crdt/copyrules"

// The ways in which a search can fail.
const (
	lostWrite     = "a holder starts without a confirmed write"
	twoWriters    = "a former holder confirms a write that its successor lacks"
	oneCopy       = "a strict holder confirms a write that no other node has"
	overrideLoses = "a record of the holder that the owner has deposed is newer than the forced one"
	noTakeover    = "a takeover cannot complete although a quorum and the needed copies answer"
	noChange      = "a change of voters cannot complete"
)

// confirmFlushes answers every flush as early as the rules allow. Later answers would show nothing new.
func (m *model) confirmFlushes() {
	s := &m.to
	for x := range m.nodes {
		h, own := &s.holders[x], s.stored[x].disk
		if h.rule == 0 || h.synced != own.writes {
			continue
		}
		r, safe := m.rule(h.rule), set(0)
		if m.ask(h, asksConfirms, own.seq, h.overdue) {
			h.confirmed, safe = own.seq, own.writes
			if r.isAsync {
				h.confirmedWrites, safe = own.writes, h.overdueWrites
			}
			if r.Chosen.Mode == rules.Strict && !s.faulted && !m.isOnAnotherNode(x, own.writes&^s.promised) {
				m.broken = oneCopy
			}
		}
		if r.isAsync && m.ask(h, asksKeeps, own.seq, 0) {
			safe = own.writes
		}
		if !m.restore || m.askAll {
			m.checkConfirmed(x, safe)
		}
	}
}

func (m *model) isOnAnotherNode(x uint8, writes set) bool {
	for y := range m.nodes {
		if y != x && writes&^m.to.stored[y].disk.writes == 0 {
			return true
		}
	}
	return false
}

// checkConfirmed notes that the holder on x has promised these writes to its guest.
func (m *model) checkConfirmed(x uint8, writes set) {
	s := &m.to
	epoch, started := m.rule(s.holders[x].rule).Epoch, m.epoch(s.started)
	switch {
	case epoch.Era() < started.Era() && s.excused:
	case epoch < started && writes&^s.began != 0:
		m.broken = twoWriters
	default:
		s.promised |= writes
	}
}

// checkChosen follows each record that a quorum has accepted.
func (m *model) checkChosen(x uint8) {
	s := &m.to
	r, writes := m.rule(s.holders[x].rule), s.stored[x].disk.writes
	if m.order != 0 {
		newest := m.record(s.chosen)
		if newest.Forced != 0 && r.Chosen.Forced == 0 && r.Chosen.IsNewer(*newest) ||
			newest.Forced == 0 && r.Chosen.Forced != 0 && newest.IsNewer(r.Chosen) {
			m.broken = overrideLoses
		}
		// An override may lose what is confirmed under a record that it has not found.
		if s.overridden != 0 && r.Chosen.Forced == 0 && r.Chosen.IsNewer(*m.record(s.overridden)) {
			s.excused = true
		}
		if r.Chosen.IsNewer(*newest) {
			s.chosen = r.chosen
		}
	}
	if r.Epoch <= m.epoch(s.started) {
		if r.epoch == s.started && r.Chosen.Revision == 0 {
			m.broken = twoWriters // in one epoch
		}
		return
	}
	if s.excused && r.Epoch.Era() > m.epoch(s.started).Era() {
		s.promised = 0
	}
	if s.promised&^writes != 0 {
		m.broken = lostWrite
	}
	s.started, s.began = r.epoch, writes
}

// checkProgress returns the way in which s is stuck, or "".
func (m *model) checkProgress(s *state) string {
	if m.mayBeStuck || m.restore {
		return "" // a restored host may need the owner
	}
	for x := range m.nodes {
		if r := s.holders[x].rule; len(m.wantedVoters) > 0 && m.rule(r).Holds() {
			if stuck := m.changesOK.get(r, func() string { return m.tryChanges(r) }); stuck != "" {
				return stuck
			}
		}
	}
	nodes := s.stored
	for x := range nodes {
		nodes[x].disk.writes, nodes[x].disk.sealed = 0, 0
	}
	return m.takeoversOK.get(nodes, func() string { return m.tryTakeovers(s) })
}

// tryChanges lets the holder ask for each set of voters. Three rounds must reach it. A holder that
// goes back to its chosen voters must need only them.
func (m *model) tryChanges(from ruleID) string {
	chosen := m.rule(from).Chosen
	for _, wanted := range m.wantedVoters {
		r, answering, rounds := from, ^set(0), 3
		if len(chosen.Former) == 0 && wanted == setOf(chosen.Voters) {
			answering, rounds = wanted, 1
		}
		for range rounds {
			if next := m.afterPropose(proposal{rule: r, self: indexOf(chosen.Holder), voters: wanted, mode: chosen.Mode}); next != 0 {
				r = next
			}
			if next := m.afterSettle(r, answering); next != 0 {
				r = next
			}
		}
		if got := m.rule(r); len(got.Pending) > 0 || len(got.Chosen.Former) > 0 || setOf(got.Chosen.Voters) != wanted {
			return noChange
		}
	}
	return ""
}

// tryTakeovers runs a takeover with all nodes, and one without each node.
func (m *model) tryTakeovers(s *state) string {
	all := set(1)<<m.nodes - 1
	for dead := range m.nodes + 1 {
		if !m.canTakeOver(s, all&^(1<<dead)) {
			return noTakeover
		}
	}
	return ""
}

// canTakeOver reports false if a takeover among the nodes fails although it has all that the rules ask for.
func (m *model) canTakeOver(s *state, nodes set) bool {
	var seen rules.Epoch
	var newest rules.Record
	var self uint8
	answering, intact := s.membersOf(nodes), s.membersOf(nodes)
	for y := range m.nodes {
		if !nodes.has(y) {
			continue
		}
		v := m.voter(s.stored[y].voter)
		self, seen = s.memberOf(y), max(seen, v.Promised, m.epoch(s.stored[y].disk.epoch))
		if v.Accepted.IsNewer(newest) {
			newest = v.Accepted
		}
		if m.damage && !s.stored[y].disk.whole {
			intact &^= 1 << s.memberOf(y)
		}
	}
	if newest.IsZero() {
		return true
	}
	isMajority := func(voters []rules.Member) bool { return 2*(setOf(voters)&answering).size() > len(voters) }
	standbys := setOf(newest.Standbys)
	hasQuorum := isMajority(newest.Voters) && (len(newest.Former) == 0 || isMajority(newest.Former))
	hasCopies := intact.has(indexOf(newest.Holder)) || standbys != 0 && standbys&^intact == 0
	var order rules.Override
	if !hasQuorum || !hasCopies || seen.Era() > newest.Epoch.Era() {
		if setOf(newest.Copies())&intact == 0 {
			return true
		}
		order = rules.Override{Era: 2, After: newest.Epoch, AcceptLoss: true} // the owner's last resort
	}

	t := m.newTakeover(member(self), seen, order)
	for y := range m.nodes {
		if v := *m.voter(s.stored[y].voter); nodes.has(y) && m.promise(&v, t.Epoch) {
			m.promised(&t, member(s.memberOf(y)), v)
		}
	}
	if !m.hasQuorum(&t) {
		return false
	}
	for y := range m.nodes {
		d := s.stored[y].disk
		if nodes.has(y) {
			t.Seal(member(s.memberOf(y)), rules.Sealed{Whole: d.whole, Position: m.position(d.epoch, d.seq), Upper: m.position(d.epoch, d.upper)})
		}
	}
	if _, _, ok := m.source(&t); !ok {
		return false
	}
	r, err := m.propose(m.firstRule(&t), t.Self, newest.Mode, nil, nil)
	if err != nil || !m.maySend(r, nil, rules.Position{Epoch: t.Epoch}) {
		return false
	}
	r, _ = m.settle(r, members(answering))
	return r.Holds()
}
