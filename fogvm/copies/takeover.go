package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
)

// Times of a takeover.
const (
	// silentWait is how long a takeover waits for members that are silent but not dead, even if it has
	// a quorum. Their answers may show that the others have returned to an earlier state.
	silentWait = 10 * time.Second
	firstRetry = 100 * time.Millisecond
	lastRetry  = 2 * time.Second
)

// waitReason is why a takeover cannot go on; see Status.Waits.
type waitReason struct {
	text       string
	missing    []stmt.Key
	needsOwner bool
}

func (w *waitReason) Error() string { return w.text }

var errUnfinishedOverride = &waitReason{text: "a takeover that its owner has forced was not finished", needsOwner: true}

// stepAsCandidate tries a takeover if one is due, and returns the time until the next step.
func (p *part) stepAsCandidate(ctx context.Context, want Want) time.Duration {
	return p.tryWithBackOff(ctx, func() error { return p.takeOver(ctx, want) })
}

func (p *part) tryWithBackOff(ctx context.Context, try func() error) time.Duration {
	if wait := time.Until(p.retryAt); wait > 0 {
		return wait
	}
	if p.tryFrom.IsZero() {
		p.tryFrom = time.Now()
	}
	err := try()
	if err == nil || ctx.Err() != nil {
		p.retry = 0
		return 0
	}
	why := &waitReason{text: "cannot take its data over: " + err.Error()}
	errors.As(err, &why)
	isNew := false
	p.update(func() { isNew, p.waiting = p.waiting == nil || p.waiting.text != why.text, why })
	if isNew {
		p.log.Info("a takeover waits", "reason", why.text, "missing", why.missing)
		p.s.cfg.Host.WakeVM(p.id)
	}
	// Two candidates must not keep interrupting each other.
	p.retry = min(max(2*p.retry, firstRetry), lastRetry)
	p.retryAt = time.Now().Add(p.retry/2 + rand.N(p.retry/2))
	return time.Until(p.retryAt)
}

// survey asks this node, its fellows, and the members of the newest record that they know. Those become
// fellows too. Nothing else changes.
func (p *part) survey(ctx context.Context, m membership, known []stmt.Key) map[stmt.Key]answer {
	const mostRounds = 3
	answers, asked := map[stmt.Key]answer{}, []stmt.Key{}
	nodes := append([]stmt.Key{p.s.cfg.Self}, m.whomToAsk(known)...)
	for range mostRounds {
		nodes = slices.DeleteFunc(nodes, func(k stmt.Key) bool { return slices.Contains(asked, k) })
		maps.Copy(answers, p.askAll(ctx, nodes, request{Op: opAsk, Origin: m.Origin}))
		asked, nodes = append(asked, nodes...), nodesOf(newestRecord(answers).Members())
	}
	if _, err := p.changeMembership(func(now *membership) error {
		if now.isActive() && now.Origin == m.Origin {
			now.addFellows(newestRecord(answers))
		}
		return nil
	}); err != nil {
		p.log.Warn("cannot note who else has a part in the data", "err", err)
	}
	return answers
}

func newestRecord(answers map[stmt.Key]answer) (newest rules.Record) {
	for _, a := range answers {
		if a.Voter.Accepted.IsNewer(newest) {
			newest = a.Voter.Accepted
		}
	}
	return newest
}

// joinAsCandidate makes a node that has no part in the data a member without a copy.
func (p *part) joinAsCandidate(ctx context.Context, want Want) error {
	record := newestRecord(p.survey(ctx, membership{Origin: want.Origin}, want.Known))
	if record.IsZero() {
		return &waitReason{text: "waits for a node that has its data", missing: distinctNodes(want.Known)}
	}
	_, err := p.changeMembership(func(m *membership) error { return m.join(record.Origin, want.Owner) })
	return err
}

// gatherPromises returns a takeover that has its quorum, and the nodes that have promised. It first
// makes sure that it can succeed, because each promise disturbs a holder that is still there.
func (p *part) gatherPromises(ctx context.Context, want Want) (*rules.Takeover, []stmt.Key, error) {
	return p.gatherPromisesAfter(ctx, want, p.survey(ctx, p.membership(), want.Known))
}

