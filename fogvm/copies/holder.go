package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/wakeup"
)

// Times of a holder.
const (
	holderTick = 500 * time.Millisecond
	busyTick   = 20 * time.Millisecond
	// silenceLimit is how long a standby may be silent or catch up before it leaves the record. With
	// only one standby, flushes wait that long.
	silenceLimit = 2 * time.Second
	// reportEvery is how often all members get the record and the floor.
	reportEvery = 10 * time.Second
)

// holder is the work of a part's loop for one epoch.
type holder struct {
	epoch    rules.Epoch
	ctx      context.Context // ends with the epoch
	end      context.CancelFunc
	tasks    sync.WaitGroup
	began    time.Time
	expected []stmt.Key // nodes that had whole copies at the takeover

	runs       int            // the leadState.runs that the next fields belong to
	attachedAt time.Time      // when that log appeared
	openedAt   rules.Position // its position then

	// confirmed is what was confirmed when the log got the newest proposal.
	confirmed             rules.Position
	proposedAt            time.Time
	sentAt                time.Time
	reportedAt            time.Time
	repaired, failedReads uint64
	backlog               backlog
	feeds                 map[stmt.Key]*feed
	badSince              map[rules.Member]time.Time

	mayRest atomic.Bool // see endRest

	mu      sync.Mutex
	reports map[stmt.Key]acceptedReport
	members map[stmt.Key]contact
	later   rules.Voter // the latest that a member has told of later epochs
}

// contact is the result of the last request to a node.
type contact struct {
	member  rules.Member // zero: it has never answered as a member
	answers bool
}

func (p *part) beginHolder(ctx context.Context, epoch rules.Epoch, expected []stmt.Key) {
	p.endHolder()
	h := &holder{epoch: epoch, began: time.Now(), expected: expected, runs: -1, reports: map[stmt.Key]acceptedReport{},
		feeds: map[stmt.Key]*feed{}, badSince: map[rules.Member]time.Time{}, members: map[stmt.Key]contact{}}
	h.ctx, h.end = context.WithCancel(ctx)
	p.holder = h
}

func (p *part) endHolder() {
	if h := p.holder; h != nil {
		h.end()
		h.tasks.Wait()
		p.holder = nil
	}
}

// noteAnswer keeps what the answer to any request of the holder tells.
func (p *part) noteAnswer(h *holder, node stmt.Key, a answer, err error) {
	isMember := err == nil && a.Member.ID != 0 && a.Origin == p.membership().Origin
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.members[node]
	now := contact{member: before.member, answers: isMember}
	if isMember {
		now.member = a.Member
		h.noteVoter(a.Voter)
	}
	if h.members[node] = now; now != before || h.later.Promised > h.epoch {
		wakeup.Send(p.wake)
	}
}

// noteVoter needs h.mu.
func (h *holder) noteVoter(v rules.Voter) {
	if v.Promised.Era() <= h.epoch.Era() { // no renewal enters an era; see rejoinIfStranded
		h.later.Promised = max(h.later.Promised, v.Promised)
	}
	if v.Accepted.IsNewer(h.later.Accepted) {
		h.later.Accepted = v.Accepted
	}
}

