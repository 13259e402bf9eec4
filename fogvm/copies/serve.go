package copies

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// Serve handles one stream that another node has opened, and closes it.
func (s *Service) Serve(ctx context.Context, from stmt.Key, conn net.Conn) {
	defer conn.Close()
	present := s.presence.current()
	if present.Err() != nil || !s.beginServing() {
		return // the sender tries again
	}
	defer s.streams.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	defer context.AfterFunc(present, cancel)()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	answered := false
	reply := func(a answer) error {
		if answered {
			return nil
		}
		answered = true
		defer s.serving.Release(1)
		defer time.AfterFunc(askTimeout, cancel).Stop()
		return writeMessage(conn, a)
	}
	if err := s.serveRequest(ctx, cancel, from, conn, reply); err != nil {
		s.cfg.Logger.Debug("a request about copies has failed", "peer", from, "err", err)
		_ = reply(answer{Refusal: err.Error()}) // the sender may be gone
	}
}

func (s *Service) beginServing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.life.Err() != nil || !s.serving.TryAcquire(1) {
		return false
	}
	s.streams.Add(1)
	return true
}

// serveRequest calls reply, or returns an error.
func (s *Service) serveRequest(ctx context.Context, cancel func(), from stmt.Key, conn net.Conn, reply func(answer) error) error {
	slow := time.AfterFunc(askTimeout, cancel)
	q, err := readRequest(conn, from)
	slow.Stop()
	if err != nil {
		return err
	}
	p, owner, err := s.admit(from, q)
	if err != nil {
		return err
	}
	if p == nil {
		return reply(answer{Refusal: errNoMember.Error()})
	}
	if err := p.checkSender(ctx, from, q); err != nil {
		return err
	}
	if err := p.rejoinIfStranded(ctx, q); err != nil {
		return err
	}
	accept := func() error { return reply(p.describe(from, nil)) }
	switch q.Op {
	case opFollow:
		err = p.serveFollow(ctx, from, q, owner, conn, accept)
	case opGive:
		err = p.serveGive(ctx, q, conn, accept)
	case opMove:
		err = p.serveMove(ctx, from, q, conn, accept)
	case opCheckpoints:
		err = p.serveCheckpoints(ctx, q, conn, accept)
	default:
		ctx, cancel := context.WithTimeout(ctx, diskTimeout)
		defer cancel()
		return reply(p.answer(ctx, from, q, owner))
	}
	return errors.Join(err, reply(p.describe(from, err)))
}

// admit returns the part that a request concerns, or nil if there is none and the request makes none.
// The members of a record may always talk to each other, whatever the swarm's state says meanwhile.
func (s *Service) admit(from stmt.Key, q request) (p *part, owner string, err error) {
	var m membership
	if p = s.findPart(q.ID); p != nil {
		m = p.membership()
	}
	withCopy := q.Op == opFollow && !m.HasCopy
	if m.isActive() && !withCopy && slices.Contains(nodesOf(m.Voter.Accepted.Members()), from) {
		return p, m.Owner, nil
	}
	if q.Op == opAsk && m.ID != 0 && q.Origin == m.Origin { // only a member knows the origin
		return p, m.Owner, nil
	}
	if owner, err = s.cfg.Admit(q.ID, from, withCopy); err != nil {
		return nil, "", err
	}
	if p == nil && (q.Op == opAccept || q.Op == opFollow) {
		p, err = s.joinNew(q, owner)
	}
	return p, owner, err
}

// joinNew makes this node a member before the new part's loop could retire it.
func (s *Service) joinNew(q request, owner string) (*part, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.addPart(q.ID)
	_, err := p.changeMembership(func(m *membership) error { return m.join(q.Origin, owner) })
	return p, err
}

var (
	errNoMember  = errors.New("it has no part in this data")
	errLater     = errors.New("it has promised a later epoch")
	errObjection = errors.New("the holder answers, and does not hand over")
)

// join makes m a member of the data with that origin, unless it is a member of other data.
func (m *membership) join(origin uint64, owner string) error {
	if !m.isActive() && (m.ID == 0 || m.Origin != origin) {
		*m = membership{ID: randomID(), Origin: origin, Owner: owner}
	}
	return m.checkOrigin(origin)
}

