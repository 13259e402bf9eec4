package des

import (
	"cmp"
	"errors"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// copyLead is the epoch that a node leads.
type copyLead struct {
	rule       rules.Rule
	beganAt    time.Duration
	expected   []stmt.Key // had whole copies at the takeover
	fed        []stmt.Key
	acks       []rules.Ack
	ackedAt    map[rules.Member]time.Duration
	members    map[stmt.Key]rules.Member // of the nodes that have answered
	confirmed  rules.Position
	mustHave   rules.Position // what was confirmed at the newest proposal
	accepted   []rules.Member // the newest proposal
	reportedAt time.Duration
}

func (p *copyPart) beginLead(rule rules.Rule, expected []stmt.Key) {
	p.position = rules.Position{Epoch: rule.Epoch}
	p.lead = &copyLead{
		rule: rule, beganAt: p.sim.now, expected: expected, confirmed: p.position,
		ackedAt: map[rules.Member]time.Duration{}, members: map[stmt.Key]rules.Member{p.key: p.self},
	}
}

// sendAsHolder calls onDone for each member that carries the request out, while this epoch lasts.
func (p *copyPart) sendAsHolder(nodes []stmt.Key, q copyRequest, onDone func(copyAnswer)) {
	l := p.lead
	q.epoch = l.rule.Epoch
	p.sendAll(nodes, q, func(a copyAnswer) {
		switch {
		case p.lead != l || a.member.ID == 0:
		case a.voter.Promised > l.rule.Epoch:
			p.voter.Accept(a.voter.Accepted)
			p.stopLeading() // production keeps its VM if the other takeover was given up
		default:
			l.members[a.node] = a.member
			if a.isDone {
				onDone(a)
			}
		}
	})
}

func (p *copyPart) tickHolder(want plan.CopyWant) {
	l, now := p.lead, p.sim.now
	if p.voter.Promised > l.rule.Epoch {
		p.stopLeading()
		return
	}
	if v := p.ownVM(); p.isLent() && v.upAt <= now {
		p.content, p.position.Seq = p.content.followedByOne(), p.position.Seq+1
	}
	standbys := want.Standbys
	if !l.rule.Holds() || len(want.Voters) == 0 { // the plan has no opinion yet
		standbys = distinct(slices.Concat(l.expected, nodesOf(l.rule.Newest().Standbys)))
		standbys = slices.DeleteFunc(standbys, func(k stmt.Key) bool { return k == p.key })
	}
	p.changeRecord(standbys, want)
	p.feedStandbys(standbys)
	isNew := slices.ContainsFunc(want.Voters, func(k stmt.Key) bool { return l.members[k].ID == 0 })
	if l.rule.Holds() && (isNew || now-l.reportedAt >= copyReport) {
		l.reportedAt = now
		q := copyRequest{op: opAccept, record: l.rule.Chosen}
		if l.confirmed.Seq > 0 {
			q.position = l.confirmed
		}
		p.sendAsHolder(append(nodesOf(l.rule.Chosen.Members()), want.Voters...), q, func(copyAnswer) {})
	}
}

// feedStandbys sends the last write, and confirms it as soon as the rule allows.
func (p *copyPart) feedStandbys(wanted []stmt.Key) {
	l, content, at := p.lead, p.content, p.position
	confirm := func() {
		if l.confirmed.Before(at) && (l.rule.Keeps(l.acks, at) || p.sim.cfg.Mutant == ConfirmsAlone) {
			l.confirmed = at
			p.sim.checkConfirmed(p, content)
		}
	}
	confirm()
	l.fed = slices.Clone(wanted)
	for _, r := range append([]rules.Record{l.rule.Chosen}, l.rule.Pending...) {
		if r.Epoch == l.rule.Epoch {
			l.fed = append(l.fed, nodesOf(r.Standbys)...)
		}
	}
	l.fed = distinct(l.fed)
	p.sendAsHolder(l.fed, copyRequest{op: opFollow, content: content, position: at}, func(a copyAnswer) {
		l.acks = slices.DeleteFunc(l.acks, func(o rules.Ack) bool { return o.Member.Node == a.node })
		l.acks, l.ackedAt[a.member] = append(l.acks, rules.Ack{Member: a.member, Position: a.position}), p.sim.now
		confirm()
	})
}

// chooseStandbys returns the wanted standbys that follow. Others stay until all of those do.
func (l *copyLead) chooseStandbys(wanted []stmt.Key, now time.Duration) (chosen []rules.Member) {
	var others []rules.Member
	for _, k := range l.fed {
		m := l.members[k]
		switch at, acked := l.ackedAt[m]; {
		case !acked || now-at > copySilence:
		case slices.Contains(wanted, k):
			chosen = append(chosen, m)
		case slices.Contains(l.rule.Newest().Standbys, m):
			others = append(others, m)
		}
	}
	if len(chosen) < len(wanted) {
		chosen = append(chosen, others...)
	}
	return chosen[:min(len(chosen), rules.MaxMembers-1)]
}

func (p *copyPart) changeRecord(wanted []stmt.Key, want plan.CopyWant) {
	l := p.lead
	standbys := l.chooseStandbys(wanted, p.sim.now)
	if len(standbys) < len(l.expected) && p.sim.now-l.beganAt <= copySilence {
		return // the first record should not have fewer copies than the last
	}
	voters := lists.Map(want.Voters, func(k stmt.Key) rules.Member { return l.members[k] })
	if slices.Contains(voters, rules.Member{}) {
		voters = nil
	}
	next, err := l.rule.Propose(p.self, cmp.Or(rules.Mode(want.Mode), l.rule.Newest().Mode), standbys, voters)
	if err == nil {
		l.rule, l.mustHave, l.accepted = next, l.confirmed, nil
	} else if !errors.Is(err, rules.ErrUnchanged) {
		p.sim.engineError("%v: proposes a record: %v", p.node, err)
	}
	if !l.rule.MaySend(l.acks, l.mustHave) {
		return
	}
	sent := l.rule.Newest()
	p.sendAsHolder(nodesOf(slices.Concat(sent.Members(), l.rule.Chosen.Members())), copyRequest{op: opAccept, record: sent}, func(a copyAnswer) {
		if l.rule.Newest().IsNewer(sent) {
			return
		}
		before := l.rule
		l.accepted = append(l.accepted, a.member)
		if l.rule, _ = l.rule.Settle(l.accepted); l.rule.Holds() && !before.Holds() {
			p.waits = plan.CopyStatus{}
			p.sim.checkNewHolder(p, before.Chosen)
		}
	})
}
