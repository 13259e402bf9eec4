package des

import (
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// copyAttempt is one round of a takeover: a look at the members, their promises, or their seals.
type copyAttempt struct {
	op      copyOp
	t       rules.Takeover
	answers []copyAnswer
}

func (p *copyPart) beginRound(op copyOp, t rules.Takeover, nodes []stmt.Key) {
	round := &copyAttempt{op: op, t: t}
	p.attempt = round
	p.sendAll(nodes, copyRequest{op: op, epoch: t.Epoch}, func(a copyAnswer) {
		if a.isDone {
			round.answers = append(round.answers, a)
		}
	})
}

func (p *copyPart) tickCandidate(want plan.CopyWant) {
	round := p.attempt
	p.attempt = nil
	switch {
	case round == nil:
		if p.rng.IntN(2) == 0 { // two candidates must not keep interrupting each other
			p.beginRound(opAsk, rules.Takeover{}, append(nodesOf(p.voter.Accepted.Members()), append(want.Known, p.key)...))
		}
	case round.op == opAsk:
		p.askForPromises(round.answers)
	case round.op == opPromise:
		for _, a := range round.answers {
			round.t.Promised(a.member, a.voter)
		}
		if round.t.HasQuorum() && slices.Contains(round.t.Promises, p.self) {
			p.beginRound(opSeal, round.t, nodesOf(round.t.Record.Copies()))
		}
	default:
		p.takeOver(round)
	}
}

// askForPromises goes on only if the answers show that the takeover can succeed.
func (p *copyPart) askForPromises(answers []copyAnswer) {
	seen, answering := p.voter.Promised, []stmt.Key{}
	for _, a := range answers {
		seen, answering = max(seen, a.voter.Promised), append(answering, a.node)
	}
	t := rules.NewTakeover(p.self, seen, rules.Override{})
	trial := t
	for _, a := range answers {
		trial.Promised(a.member, a.voter)
	}
	sealAll(&trial, answers)
	_, _, hasSource := trial.Source()
	switch {
	case slices.ContainsFunc(answers, func(a copyAnswer) bool { return a.objects && a.node == trial.Record.Holder.Node }):
		p.waits = plan.CopyStatus{Waits: "another node runs it with its data"}
	case !trial.HasQuorum() || !hasSource:
		missing := slices.DeleteFunc(nodesOf(trial.Record.Members()), func(k stmt.Key) bool { return slices.Contains(answering, k) })
		p.waits = plan.CopyStatus{Waits: "waits for its voters and copies", Missing: distinct(missing), NeedsOwner: true}
		p.sim.Seen["a takeover waited for voters or copies"]++
	default:
		p.beginRound(opPromise, t, answering)
	}
}

func sealAll(t *rules.Takeover, answers []copyAnswer) {
	for _, a := range answers {
		t.Seal(a.member, rules.Sealed{Whole: a.content != nil, Position: a.position, Upper: a.position})
	}
}

func (p *copyPart) takeOver(round *copyAttempt) {
	t := &round.t
	sealAll(t, round.answers)
	source, _, ok := t.Source()
	if !ok || p.voter.Promised != t.Epoch {
		return
	}
	var whole []stmt.Key
	for _, a := range round.answers {
		if a.member == source {
			p.content = a.content
		}
		if a.content != nil && a.node != p.key {
			whole = append(whole, a.node)
		}
	}
	p.beginLead(t.Rule(), whole)
}