// stepAsHolder keeps the record true: it lists the standbys that are in step, and the wanted voters.
func (p *part) stepAsHolder(ctx context.Context, want Want) (time.Duration, error) {
	if p.holder == nil {
		p.beginHolder(ctx, p.leadState().rule.Epoch, nil)
	}
	h, own := p.holder, p.membership().Voter
	h.mu.Lock()
	h.noteVoter(own)
	later := h.later
	h.mu.Unlock()
	if later.Accepted.Epoch > h.epoch && later.Accepted.Holder != p.self() || p.self().ID == 0 || own.Promised.Era() > h.epoch.Era() {
		return 0, p.yieldTo(ctx, later.Accepted)
	}
	// A rest may end right after the status was taken. So a step rests only if the last one has armed endRest.
	wasArmed := h.mayRest.Load()
	status, attached, err := p.attach(ctx, h)
	if !attached {
		return 5 * busyTick, err
	}
	lead := p.leadState()
	// The owner's order also frees a holder whose voters are gone for good.
	if later.Promised > h.epoch || lead.rule.Chosen.IsZero() || want.Override.AppliesTo(lead.rule.Newest()) {
		if !lead.lent {
			p.retryAt = time.Now().Add(silenceLimit) // the other node's takeover goes first
			return 0, p.withDisks(ctx, func() error { return p.stopUnlessLent(ctx) })
		}
		p.keepFeeds(h, lead.rule, want, status)
		return p.tryWithBackOff(ctx, func() error { return p.renewEpoch(ctx, want) }), nil
	}
	p.keepFeeds(h, lead.rule, want, status)
	rests := p.judgeRest(h, status.Links)
	h.mayRest.Store(rests)
	defer func() { p.showPeers(h, status) }()
	if status.Repaired > h.repaired {
		p.emit(Repaired, stmt.Key{}, fmt.Sprintf("%d KiB differed between the copies", (status.Repaired-h.repaired+1023)>>10))
	}
	h.repaired = status.Repaired
	if text := h.backlog.look(status.Links); text != "" {
		p.emit(WritesSlowed, stmt.Key{}, text)
	}
	if lead.rule.Holds() {
		p.report(h, lead.rule, want, status)
	}
	pause, err := p.changeRecord(ctx, h, lead.rule, want, status)
	if rests && wasArmed && pause == holderTick && len(p.leadState().rule.Pending) == 0 {
		pause = restingTick
	}
	return pause, err
}

// yieldTo ends the epoch for a later record, and remembers that record.
func (p *part) yieldTo(ctx context.Context, later rules.Record) error {
	_, err := p.changeMembership(func(m *membership) error {
		if m.isActive() && !later.IsZero() {
			m.Voter.Accept(later)
		}
		return nil
	})
	return errors.Join(err, p.stepDown(ctx, later.Holder.Node))
}

func (p *part) stopUnlessLent(ctx context.Context) error {
	if p.leadState().lent {
		return nil
	}
	return p.stopLeading(ctx)
}

// attach finds the log, gives it the rule if it lacks that, and returns its status. There is no log
// while the worker changes the disks.
func (p *part) attach(ctx context.Context, h *holder) (status disklog.Status, attached bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if err := p.disks.lock(ctx); err != nil {
		return status, false, nil // somebody else is changing the lead
	}
	defer p.disks.unlock()
	lead := p.leadState()
	if lead.rule.Epoch != h.epoch {
		return status, false, nil
	}
	if lead.log != nil {
		status, err = lead.log.Status(ctx)
		if noted := p.s.cfg.OnDiskError; noted != nil && (errors.Is(err, syscall.EIO) || status.FailedReads > h.failedReads) {
			noted()
		}
		h.failedReads = status.FailedReads
	}
	if lead.lent && (lead.log == nil || err != nil) { // a VM has yet to start, or has ended
		log, err := p.s.cfg.Host.RunningLog(ctx, p.id)
		if err == nil && log != nil {
			status, err = log.Status(ctx)
		}
		if err != nil || log == nil {
			p.log.Debug("the VM has no log", "err", err)
			return status, false, nil
		}
		lead.log = log
		p.update(func() { p.lead.log, p.lead.runs = log, p.lead.runs+1 })
	} else if err != nil || lead.log == nil {
		return status, false, errors.Join(err, p.stopLeading(ctx))
	}
	if status.Rule.Chosen.IsZero() && !lead.rule.Chosen.IsZero() { // the log of a new VM
		p.update(func() { p.lead.runs++ })
	}
	if !isSameRule(status.Rule, lead.rule) {
		if status, err = lead.log.SetRule(ctx, lead.rule); err != nil {
			return status, false, err
		}
	}
	if runs := p.leadState().runs; h.runs != runs {
		h.runs, h.attachedAt, h.openedAt, h.repaired = runs, time.Now(), status.Confirmed, status.Repaired
		h.confirmed = confirmedBy(status)
		clear(h.badSince)
		for _, f := range h.feeds {
			wakeup.Send(f.retry)
		}
	}
	return status, true, nil
}

