package copyrules_test

import (
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
)

// model lists the steps that can follow a state.
type model struct {
	bounds
	*engine
	from, to state
	broken   string // the guarantee that the present step has broken
	visit    func(step)

	begun       memo[[3]uint64, takeoverID]
	takeoversOK memo[[maxNodes]stored, string]
	changesOK   memo[ruleID, string]
}

// step describes how model.to follows from model.from. $x and $y are nodes, and $r is the record.
type step struct {
	text   string
	x, y   uint8
	record recordID
}

// lookAhead is the Upper of a copy after a power cut. It is beyond all writes.
const lookAhead = 100

// done ends a step that has changed m.to, and prepares the next one.
func (m *model) done(text string, x, y uint8, r recordID) {
	m.confirmFlushes()
	m.sendProposals()
	m.dropUselessMessages()
	m.visit(step{text, x, y, r})
	m.to, m.broken = m.from, ""
}

func (m *model) visitSteps(from *state, visit func(step)) {
	m.from, m.to, m.visit = *from, *from, visit
	for x := range m.nodes {
		m.beginTakeover(x)
		if from.attempts[x] != 0 {
			m.askForPromises(x)
			m.askForSeals(x)
			m.becomeLevel(x)
		}
		if from.holders[x].rule != 0 {
			m.write(x)
			m.feed(x)
			m.proposeRecords(x)
			m.settleProposal(x)
			m.reportFloor(x)
		}
		m.deliverAccepts(x)
		if !from.faulted {
			m.fail(x)
		}
	}
}

func (m *model) beginTakeover(x uint8) {
	s := &m.to
	if s.takeovers == m.takeovers {
		return
	}
	// The taker has heard of its own epochs. It may have heard of the latest one of any later era.
	own := max(m.voter(s.stored[x].voter).Promised, m.epoch(s.stored[x].disk.sealed))
	latest := [2]rules.Epoch{}
	for y := range m.nodes {
		e := m.voter(s.stored[y].voter).Promised
		latest[e.Era()] = max(latest[e.Era()], e)
	}
	for i, seen := range [...]rules.Epoch{latest[0], latest[1], own} {
		if seen < own || seen == 0 || i == 2 && !m.sameEpoch {
			continue
		}
		for era := range uint16(1 + bit(m.order.has(x))) {
			t := m.begun.get([3]uint64{uint64(s.memberOf(x)), uint64(seen), uint64(era)}, func() takeoverID {
				order := rules.Override{}
				if era > 0 {
					order = rules.Override{Era: era, After: rules.FirstRecord(1, member(0), m.mode).Epoch, AcceptLoss: m.loss}
				}
				return m.takeoverID(m.newTakeover(member(s.memberOf(x)), seen, order))
			})
			if !m.inPlace {
				s.stop(x)
			}
			s.takeovers++
			s.stored[x].voter = m.afterPromise(s.stored[x].voter, m.attempt(t).epoch)
			s.attempts[x] = m.withPromise(t, s.memberOf(x), s.stored[x].voter)
			m.done([]string{"$x begins a takeover", "$x begins a takeover with the owner's override"}[era], x, 0, 0)
		}
	}
}

func (m *model) askForPromises(x uint8) {
	s, t := &m.to, m.from.attempts[x]
	for y := range m.nodes {
		if attempt := m.attempt(t); attempt.seals != 0 || attempt.promises.has(s.memberOf(y)) {
			continue
		}
		if v := m.afterPromise(s.stored[y].voter, m.attempt(t).epoch); v != 0 {
			s.stored[y].voter, s.attempts[x] = v, m.withPromise(t, s.memberOf(y), v)
			m.done("$y promises the epoch of $x", x, y, 0)
		}
	}
}

func (m *model) askForSeals(x uint8) {
	s, t := &m.to, m.from.attempts[x]
	for y := range m.nodes {
		attempt := m.attempt(t)
		if !attempt.mayAskForSeals || m.askAll && attempt.seals == 0 && attempt.promises.size() < int(m.nodes) {
			return
		}
		who, copy := s.memberOf(y), s.stored[y].disk
		if attempt.seals.has(who) || !attempt.copies.has(who) && !m.loss || m.epoch(copy.sealed) > attempt.Epoch {
			continue
		}
		if y != x || s.holders[x].rule == 0 { // in place, the log is sealed only when it begins the new epoch
			m.seal(y, attempt.epoch)
		}
		s.attempts[x] = m.withSeal(t, who, copy)
		m.done("$x seals the copy on $y", x, y, 0)
	}
}

func (m *model) seal(y uint8, e epochID) {
	if !m.forgetsSeals {
		m.to.stored[y].disk.sealed = e
	}
	if !m.keepsRunning {
		m.to.stop(y)
	}
}

