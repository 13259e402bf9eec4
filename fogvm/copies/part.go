package copies

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/wakeup"
)

// part is this node's part in one replica's data. Its loop plays the role that the plan wants, and
// requests of other nodes and of the VM's worker interrupt that.
type part struct {
	s         *Service
	id        string
	log       *slog.Logger
	wake      chan struct{}
	replanned chan struct{} // its Want has changed
	arrivals  chan *arrival // for the loop to take over
	started   bool          // under Service.mu

	// disks is held while the copy is opened, closed, sealed, streamed or lent, and while its log gets a rule.
	disks yieldingLock
	// checkpoints is held while checkpoints arrive.
	checkpoints yieldingLock

	atRest *disklog.Log // the holder's log while no VM has the disks; under disks

	// Only the loop touches these.
	holder  *holder   // nil unless this node leads
	tryFrom time.Time // since when it tries a takeover
	retry   time.Duration
	retryAt time.Time
	askedAt time.Time // when it last asked whether it is needed

	mu           sync.Mutex
	retired      bool
	adopted      bool // a VM of an earlier run has been looked for
	member       membership
	lead         leadState // changed only under disks too
	whole        bool
	safe         bool
	heardAt      time.Time // from a holder
	inStep       time.Time
	promisedAt   time.Time // when Voter.Promised last changed
	waiting      *waitReason
	peers        []Peer
	introducedAt time.Time              // when a stranger last made it ask its fellows
	goodbyes     map[stmt.Key]time.Time // of standbys that are about to stop
}

// leadState is the epoch that this node leads. Its rule is zero if there is none.
type leadState struct {
	rule rules.Rule
	lent bool            // the VM's worker has the disks
	log  disklog.Control // nil between the log at rest and that of a VM
	runs int             // counts the changes of log

	reserved bool // there is no log, because a VM that has arrived is about to borrow the disks
	founding bool // the membership may already name the epoch that this node is about to lead
}

func (l leadState) leads() bool { return l.rule.Epoch != 0 }

// Times of a part's loop.
const (
	idleTick  = 10 * time.Second
	errorTick = time.Second
)

func newPart(s *Service, id string, m membership) *part {
	return &part{s: s, id: id, log: s.cfg.Logger.With("instance", id), member: m, whole: m.HasCopy && m.isListed(s.cfg.Self),
		heardAt: time.Now(), promisedAt: time.Now(),
		wake: make(chan struct{}, 1), replanned: make(chan struct{}, 1), arrivals: make(chan *arrival), disks: newYieldingLock(), checkpoints: newYieldingLock()}
}

func (m membership) isListed(self stmt.Key) bool {
	return slices.Contains(m.Voter.Accepted.Copies(), rules.Member{Node: self, ID: m.ID})
}

func (p *part) run(ctx context.Context) {
	defer p.closeAtEnd()
	for !p.s.retire(p) {
		pause, err := p.step(ctx)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			p.log.Warn("copies", "err", err)
			pause = errorTick
		}
		select {
		case <-ctx.Done():
		case <-p.wake:
		case <-time.After(pause):
		case a := <-p.arrivals:
			a.done <- p.takeOverLive(ctx, a)
		case <-p.replanned:
			p.retryAt, p.retry = time.Time{}, 0
			p.s.cfg.Host.WakeVM(p.id)
			wakeup.Send(p.s.changed)
		}
	}
}

// step does what is due, and returns the time until the next step.
func (p *part) step(ctx context.Context) (time.Duration, error) {
	if err := p.adoptOnce(ctx); err != nil {
		return 0, err
	}
	want, planned := p.s.wantOf(p.id)
	m, lead := p.membership(), p.leadState() // in this order, because found changes the lead last
	if p.holder != nil && p.holder.epoch != lead.rule.Epoch {
		p.endHolder()
	}
	if !want.Hold || lead.rule.Holds() && len(lead.rule.Pending) == 0 && p.retry == 0 {
		p.tryFrom = time.Time{}
		p.update(func() { p.waiting = nil })
	}
	switch {
	case lead.founding: // a takeover would end the VM of the worker that founds the data
		return busyTick, nil
	case lead.lent && !lead.leads(): // the worker may have started a VM since the epoch ended
		return 0, p.withOwnDisks(ctx, always, always)
	case m.ID != 0 && want.Deleted && !lead.lent:
		return 0, p.forget(ctx)
	case want.Deleted && lead.lent:
		p.endHolder()
		return holderTick, p.withDisks(ctx, func() error { return p.confirmAlone(ctx) })
	case m.isActive() && want.Origin != 0 && want.Origin != m.Origin:
		return 0, p.leaveForOtherOrigin(ctx)
	case lead.leads() && planned && !lead.lent && !want.Hold && want.HandTo.IsZero():
		return 0, p.withDisks(ctx, func() error { return p.stopUnlessLent(ctx) })
	case lead.leads() && want.Off && !lead.lent && isAlone(lead.rule):
		return 0, p.withDisks(ctx, func() error { return p.endCopying() })
	case lead.leads():
		return p.stepAsHolder(ctx, want)
	case want.Deleted || m.Ended && want.Off:
		return idleTick, nil
	case mayFound(m, want):
		return 0, p.withDisks(ctx, func() error { return p.foundAtRest(want) })
	case want.Hold && want.HandTo.IsZero():
		return p.stepAsCandidate(ctx, want), nil
	case m.isActive():
		return p.stepAsMember(ctx, want)
	}
	return idleTick, nil
}