// confirmedBy returns what a new standby must have: all answered flushes, and the floor.
func confirmedBy(status disklog.Status) rules.Position {
	if status.Confirmed.Before(status.Kept) {
		return status.Kept
	}
	return status.Confirmed
}

func isSameRule(a, b rules.Rule) bool {
	same := func(a, b rules.Record) bool { return a.Epoch == b.Epoch && a.Revision == b.Revision }
	return a.Epoch == b.Epoch && same(a.Chosen, b.Chosen) && same(a.Newest(), b.Newest())
}

// setRule gives the log a new rule, if this node still leads the epoch from. The part keeps the rule
// even after an error, because the log may have it.
func (p *part) setRule(ctx context.Context, from rules.Epoch, rule rules.Rule) (status disklog.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if p.leadState().rule.Epoch != from {
		return status, errChanged
	}
	err = p.withDisks(ctx, func() error {
		lead := p.leadState()
		if lead.rule.Epoch != from {
			return errChanged
		}
		p.update(func() { p.lead.rule, p.lead.runs = rule, p.lead.runs+1 })
		if lead.log == nil {
			return errChanged
		}
		if status, err = lead.log.SetRule(ctx, rule); err == nil {
			p.update(func() { p.lead.runs = lead.runs })
		}
		return err
	})
	return status, err
}

// changeRecord proposes the record that fits the status, and has the voters accept the newest proposal.
func (p *part) changeRecord(ctx context.Context, h *holder, rule rules.Rule, want Want, status disklog.Status) (time.Duration, error) {
	standbys := h.chooseStandbys(rule, want, status, p.leavingNodes())
	if !rule.Holds() && len(rule.Pending) == 0 && len(standbys) < len(h.expected) && time.Since(h.began) < silenceLimit {
		return busyTick, nil // the first record should not have fewer copies than the last
	}
	mode := cmp.Or(want.Mode, rule.Newest().Mode)
	if want.Off {
		mode = rules.Sync
	}
	next, err := rule.Propose(p.self(), mode, standbys, h.chooseVoters(p.self(), rule, want))
	if err == nil {
		if status, err = p.setRule(ctx, h.epoch, next); err != nil {
			return busyTick, ignoreChanged(err)
		}
		rule, h.confirmed, h.proposedAt, h.sentAt = next, confirmedBy(status), time.Now(), time.Time{}
	} else if !errors.Is(err, rules.ErrUnchanged) {
		return 0, err
	}
	if len(rule.Pending) == 0 {
		return h.tick(), nil
	}
	if !rule.MaySend(status.Acks, h.confirmed) || time.Since(h.sentAt) < holderTick {
		return h.tick(), nil
	}
	settled, ok := rule.Settle(p.gatherAccepts(h, rule))
	h.sentAt = time.Now()
	if !ok {
		p.noteNoQuorum(h, rule)
		return holderTick, nil
	}
	_, err = p.setRule(ctx, h.epoch, settled)
	if p.leadState().rule.Epoch == h.epoch {
		p.announce(h, rule.Chosen, settled.Chosen)
	}
	return 0, ignoreChanged(err)
}

func ignoreChanged(err error) error {
	if errors.Is(err, errChanged) {
		return nil
	}
	return err
}

// tick is short just after a change, because standbys usually follow within moments.
func (h *holder) tick() time.Duration {
	if min(time.Since(h.attachedAt), time.Since(h.proposedAt)) < silenceLimit/2 {
		return busyTick
	}
	return holderTick
}

func (p *part) noteNoQuorum(h *holder, rule rules.Rule) {
	h.mu.Lock()
	r := rule.Newest()
	missing := slices.DeleteFunc(nodesOf(slices.Concat(r.Voters, r.Former)), func(k stmt.Key) bool { return h.members[k].answers })
	h.mu.Unlock()
	p.update(func() {
		p.waiting = &waitReason{text: "waits for a majority of the voters on its data", missing: distinctNodes(missing), needsOwner: true}
	})
}