func (m *membership) checkOrigin(origin uint64) error {
	if !m.isActive() || m.Origin != origin {
		return errNoMember
	}
	return nil
}

// enter refuses all epochs below that of the request from now on.
func (m *membership) enter(q request) error {
	if err := m.checkOrigin(q.Origin); err != nil {
		return err
	}
	if q.Epoch < m.Voter.Promised {
		return errLater
	}
	m.Voter.Promise(q.Epoch)
	return nil
}

// checkEpoch fails if this node has promised a later epoch since the request.
func (p *part) checkEpoch(q request) error {
	m := p.membership()
	return m.enter(q)
}

// describe returns the answer to a request that has ended with err.
func (p *part) describe(to stmt.Key, err error) answer {
	want, planned := p.s.wantOf(p.id)
	m, lead := p.membership(), p.leadState()
	a := answer{Origin: m.Origin, Voter: m.Voter, NeedsMember: true, NeedsCopy: true}
	if err != nil {
		a.Refusal = err.Error()
	}
	if m.ID != 0 {
		a.Member = rules.Member{Node: p.s.cfg.Self, ID: m.ID}
	}
	switch {
	case m.Ended:
		a.Holds, a.Objects, a.NeedsMember, a.NeedsCopy = true, true, false, false
	case lead.rule.Holds() || lead.lent && lead.leads():
		a.Holds, a.Objects = true, lead.lent || want.HandTo != to
		if planned && lead.rule.Holds() && len(lead.rule.Pending) == 0 && (want.Off || len(want.Voters) > 0) {
			a.NeedsMember, a.NeedsCopy = needs(lead.rule.Chosen, want, to)
		}
	}
	return a
}

// needs tells whether a holder needs a node's votes and its copy. It needs every copy until all wanted
// standbys are in step.
func needs(r rules.Record, want Want, node stmt.Key) (votes, itsCopy bool) {
	if want.Off {
		want.Standbys, want.Voters = nil, nil
	}
	listed := nodesOf(r.Standbys)
	itsCopy = slices.Contains(listed, node) || slices.ContainsFunc(want.Standbys, func(k stmt.Key) bool { return !slices.Contains(listed, k) })
	return itsCopy || slices.Contains(nodesOf(r.Members()), node) || slices.Contains(want.Voters, node), itsCopy
}

// answer carries out a request that no stream follows.
func (p *part) answer(ctx context.Context, from stmt.Key, q request, owner string) answer {
	var sealed rules.Sealed
	var err error
	switch q.Op {
	case opAsk:
		from = cmp.Or(q.For, from)
	case opPromise:
		return p.promise(ctx, from, q)
	case opAccept:
		err = p.accept(from, q, owner)
	case opSeal:
		if _, err = p.changeMembership(func(m *membership) error { return m.enter(q) }); err == nil {
			err = p.withOwnDisks(ctx, func() error { return p.checkEpoch(q) }, func() (err error) {
				sealed, err = p.sealCopy(q.Epoch)
				return err
			})
		}
	default:
		err = errors.New("this node does not know the request")
	}
	a := p.describe(from, err)
	a.Sealed = sealed
	if q.Goodbye && q.For.IsZero() {
		p.noteGoodbye(from, &a)
	}
	return a
}

func (p *part) promise(ctx context.Context, from stmt.Key, q request) answer {
	if holder := p.membership().Voter.Accepted.Holder.Node; holder != from && !holder.IsZero() && p.objects(ctx, holder, from, q) {
		return p.describe(from, errObjection)
	}
	m, err := p.changeMembership(func(m *membership) error {
		if err := m.checkOrigin(q.Origin); err != nil || m.Voter.Promise(q.Epoch) {
			return err
		}
		return errLater
	})
	wakeup.Send(p.wake)
	a := p.describe(from, err)
	a.Voter = m.Voter // as it was at the promise
	return a
}

// objects reports whether the holder answers and objects to a takeover by candidate.
func (p *part) objects(ctx context.Context, holder, candidate stmt.Key, q request) bool {
	if holder == p.s.cfg.Self {
		return p.describe(candidate, nil).Objects
	}
	if candidate == p.s.cfg.Self && p.s.cfg.IsDead(holder) {
		return false // its survey has just waited for that answer
	}
	a, err := p.ask(ctx, holder, request{Op: opAsk, Origin: q.Origin, For: candidate})
	return err == nil && a.Origin == q.Origin && a.Objects
}

