package copies

import (
	"context"
	"errors"
	"fmt"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// The holder's disks are either at rest, with their log in this process, or lent to the VM's worker.
// The worker changes them, or starts a VM whose shim runs the log. An epoch continues from one log to
// the next as long as each is closed cleanly.

func errAwaits(why string) error { return codes.AwaitsCopy.Wrap(errors.New(why)) }

var errNotHolder = errAwaits("waits for the voters on its data")

// Borrow hands a replica's disks to the VM's worker, until Return. The rule is for the VM's log; it
// confirms nothing until the Service has replaced it. It is nil if the replica has no copies. If the
// disks cannot be lent yet, the error has the code codes.AwaitsCopy, and Host.WakeVM follows.
func (s *Service) Borrow(ctx context.Context, id string) (*rules.Rule, error) {
	p := s.findPart(id)
	if p == nil {
		return nil, nil
	}
	want, _ := s.wantOf(id)
	switch m := p.membership(); {
	case !m.isActive() && (!want.Hold || want.Off && m.Ended):
		return nil, nil
	case !p.leadState().leads() && !mayFound(m, want) && p.isAdopted(): // do not interrupt a stream
		return nil, p.whyNotHolder()
	}
	var rule *rules.Rule
	err := p.withDisks(ctx, func() (err error) {
		rule, err = p.lend(ctx, want)
		return err
	})
	wakeup.Send(p.wake)
	return rule, err
}

func (p *part) whyNotHolder() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting != nil {
		return errAwaits(p.waiting.text)
	}
	return errNotHolder
}

// lend needs p.disks.
func (p *part) lend(ctx context.Context, want Want) (*rules.Rule, error) {
	if mayFound(p.membership(), want) {
		if err := p.found(want); err != nil {
			return nil, err
		}
		p.update(func() { p.lead.lent = true })
	}
	if p.leadState().reserved {
		p.update(func() { p.lead.lent, p.lead.reserved = true, false })
	}
	if lead := p.leadState(); lead.lent && lead.log != nil { // its VM may have crashed
		running, err := p.s.cfg.Host.RunningLog(ctx, p.id)
		if err != nil {
			return nil, err
		}
		if running == nil {
			p.takeBack()
		}
	}
	switch lead := p.leadState(); {
	case lead.lent && lead.leads():
		return &rules.Rule{Epoch: lead.rule.Epoch}, nil
	case !lead.rule.Holds() || !want.Hold:
		return nil, p.whyNotHolder()
	case !want.HandTo.IsZero():
		return nil, errAwaits("its data is moving to another node")
	case want.Off && isAlone(lead.rule):
		return nil, p.endCopying()
	case want.Off: // it would keep its log until the next start
		return nil, errAwaits("waits until the voters on its data agree to end its copies")
	case lead.rule.Chosen.Mode == rules.Strict && want.Mode == rules.Strict && len(lead.rule.Chosen.Standbys) == 0:
		return nil, errAwaits("waits for a second copy of its data, as REPLICATE strict demands")
	}
	if err := p.closeAtRest(); err != nil {
		p.dropLead()
		return nil, err
	}
	p.update(func() { p.lead.lent, p.safe = true, false })
	return &rules.Rule{Epoch: p.leadState().rule.Epoch}, nil
}

// Return tells that no VM runs on a replica's disks, and that its worker does not touch them.
func (s *Service) Return(id string) {
	p := s.findPart(id)
	if p == nil || !p.leadState().lent {
		return
	}
	if err := p.withDisks(s.life, func() error { p.takeBack(); return nil }); err != nil && s.life.Err() == nil {
		p.log.Warn("cannot take the disks back from the VM", "err", err)
	}
	wakeup.Send(p.wake)
}

// takeBack continues the epoch at rest, or else ends it. It needs p.disks.
func (p *part) takeBack() {
	if !p.leadState().lent {
		return
	}
	p.update(func() { p.lead.lent, p.lead.log, p.safe = false, nil, false })
	if rule := p.leadState().rule; !rule.Holds() || p.isDeparting() {
		p.dropLead()
	} else if err := p.leadAtRest(rule); err != nil {
		p.log.Info("the epoch has ended with its VM", "reason", err)
		p.dropLead()
	}
}

// leadAtRest opens the log in this process. It needs p.disks.
func (p *part) leadAtRest(rule rules.Rule) error {
	c, err := p.openCopy(false)
	if err != nil {
		return err
	}
	log, err := c.Lead(rule)
	if err != nil {
		return errors.Join(err, c.Close())
	}
	p.atRest = log
	p.update(func() { p.lead = leadState{rule: rule, log: log, runs: p.lead.runs + 1} })
	return nil
}

// closeAtRest needs p.disks.
func (p *part) closeAtRest() error {
	log := p.atRest
	if log == nil {
		return nil
	}
	p.atRest = nil
	p.update(func() { p.lead.log = nil })
	return log.Close()
}

// dropLead needs p.disks, and no log may be open.
func (p *part) dropLead() {
	p.update(func() { p.lead, p.safe, p.peers = leadState{runs: p.lead.runs + 1}, false, nil })
	wakeup.Send(p.wake)
}

// stopLeading ends this node's epoch, and its VM with it. It needs p.disks. While the worker has the
// disks it fails, and the caller tries again.
func (p *part) stopLeading(ctx context.Context) error {
	if lead := p.leadState(); lead.lent {
		p.update(func() { p.lead = leadState{lent: true, runs: lead.runs + 1} })
		if err := p.s.cfg.Host.KillVM(ctx, p.id); err != nil {
			return fmt.Errorf("end the VM: %w", err)
		}
		return errLent
	}
	err := p.closeAtRest()
	if p.leadState().leads() {
		p.dropLead()
	}
	return err
}

var errLent = errors.New("the VM still has the disks")

// withOwnDisks is withDisks after stopLeading has succeeded. check runs first each time, and its
// error ends the call.
func (p *part) withOwnDisks(ctx context.Context, check, use func() error) error {
	for {
		err := p.withDisks(ctx, func() error {
			if err := check(); err != nil {
				return err
			}
			if err := p.stopLeading(ctx); err != nil {
				return err
			}
			return use()
		})
		if !errors.Is(err, errLent) || !wakeup.Sleep(ctx, busyTick) {
			return err
		}
	}
}

func always() error { return nil }

func (p *part) isAdopted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.adopted
}

func (p *part) adoptOnce(ctx context.Context) error {
	if p.isAdopted() {
		return nil
	}
	return p.withDisks(ctx, always)
}

// adopt continues the epoch of a VM that an earlier run has left running. It needs p.disks.
func (p *part) adopt(ctx context.Context) error {
	if p.isAdopted() {
		return nil
	}
	log, err := p.s.cfg.Host.RunningLog(ctx, p.id)
	var status disklog.Status
	if err == nil && log != nil {
		status, err = log.Status(ctx)
	}
	if err != nil {
		return fmt.Errorf("look for a running VM: %w", err)
	}
	if log == nil && p.membership().HasCopy {
		c, err := p.openCopy(false) // finds out whether it is whole
		if err == nil {
			err = c.Close()
		}
		if err != nil && !errors.Is(err, errNoCopy) {
			p.log.Warn("cannot check this node's copy", "err", err)
		}
	}
	p.update(func() {
		p.adopted = true
		if log != nil {
			p.lead, p.whole = leadState{rule: status.Rule, lent: true, log: log}, true
		}
	})
	return nil
}
