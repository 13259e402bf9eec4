package copies

import (
	"context"
	"errors"
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// neededAfter is how long a member hears nothing from a holder before it asks whether it is still
// needed. The holder's plan needs some of that time to want a node that has just returned.
const neededAfter = time.Minute

// stepAsMember ends the copy or the membership that the holder no longer needs.
func (p *part) stepAsMember(ctx context.Context, want Want) (time.Duration, error) {
	p.mu.Lock()
	m, heardAt, inStep := p.member, p.heardAt, p.inStep
	p.mu.Unlock()
	record, self := m.Voter.Accepted, p.self()
	isLeftOut := !slices.Contains(record.Members(), self) || m.HasCopy && !m.isListed(self.Node)
	if time.Since(heardAt) < neededAfter && (!isLeftOut || time.Since(inStep) < silenceLimit) || time.Since(p.askedAt) < idleTick {
		return idleTick, nil
	}
	p.askedAt = time.Now()
	for node, a := range p.survey(ctx, m, want.Known) {
		if a.Holds && a.Voter.Accepted.Holder.Node == node && !record.IsNewer(a.Voter.Accepted) && (!a.NeedsMember || m.HasCopy && !a.NeedsCopy) {
			return idleTick, p.leave(ctx, m, a)
		}
	}
	return idleTick, nil
}

var errChanged = errors.New("the record has changed meanwhile")

// leave follows the holder's answer to a question that was asked with the membership asked.
func (p *part) leave(ctx context.Context, asked membership, holder answer) error {
	err := p.withOwnDisks(ctx, func() error {
		if now := p.membership().Voter; now.Promised != asked.Voter.Promised || now.Accepted.IsNewer(holder.Voter.Accepted) {
			return errChanged
		}
		return nil
	}, func() error {
		keep, err := p.hasUnsentCheckpoints()
		if err != nil {
			return err
		}
		if c, err := p.openCopy(false); err == nil {
			keep = keep || whyToSave(c.State(), asked, holder.Voter.Accepted.Epoch, holder.Voter.Accepted.Forced) != ""
			if err := c.Close(); err != nil {
				return err
			}
		}
		remove := p.s.cfg.Host.RetireCopy
		if !keep {
			remove = func(id string) error { return p.s.cfg.Host.RemoveCopy(id, false) }
		}
		if err := p.removeCopy(ctx, remove); err != nil {
			return err
		}
		if asked.HasCopy {
			p.emit(CopyRemoved, holder.Member.Node, "the holder no longer needs it")
		}
		if holder.NeedsMember {
			return nil
		}
		return p.forgetMembership()
	})
	return ignoreChanged(err)
}

// hasUnsentCheckpoints reports whether this node may have made a checkpoint that no other node has.
func (p *part) hasUnsentCheckpoints() (bool, error) {
	m := p.membership()
	if !m.HasCopy || !m.MayHaveOwnCheckpoints {
		return false, nil
	}
	stamp, err := p.s.cfg.Host.CheckpointsStamp(p.id)
	return stamp != m.SentCheckpoints, err
}

// rejoinIfStranded gives this node a new ID if it has promised the era of a forced takeover that was
// given up, and a holder of the earlier era goes on. The old ID could never answer that holder again.
func (p *part) rejoinIfStranded(ctx context.Context, q request) error {
	isStranded := func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		v := p.member.Voter
		if !q.hasChosenRecord() || q.Origin != p.member.Origin || v.Promised.Era() <= q.Epoch.Era() || v.Accepted.IsNewer(q.Record) ||
			time.Since(p.promisedAt) < neededAfter {
			return errChanged
		}
		return nil
	}
	if isStranded() != nil {
		return nil
	}
	return ignoreChanged(p.rejoin(ctx, isStranded))
}

func (p *part) forgetMembership() error {
	_, err := p.changeMembership(func(m *membership) error { *m = membership{}; return nil })
	p.s.cfg.Host.WakeVM(p.id)
	return err
}

// forget ends this node's part in data that is no longer wanted. A standby's files stay a standby's,
// and the Host lets them expire.
func (p *part) forget(ctx context.Context) error {
	return p.withOwnDisks(ctx, always, func() error {
		if p.membership().Voter.Accepted.Holder == p.self() {
			if err := p.removeCopy(ctx, func(id string) error { return p.s.cfg.Host.RemoveCopy(id, true) }); err != nil {
				return err
			}
		}
		return p.forgetMembership()
	})
}

// confirmAlone lets the VM of a deleted instance shut down. Its voters and standbys leave at once, so its
// last flushes would wait for ever. No takeover can follow a deletion. It needs p.disks.
func (p *part) confirmAlone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	lead := p.leadState()
	log, err := p.s.cfg.Host.RunningLog(ctx, p.id)
	if err == nil && log != nil && lead.leads() {
		alone := rules.FirstRecord(p.membership().Origin, p.self(), rules.Sync)
		alone.Epoch = lead.rule.Epoch
		_, err = log.SetRule(ctx, rules.Rule{Epoch: alone.Epoch, Chosen: alone})
	}
	if errors.Is(err, disklog.ErrClosed) {
		return nil
	}
	return err
}

// leaveForOtherOrigin gives up data that began in a partition, beside other data of the same replica.
// The disks stay, and are saved if this node becomes a standby of the other data.
func (p *part) leaveForOtherOrigin(ctx context.Context) error {
	if p.leadState().leads() {
		p.emit(Deposed, stmt.Key{}, "another node has started the replica at the same time; this node keeps its own data")
	}
	return p.forget(ctx)
}