// gatherPromisesAfter is gatherPromises with the answers to a survey.
func (p *part) gatherPromisesAfter(ctx context.Context, want Want, answers map[stmt.Key]answer) (*rules.Takeover, []stmt.Key, error) {
	m, self := p.membership(), p.self()
	newest, override := newestRecord(answers), want.Override
	if !override.AppliesTo(newest) {
		override = rules.Override{}
	}
	var seen rules.Epoch
	for node, a := range answers {
		if a.Voter.Promised.Era() <= max(newest.Epoch.Era(), override.Era) {
			seen = max(seen, a.Voter.Promised)
		} else {
			answers[node] = (answer{})
			if node == self.Node {
				return nil, nil, errUnfinishedOverride
			}
		}
	}
	trial := rules.NewTakeover(self, seen, override)
	t := trial
	var members []stmt.Key
	for node, a := range answers {
		if a.Member.ID == 0 {
			continue
		}
		trial.Promised(a.Member, a.Voter)
		if node != self.Node {
			members = append(members, node)
		}
	}
	if trial.Record.IsZero() && !newest.IsZero() { // all that know the record have promised a later era
		return nil, nil, errUnfinishedOverride
	}
	if err := p.checkProspects(&trial, answers); err != nil {
		return nil, nil, err
	}
	promise := request{Op: opPromise, Origin: m.Origin, Epoch: t.Epoch}
	var refusal string
	note := func(answers map[stmt.Key]answer) {
		for _, a := range answers {
			if a.Refusal == "" {
				t.Promised(a.Member, a.Voter)
			} else {
				refusal = a.Refusal
			}
		}
	}
	note(p.askAll(ctx, members, promise))
	withSelf := t
	withSelf.Promised(self, p.membership().Voter)
	if withSelf.HasQuorum() {
		note(p.askAll(ctx, []stmt.Key{self.Node}, promise))
	}
	if !t.HasQuorum() || !slices.Contains(t.Promises, self) {
		return nil, nil, &waitReason{text: "waits for the voters on its data" + withColon(refusal)}
	}
	return &t, nodesOf(t.Promises), nil
}

func withColon(text string) string {
	if text == "" {
		return ""
	}
	return ": " + text
}

// checkProspects returns why a takeover should not begin, given the one that the answers to a survey
// would make.
func (p *part) checkProspects(trial *rules.Takeover, answers map[stmt.Key]answer) error {
	r := trial.Record
	silentOf := func(members []rules.Member) []stmt.Key {
		return distinctNodes(slices.DeleteFunc(nodesOf(members), func(k stmt.Key) bool { _, answered := answers[k]; return answered }))
	}
	switch holder := answers[r.Holder.Node]; {
	case r.IsZero():
		return &waitReason{text: "waits for a node that has its data"}
	case holder.Objects && r.Holder.Node != trial.Self.Node:
		return &waitReason{text: "another node runs it with its data"}
	case !trial.HasQuorum():
		missing := silentOf(slices.Concat(r.Voters, r.Former))
		if len(missing) == 0 {
			return &waitReason{text: "most voters on its data have lost their votes", needsOwner: true}
		}
		return &waitReason{text: "waits for a majority of the voters on its data", missing: missing, needsOwner: true}
	}
	if silent := slices.DeleteFunc(silentOf(r.Members()), p.s.cfg.IsDead); len(silent) > 0 && time.Since(p.tryFrom) < silentWait {
		return &waitReason{text: "waits a moment for all nodes with its data", missing: silent}
	}
	if len(silentOf(r.Copies()[:1])) > 0 && (len(r.Standbys) == 0 || len(silentOf(r.Standbys)) > 0) && !trial.Override.AcceptLoss {
		return errNewestCopy(silentOf(r.Copies()))
	}
	return nil
}

func errNewestCopy(missing []stmt.Key) error {
	if len(missing) == 0 {
		return &waitReason{text: "no copy of its data is known to have every confirmed write", needsOwner: true}
	}
	return &waitReason{text: "waits for the newest copy of its data", missing: missing, needsOwner: true}
}

// takeOver begins a new epoch at rest. The holder's steps then have the voters accept it.
func (p *part) takeOver(ctx context.Context, want Want) error {
	if !p.membership().isActive() {
		if err := p.joinAsCandidate(ctx, want); err != nil {
			return err
		}
	}
	t, promised, err := p.gatherPromises(ctx, want)
	if err != nil {
		return err
	}
	q, source, whole, err := p.sealCopies(ctx, t, promised)
	if err != nil {
		return err
	}
	rule := t.Rule()
	err = p.withOwnDisks(ctx, func() error { return p.checkEpoch(q) }, func() error {
		if source != t.Self && !hasSameContent(t, source) {
			if err := p.levelWith(ctx, source.Node, q, rule.Chosen.Forced); err != nil {
				return fmt.Errorf("fetch the newest writes: %w", err)
			}
		}
		return p.leadAtRest(rule)
	})
	if err == nil {
		p.beginHolder(ctx, t.Epoch, whole)
	}
	return err
}