// accept stores a record, and with it the floor.
func (p *part) accept(from stmt.Key, q request, owner string) error {
	_, err := p.changeMembership(func(m *membership) error {
		if err := m.join(q.Origin, owner); err != nil {
			return err
		}
		before := m.Voter.Accepted
		switch accepted := m.Voter.Accept(q.Record); {
		case q.Epoch < m.Voter.Promised:
			return errLater
		case !accepted: // a message was overtaken
			return errors.New("it has a newer record")
		}
		if from == p.s.cfg.Self {
			m.MayHaveOwnCheckpoints = true
			m.LedAsync = q.Record.Mode == rules.Async || m.LedAsync && before.Epoch == q.Epoch
		}
		m.Voter.RaiseFloor(q.Floor)
		return nil
	})
	if err == nil && from != p.s.cfg.Self {
		p.update(func() { p.heardAt = time.Now() })
		wakeup.Send(p.wake)
	}
	return err
}

// serveFollow makes this node a standby, and follows the holder's log until somebody needs the disks.
func (p *part) serveFollow(ctx context.Context, from stmt.Key, q request, owner string, conn net.Conn, accept func() error) error {
	if _, err := p.changeMembership(func(m *membership) error {
		if err := m.join(q.Origin, owner); err != nil {
			return err
		}
		if err := m.enter(q); err != nil || q.Record.IsZero() {
			return err
		}
		m.Voter.Accept(q.Record)
		return nil
	}); err != nil {
		return err
	}
	if lead := p.leadState(); lead.lent && lead.leads() {
		p.emit(Deposed, from, "another node has taken over")
	}
	return p.withOwnDisks(ctx, func() error { return p.checkEpoch(q) }, func() error {
		c, err := p.openToFollow(q.Epoch, q.Forced)
		if err != nil {
			return err
		}
		if err = accept(); err == nil {
			err = p.disks.runUntilWanted(ctx, func(ctx context.Context) error {
				return c.Follow(ctx, conn, q.Epoch, p.noteCommit)
			})
		}
		return errors.Join(err, c.Close())
	})
}

// noteCommit is on the path of every flush, so it avoids the cost of update.
func (p *part) noteCommit(at rules.Position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.heardAt = time.Now(); at.Epoch < p.member.Voter.Promised {
		return
	}
	if p.inStep = p.heardAt; !p.whole {
		p.whole = true
		wakeup.Send(p.s.changed)
	}
}

// serveGive sends the sealed copy to the node that takes over.
func (p *part) serveGive(ctx context.Context, q request, conn net.Conn, accept func() error) error {
	if err := p.checkEpoch(q); err != nil {
		return err
	}
	return p.withDisks(ctx, func() error {
		if lead := p.leadState(); lead.leads() || lead.lent {
			return errors.New("its copy is not sealed")
		}
		c, err := p.openCopy(false)
		if err != nil {
			return err
		}
		if err = accept(); err == nil {
			err = p.disks.runUntilWanted(ctx, func(ctx context.Context) error { return c.Give(ctx, conn, q.Epoch) })
		}
		return errors.Join(err, c.Close())
	})
}

func (p *part) serveCheckpoints(ctx context.Context, q request, conn net.Conn, accept func() error) error {
	if err := p.checkEpoch(q); err != nil {
		return err
	}
	if err := p.checkpoints.lock(ctx); err != nil {
		return err
	}
	defer p.checkpoints.unlock()
	if m := p.membership(); !m.HasCopy || m.Voter.Promised != q.Epoch || p.leadState().leads() {
		return errors.New("it is no standby of this epoch")
	}
	if err := accept(); err != nil {
		return err
	}
	return p.checkpoints.runUntilWanted(ctx, func(ctx context.Context) error {
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		if err := p.s.cfg.Host.ReceiveCheckpoints(ctx, p.id, conn); err != nil {
			return err
		}
		_, err := p.changeMembership(func(m *membership) error {
			m.MayHaveOwnCheckpoints = m.MayHaveOwnCheckpoints && m.Voter.Promised != q.Epoch
			return nil
		})
		return err
	})
}