// gatherAccepts sends the newest proposal to its members, and to those that it leaves out. It returns
// as soon as a quorum has accepted, this node included.
func (p *part) gatherAccepts(h *holder, rule rules.Rule) (accepted []rules.Member) {
	record := rule.Newest()
	nodes := distinctNodes(nodesOf(slices.Concat(record.Members(), rule.Chosen.Members())))
	answers := make(chan rules.Member, len(nodes))
	for _, node := range nodes {
		h.tasks.Go(func() {
			a, err := p.ask(h.ctx, node, request{Op: opAccept, Origin: record.Origin, Epoch: record.Epoch, Record: record, Proposed: true})
			p.noteAnswer(h, node, a, err)
			if err != nil || a.Refusal != "" {
				a.Member = rules.Member{}
			}
			if node == p.s.cfg.Self && a.Member.ID == 0 {
				p.log.Warn("this node cannot accept its own record", "reason", a.Refusal)
				a.Member = rules.Member{Node: node}
			}
			answers <- a.Member
		})
	}
	for range nodes {
		accepted = append(accepted, <-answers)
		if record.HasQuorum(accepted) && slices.Contains(nodesOf(accepted), p.s.cfg.Self) {
			break
		}
	}
	return accepted
}

// announce reports the differences between two chosen records.
func (p *part) announce(h *holder, before, now rules.Record) {
	if before.Holder.Node != now.Holder.Node {
		p.emit(TookOver, before.Holder.Node, "")
	}
	for _, m := range now.Standbys {
		if !slices.Contains(before.Copies(), m) {
			p.emit(StandbyInStep, m.Node, "")
		}
	}
	for _, m := range before.Standbys {
		if slices.Contains(now.Copies(), m) {
			continue
		}
		why := "it is no longer needed"
		if _, isBad := h.badSince[m]; isBad || before.Epoch != now.Epoch {
			why = cmp.Or(h.feeds[m.Node].problem(), "it has fallen behind")
		} else if slices.Contains(p.leavingNodes(), m.Node) {
			why = "its formd is stopping"
		}
		p.emit(StandbyDropped, m.Node, why)
	}
	p.s.cfg.Host.WakeVM(p.id)
}

// report sends the record and the floor to all members when that is due, and sooner to a wanted voter
// that has yet to become a member.
func (p *part) report(h *holder, rule rules.Rule, want Want, status disklog.Status) {
	nodes := distinctNodes(slices.Concat(nodesOf(rule.Chosen.Members()), want.Voters))
	h.mu.Lock()
	isNew := slices.ContainsFunc(nodes, func(k stmt.Key) bool { _, asked := h.members[k]; return !asked })
	isSilent := slices.ContainsFunc(want.Voters, func(k stmt.Key) bool { return !h.members[k].answers && !p.s.cfg.IsDead(k) })
	for _, k := range nodes {
		if _, asked := h.members[k]; !asked {
			h.members[k] = contact{}
		}
	}
	h.mu.Unlock()
	if since := time.Since(h.reportedAt); !isNew && since < reportEvery && (!isSilent || since < silenceLimit) {
		return
	}
	h.reportedAt = time.Now()
	for _, node := range nodes {
		if h.hasReport(node, rule.Chosen, status) {
			continue
		}
		h.tasks.Go(func() {
			a, err := p.ask(h.ctx, node, request{Op: opAccept, Origin: rule.Chosen.Origin, Epoch: h.epoch, Record: rule.Chosen, Floor: status.Floor})
			p.noteAnswer(h, node, a, err)
			if err == nil && a.Refusal == "" {
				h.mu.Lock()
				defer h.mu.Unlock()
				h.reports[node] = acceptedReport{a.Member, rule.Chosen, status.Floor, time.Now()}
			}
		})
	}
}