func (m *model) becomeLevel(x uint8) {
	s, t := &m.to, m.attempt(m.from.attempts[x])
	if t.source < 0 || m.askAll && t.copies&^t.seals != 0 || m.epoch(s.stored[x].disk.sealed) > t.Epoch {
		return
	}
	y := uint8(t.source) % maxNodes
	source := s.stored[y].disk
	if s.memberOf(y) != uint8(t.source) || !source.whole {
		return
	}
	if source.sealed != t.epoch && !m.forgetsSeals && (y != x || s.holders[x].rule == 0) {
		return
	}
	if s.holders[x].rule != 0 && y != x && t.seals.has(s.memberOf(x)) {
		return // a takeover in place goes on only with the own copy
	}
	if t.isForced {
		s.overridden = m.recordID(t.Record)
		s.excused = s.excused || m.loss || m.record(s.chosen).IsNewer(t.Record)
	}
	s.stored[x].disk = disk{whole: true, writes: source.writes, epoch: t.epoch, sealed: t.epoch}
	s.holders[x], s.attempts[x] = holder{rule: m.ruleOf(s.attempts[x]), synced: source.writes}, 0
	m.done("$x takes the content of $y", x, y, 0)
}

func (m *model) write(x uint8) {
	s := &m.to
	h, d := &s.holders[x], &s.stored[x].disk
	if s.writes < m.writes && (m.rule(h.rule).Holds() || m.inPlace) {
		d.writes |= 1 << s.writes
		s.writes, d.seq, d.upper = s.writes+1, d.seq+1, d.seq+1
		if !m.crash {
			h.synced = d.writes
		}
		m.done("the guest on $x writes", x, 0, 0)
	}
	if h.synced != d.writes {
		h.synced = d.writes
		m.done("$x syncs its disk", x, 0, 0)
	}
	if m.rule(h.rule).isAsync && h.overdue != h.confirmed {
		h.overdue, h.overdueWrites = h.confirmed, h.confirmedWrites
		m.done("the flushes that $x has answered become overdue", x, 0, 0)
	}
}

func (m *model) feed(x uint8) {
	s, own := &m.to, m.from.stored[x].disk
	epoch := m.rule(s.holders[x].rule).epoch
	for y := range m.nodes {
		if y == x || m.neverStandby.has(y) || m.epoch(s.stored[y].disk.sealed) > m.epoch(epoch) {
			continue
		}
		if m.overwritesInPlace && s.stored[y].disk.writes != own.writes {
			s.stored[y].disk.whole = false
			m.done("$x begins to overwrite the copy on $y", x, y, 0)
		}
		s.stop(y)
		s.stored[y].disk = disk{whole: true, writes: own.writes, epoch: epoch, sealed: epoch, seq: own.seq, upper: own.seq}
		s.holders[x].acks[s.memberOf(y)] = own.seq + 1
		m.done("$x brings $y level", x, y, 0)
	}
}

func (m *model) proposeRecords(x uint8) {
	s, r := &m.to, m.rule(m.from.holders[x].rule)
	isFirst, mode := r.Newest().Epoch != r.Epoch, r.Newest().Mode
	if !isFirst && s.changes == m.changes {
		return
	}
	for standbys := range set(1) << m.nodes {
		if standbys.has(x) || standbys&m.neverStandby != 0 || m.fixedStandbys && standbys != (a|m.standbys)&^(1<<x) {
			continue
		}
		p := proposal{rule: m.from.holders[x].rule, self: s.memberOf(x), standbys: s.membersOf(standbys), mode: mode}
		m.proposeRecord(x, p, isFirst)
		for _, p.mode = range m.wantedModes {
			m.proposeRecord(x, p, isFirst)
		}
		for _, voters := range m.wantedVoters {
			p.mode, p.voters = mode, s.membersOf(voters)
			m.proposeRecord(x, p, isFirst)
		}
	}
}

func (m *model) proposeRecord(x uint8, p proposal, isFirst bool) {
	next := m.afterPropose(p)
	if next == 0 {
		return
	}
	h := &m.to.holders[x]
	h.rule, h.mustHave, h.hasSent = next, h.confirmed, false
	if !m.keepsAccepts {
		h.accepted = 0
	}
	if !isFirst {
		m.to.changes++
	}
	m.done("$x proposes $r", x, 0, m.rule(next).newest)
}

// sendProposals sends each proposal as early as the rules allow. It may arrive at any later time.
func (m *model) sendProposals() {
	s := &m.to
	for x := range m.nodes {
		h := &s.holders[x]
		r := m.rule(h.rule)
		if len(r.Pending) == 0 || h.hasSent || !m.ask(h, asksMaySend, h.mustHave, 0) {
			continue
		}
		free := slices.Index(s.sent[:], 0)
		if free < 0 {
			panic("these bounds need a longer state.sent")
		}
		s.sent[free], h.hasSent, h.mustHave = r.newest, true, 0
	}
}

