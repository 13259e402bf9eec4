package copies

import (
	"context"
	"errors"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
)

// Any node of the network can learn a replica's origin and publish a claim on it. So a member obeys only
// its fellows: the nodes that its records have named, and those that fellows name in newer records. A
// node thus gets a say only because a holder has chosen it.

const (
	maxFellows = 4 * rules.MaxMembers
	// introduceEvery limits how often a stranger's request makes a member ask its fellows.
	introduceEvery = time.Second
)

var errStranger = errors.New("no record that it knows names the sender")

// addFellows notes the members of a record. The oldest fellows give way.
func (m *membership) addFellows(r rules.Record) {
	nodes := distinctNodes(nodesOf(r.Members()))
	if !slices.ContainsFunc(nodes, func(k stmt.Key) bool { return !slices.Contains(m.Fellows, k) }) {
		return
	}
	fellows := append(slices.DeleteFunc(slices.Clone(m.Fellows), func(k stmt.Key) bool { return slices.Contains(nodes, k) }), nodes...)
	m.Fellows = fellows[max(0, len(fellows)-maxFellows):]
}

// whomToAsk returns the fellows. A node without a record of its own also asks the nodes that the swarm
// names: the record that it has heard of may not name the node that has told it.
func (m membership) whomToAsk(known []stmt.Key) []stmt.Key {
	if m.Voter.Accepted.IsZero() {
		return slices.Concat(m.Fellows, known)
	}
	return m.Fellows
}

// checkSender refuses a request that would change anything, unless it comes from a fellow.
func (p *part) checkSender(ctx context.Context, from stmt.Key, q request) error {
	m := p.membership()
	if q.Op == opAsk || !m.isActive() || m.Origin != q.Origin || len(m.Fellows) == 0 || slices.Contains(m.Fellows, from) {
		return nil
	}
	p.mu.Lock()
	isDue := time.Since(p.introducedAt) >= introduceEvery
	if isDue {
		p.introducedAt = time.Now()
	}
	p.mu.Unlock()
	if !isDue {
		return errStranger
	}
	answers := p.survey(ctx, m, nil)
	if slices.Contains(p.membership().Fellows, from) {
		return nil
	}
	isLiving := func(k stmt.Key) bool {
		a, answered := answers[k]
		return k != p.s.cfg.Self && (a.Member.ID != 0 || !answered && !p.s.cfg.IsDead(k))
	}
	if !q.hasChosenRecord() || !q.Record.IsNewer(m.Voter.Accepted) || p.leadState().leads() || slices.ContainsFunc(m.Fellows, isLiving) {
		return errStranger
	}
	// Nobody is left who could name the holder. As a new member, this node saves its copy before it follows.
	return p.rejoin(ctx, always)
}

// rejoin makes this node a new member of the same data, unless check fails.
func (p *part) rejoin(ctx context.Context, check func() error) error {
	return p.withOwnDisks(ctx, check, func() error {
		_, err := p.changeMembership(func(m *membership) error {
			*m = membership{ID: randomID(), Origin: m.Origin, Owner: m.Owner}
			return nil
		})
		return err
	})
}