// sealCopies returns the request that has sealed the copies, the copy that this node must be level with, and
// the other nodes that have whole copies.
func (p *part) sealCopies(ctx context.Context, t *rules.Takeover, promised []stmt.Key) (q request, source rules.Member, whole []stmt.Key, err error) {
	q = request{Op: opSeal, ID: p.id, Origin: t.Record.Origin, Epoch: t.Epoch}
	if !t.Override.AcceptLoss { // another copy is of no use, and may have to be saved later
		promised = slices.DeleteFunc(promised, func(k stmt.Key) bool { return !slices.Contains(nodesOf(t.Record.Copies()), k) })
	}
	var ownTrouble string
	for node, a := range p.askAll(ctx, promised, q) {
		if node == p.s.cfg.Self && !a.Sealed.Whole {
			ownTrouble = cmp.Or(a.Refusal, "its files are damaged or incomplete")
		}
		if a.Refusal != "" {
			p.log.Warn("a copy cannot be sealed", "peer", node, "reason", a.Refusal)
			continue
		}
		t.Seal(a.Member, a.Sealed)
		if a.Sealed.Whole && node != p.s.cfg.Self {
			whole = append(whole, node)
		}
	}
	source, missing, ok := t.Source()
	if !ok {
		silent := distinctNodes(slices.DeleteFunc(nodesOf(missing), func(k stmt.Key) bool { return slices.Contains(promised, k) }))
		if len(silent) == 0 && ownTrouble != "" {
			return q, source, nil, &waitReason{text: "another copy or a backup must replace its data: " + ownTrouble, needsOwner: true}
		}
		return q, source, nil, errNewestCopy(silent)
	}
	if err := p.checkpoints.lock(ctx); err != nil { // ends what the former holder still sends
		return q, source, nil, err
	}
	p.checkpoints.unlock()
	return q, source, whole, nil
}

// hasSameContent reports whether this node's sealed copy is at exactly the position of the source.
func hasSameContent(t *rules.Takeover, source rules.Member) bool {
	own, _ := t.SealOf(t.Self)
	other, _ := t.SealOf(source)
	// A holder's disks may have changed at rest, which its position does not show.
	return own.Whole && own == other && own.Position == own.Upper && source != t.Record.Holder && t.Self != t.Record.Holder
}

// levelWith makes this node's copy equal to the sealed copy of source. It needs p.disks.
func (p *part) levelWith(ctx context.Context, source stmt.Key, q request, forced rules.Epoch) error {
	c, err := p.openToFollow(q.Epoch, forced)
	if err != nil {
		return err
	}
	q.Op = opGive
	err = p.disks.runUntilWanted(ctx, func(ctx context.Context) error {
		conn, a, err := p.s.open(ctx, source, q, diskTimeout)
		if err != nil {
			return err
		}
		defer conn.Close()
		if a.Refusal != "" {
			return errors.New(a.Refusal)
		}
		return c.Follow(ctx, conn, q.Epoch, nil)
	})
	if err == nil && c.State().Position.Epoch != q.Epoch {
		err = errors.New("the stream ended early")
	}
	return errors.Join(err, c.Close())
}

// renewEpoch lets a running VM go on after a takeover that another node began and gave up. The VM's own
// disks are the holder's copy, so nothing else needs a seal.
func (p *part) renewEpoch(ctx context.Context, want Want) error {
	t, _, err := p.gatherPromises(ctx, want)
	if err != nil {
		return err
	}
	if t.Record.Holder != t.Self {
		return p.stepDown(ctx, t.Record.Holder.Node)
	}
	others := nodesOf(t.Record.Standbys)
	if _, err := p.setRule(ctx, p.leadState().rule.Epoch, t.Rule()); err != nil {
		return err
	}
	p.beginHolder(ctx, t.Epoch, slices.DeleteFunc(others, func(k stmt.Key) bool { return !slices.Contains(nodesOf(t.Promises), k) }))
	return nil
}

// stepDown ends this node's epoch, because the record of a later one names successor.
func (p *part) stepDown(ctx context.Context, successor stmt.Key) error {
	if lead := p.leadState(); lead.leads() && lead.lent {
		p.emit(Deposed, successor, "another node has taken over")
	}
	return p.withOwnDisks(ctx, always, always)
}