// settleProposal is a step of its own, because the answers of the voters may be lost.
func (m *model) settleProposal(x uint8) {
	h := &m.to.holders[x]
	r := m.rule(h.rule).newest
	if next := m.afterSettle(h.rule, h.accepted); next != 0 && h.hasSent {
		h.rule, h.accepted, h.hasSent = next, 0, false
		m.checkChosen(x)
		m.done("$x learns that a quorum has accepted $r", x, 0, r)
	}
}

// deliverAccepts lets y receive any proposal that names it and was ever sent, also after its sender has died.
func (m *model) deliverAccepts(y uint8) {
	s := &m.to
	for _, r := range m.from.sent {
		if !m.wouldAccept(y, r) {
			continue
		}
		s.stored[y].voter = m.afterAccept(s.stored[y].voter, r)
		x := indexOf(m.record(r).Holder) % maxNodes
		if h := &s.holders[x]; m.rule(h.rule).newest == r && len(m.rule(h.rule).Pending) > 0 {
			h.accepted |= 1 << s.memberOf(y)
		}
		m.done("$y accepts $r", x, y, r)
	}
}

func (m *model) wouldAccept(y uint8, r recordID) bool {
	if r == 0 || !m.records.values[r].members.has(m.to.memberOf(y)) {
		return false
	}
	before := m.to.stored[y].voter
	after := m.afterAccept(before, r)
	return after != 0 && after != before
}

// dropUselessMessages makes states equal that differ only in messages that nobody would accept.
func (m *model) dropUselessMessages() {
	s := &m.to
	if s.sent == m.from.sent && s.stored == m.from.stored {
		return
	}
	for i, r := range s.sent {
		useful := r != 0 && !s.faulted && (m.keepsID || m.restore)
		for y := uint8(0); y < m.nodes && !useful; y++ {
			useful = m.wouldAccept(y, r)
		}
		if !useful {
			s.sent[i] = 0
		}
	}
	slices.Sort(s.sent[:])
}

// reportFloor tells all nodes at once. If none refuses, even a restored holder must not lose these writes.
func (m *model) reportFloor(x uint8) {
	s := &m.to
	h, own := &s.holders[x], s.stored[x].disk
	if !m.floors || own.seq == 0 || h.synced != own.writes || !m.ask(h, asksKeeps, own.seq, 0) {
		return
	}
	if !m.forgetsFloor {
		h.noted = own.seq
	}
	reached := uint8(0)
	for y := range m.nodes {
		if v := m.afterFloor(s.stored[y].voter, own.epoch, own.seq); v != 0 {
			s.stored[y].voter = v
			reached++
		}
	}
	if reached == m.nodes {
		m.checkConfirmed(x, own.writes)
	}
	m.done("$x reports its floor", x, 0, 0)
}

func (m *model) fail(x uint8) {
	s, h := &m.to, m.from.holders[x]
	afterPowerCut := func(writes set) disk {
		d := m.from.stored[x].disk
		if h.rule != 0 {
			d.writes, d.seq, d.upper = writes, h.noted, lookAhead
		}
		return d
	}
	restart := func(text string) {
		s.holders[x], s.attempts[x], s.faulted = holder{}, 0, true
		m.done(text, x, 0, 0)
	}
	if m.crash && h.rule != 0 {
		unsynced := s.stored[x].disk.writes &^ h.synced
		for survivors := range unsynced + 1 {
			if survivors&^unsynced == 0 {
				s.stored[x].disk = afterPowerCut(h.synced | survivors)
				restart("$x loses its power")
			}
		}
	}
	if m.wipe {
		s.stored[x] = stored{wiped: !m.keepsID}
		restart("$x loses its disk")
	}
	if m.damage {
		s.stored[x].disk.whole, s.stored[x].disk.writes = m.emptyIsWhole, 0
		restart("$x loses the file of its copy")
	}
	if m.restore && x == 0 && s.backup == (stored{}) {
		s.backup = s.stored[x]
		m.done("the host of $x is backed up while its VM is stopped", x, 0, 0)
		s.backup = stored{voter: s.stored[x].voter, disk: afterPowerCut(h.synced)}
		if h.rule == 0 {
			s.backup = s.stored[x]
		}
		m.done("the host of $x is backed up", x, 0, 0)
	} else if m.restore && x == 0 {
		s.stored[x], s.backup = s.backup, stored{}
		restart("the host of $x is restored")
	}
}