func (p *part) closeAtEnd() {
	p.endHolder()
	if err := p.disks.lock(context.Background()); err == nil { // streams end with the Service
		defer p.disks.unlock()
		if err := p.closeAtRest(); err != nil {
			p.log.Warn("cannot close the log of the disks", "err", err)
		}
	}
}

func (p *part) withDisks(ctx context.Context, use func() error) error {
	if err := p.disks.lock(ctx); err != nil {
		return err
	}
	defer p.disks.unlock()
	if err := errors.Join(p.s.life.Err(), p.adopt(ctx)); err != nil {
		return err
	}
	return use()
}

func (p *part) membership() membership {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.member
}

func (p *part) leadState() leadState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lead
}

func (p *part) self() rules.Member { return rules.Member{Node: p.s.cfg.Self, ID: p.membership().ID} }

var errRetired = errors.New("this node is ending its part in the replica's data")

// changeMembership stores what change does, unless it fails, and returns the resulting membership.
func (p *part) changeMembership(change func(*membership) error) (m membership, err error) {
	p.update(func() {
		next := p.member
		err = change(&next)
		if p.retired {
			err = errRetired
		}
		next.addFellows(next.Voter.Accepted)
		if err == nil && !reflect.DeepEqual(next, p.member) {
			if err = p.s.saveMembership(p.id, next); err == nil {
				if next.Voter.Promised != p.member.Voter.Promised {
					p.promisedAt = time.Now()
				}
				p.member = next
			}
		}
		m = p.member
	})
	return m, err
}

// update runs change under p.mu, and reports a change of the status.
func (p *part) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.summary()
	change()
	if !reflect.DeepEqual(before, p.summary()) {
		wakeup.Send(p.s.changed)
	}
}

// summary is the status without times and sizes. It needs p.mu.
func (p *part) summary() any {
	s := p.statusLocked()
	s.InStepAt, s.Released = time.Time{}, !p.lead.lent
	for i := range s.Peers {
		s.Peers[i].BehindBytes, s.Peers[i].InStepAt = 0, time.Time{}
	}
	return []any{s, p.member.isActive()}
}

func (p *part) status(want Want) (s Status, isMember bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s = p.statusLocked()
	s.Released = !want.HandTo.IsZero() && !p.lead.lent
	return s, p.member.isActive() || p.waiting != nil
}

func (p *part) statusLocked() Status {
	m := p.member
	s := Status{Owner: m.Owner, Record: m.Voter.Accepted, Holds: p.lead.rule.Holds() || p.lead.leads() && p.lead.lent,
		HasCopy: m.HasCopy, Whole: m.HasCopy && p.whole, InStepAt: p.inStep, Peers: slices.Clone(p.peers)}
	if p.lead.rule.Holds() {
		s.Record = p.lead.rule.Chosen
	}
	s.Record.Origin, s.Safe, s.Listed = m.Origin, s.Holds && p.safe, s.Whole && m.isListed(p.s.cfg.Self)
	if w := p.waiting; w != nil {
		s.Waits, s.Missing, s.NeedsOwner = w.text, w.missing, w.needsOwner
	}
	return s
}

func (p *part) emit(kind EventKind, node stmt.Key, text string) {
	p.log.Debug("copies", "event", kind, "peer", node, "reason", text)
	if p.s.cfg.OnEvent != nil {
		p.s.cfg.OnEvent(Event{ID: p.id, Kind: kind, Node: node, Text: text})
	}
}
