package copies

import (
	"context"
	"errors"
	"fmt"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// The functions of this file create, open and remove this node's copy. All need p.disks, and that no
// VM has the disks.

var errNoCopy = errors.New("this node has no copy of the data")

func (p *part) findFiles(owner string, toFollow bool) (disklog.Files, error) {
	files, err := p.s.cfg.Host.CopyFiles(p.id, owner, toFollow)
	if most := p.s.cfg.MostBytes; most != nil {
		files.MostBytes = func() int64 { return most(p.id) }
	}
	return files, err
}

// openCopy returns errNoCopy if there is no copy that belongs to this member.
func (p *part) openCopy(toFollow bool) (*disklog.Copy, error) {
	m := p.membership()
	if !m.HasCopy {
		return nil, errNoCopy
	}
	files, err := p.findFiles(m.Owner, toFollow)
	if err != nil {
		return nil, err
	}
	c, err := disklog.Open(files)
	if err == nil && m.CopyID != 0 {
		err = p.renameCopy(c, m)
	}
	if err == nil && (c.State().Origin != m.Origin || c.State().ID != m.ID) {
		err = errors.Join(disklog.ErrNoCopy, c.Close())
	}
	if errors.Is(err, disklog.ErrNoCopy) || errors.Is(err, disklog.ErrDamaged) {
		p.update(func() { p.whole = false })
		return nil, errNoCopy
	}
	if err != nil {
		return nil, err
	}
	p.update(func() { p.whole = c.State().Whole })
	return c, nil
}

// renameCopy gives a copy its member's new ID. It closes the copy if it fails.
func (p *part) renameCopy(c *disklog.Copy, m membership) (err error) {
	if c.State().ID == m.CopyID {
		err = c.SetID(m.ID)
	}
	if err == nil {
		_, err = p.changeMembership(func(m *membership) error { m.CopyID = 0; return nil })
	}
	if err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}

// openToFollow opens the copy for a stream of an epoch, and creates it if necessary. It first saves
// content that the stream's sender may lack. forced is the sender's Record.Forced.
func (p *part) openToFollow(epoch, forced rules.Epoch) (*disklog.Copy, error) {
	m := p.membership()
	why := "this node had it before it became a standby"
	c, err := p.openCopy(false)
	if err == nil {
		why = whyToSave(c.State(), m, epoch, forced)
		err = c.Close()
	}
	isNew := errors.Is(err, errNoCopy)
	if err != nil && !isNew {
		return nil, err
	}
	if why != "" {
		if err := p.s.cfg.Host.SaveCopy(p.s.life, p.id, why); err != nil {
			return nil, fmt.Errorf("save this node's earlier data: %w", err)
		}
		if !isNew {
			p.emit(CopySaved, stmt.Key{}, why)
		}
	}
	if !isNew {
		return p.openCopy(true)
	}
	files, err := p.findFiles(m.Owner, true)
	if err != nil {
		return nil, err
	}
	if c, err = disklog.Create(files, m.Origin, m.ID, false); err != nil {
		return nil, err
	}
	if _, err := p.changeMembership(func(m *membership) error { m.HasCopy = true; return nil }); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// whyToSave is empty unless a copy may have confirmed writes that the holder of epoch lacks. A copy
// that the takeover has sealed was considered, and so has none.
func whyToSave(c disklog.State, m membership, epoch, forced rules.Epoch) string {
	switch {
	case !c.Whole || c.SealedAt >= epoch:
	case c.SealedAt < forced && c.WasHolder:
		return "the former holder had it when the owner forced a takeover"
	case c.SealedAt < forced:
		return "a standby had it when the owner forced a takeover"
	case c.WasHolder && m.LedAsync:
		return "the former holder had it at a takeover with REPLICATE async"
	}
	return ""
}

// sealCopy seals the copy with an epoch that this node has promised.
func (p *part) sealCopy(epoch rules.Epoch) (rules.Sealed, error) {
	c, err := p.openCopy(false)
	if errors.Is(err, errNoCopy) {
		return rules.Sealed{}, nil
	}
	if err != nil {
		return rules.Sealed{}, err
	}
	sealed, err := c.Seal(epoch)
	return sealed, errors.Join(err, c.Close())
}

// mayFound reports whether this node's disks, as they are, are the data.
func mayFound(m membership, want Want) bool {
	return want.Hold && !want.Off && !want.Deleted && (m.ID == 0 && want.Found || m.Ended && (want.Found || want.Origin == m.Origin))
}

// found makes this node the only member of a new record, and leads it without a log.
func (p *part) found(want Want) error {
	files, err := p.s.cfg.Host.CopyFiles(p.id, want.Owner, false)
	if err != nil {
		return err
	}
	before := p.membership()
	next := membership{ID: randomID(), Origin: randomID(), Owner: want.Owner, HasCopy: true}
	self := rules.Member{Node: p.s.cfg.Self, ID: next.ID}
	record := rules.FirstRecord(next.Origin, self, want.Mode)
	if before.Ended { // standbys that were away still have this origin
		next.Origin, record.Origin, record.Epoch = before.Origin, before.Origin, before.Voter.Promised.Next(self)
		record.Forced = before.Voter.Accepted.Forced
	}
	next.Voter.Accept(record)
	next.LedAsync, next.MayHaveOwnCheckpoints = record.Mode == rules.Async, true
	c, err := disklog.Create(files, next.Origin, next.ID, true)
	if err != nil {
		return err
	}
	// The copy enters the epoch before the record names it. A takeover refuses a holder's copy from an
	// earlier epoch, so a crash before the first start would otherwise leave no usable copy.
	rule := rules.Rule{Epoch: record.Epoch, Chosen: record}
	_, err = c.Lead(rule)
	if err := errors.Join(err, c.Close()); err != nil {
		return err
	}
	p.update(func() { p.lead.founding = true })
	defer p.update(func() { p.lead.founding = false })
	if _, err := p.changeMembership(func(m *membership) error {
		if m.ID != before.ID {
			return errors.New("another node has become the holder meanwhile")
		}
		*m = next
		return nil
	}); err != nil {
		return err
	}
	p.update(func() { p.lead, p.whole = leadState{rule: rule}, true })
	return nil
}

// foundAtRest is found for a replica whose worker may never borrow the disks, because it is stopped.
func (p *part) foundAtRest(want Want) error {
	if !mayFound(p.membership(), want) {
		return nil
	}
	if err := p.found(want); err != nil {
		return err
	}
	defer p.s.cfg.Host.WakeVM(p.id)
	err := p.leadAtRest(p.leadState().rule)
	if err != nil {
		p.dropLead()
	}
	return err
}

// isAlone reports whether no other node has a say in a holder's record.
func isAlone(r rules.Rule) bool {
	return r.Holds() && len(r.Pending) == 0 && len(r.Chosen.Members()) == 1
}

// endCopying makes the disks of a holder that is alone an ordinary VM's.
func (p *part) endCopying() error {
	if lead := p.leadState(); lead.lent || !isAlone(lead.rule) {
		return nil
	}
	defer p.s.cfg.Host.WakeVM(p.id)
	err := p.closeAtRest()
	p.dropLead()
	if err != nil {
		return err
	}
	// In the other order, a crash would leave a holder that has lost its only copy.
	if _, err := p.changeMembership(func(m *membership) error { m.Ended, m.HasCopy = true, false; return nil }); err != nil {
		return err
	}
	return p.s.cfg.Host.RemoveCopy(p.id, true)
}

// removeCopy ends the copy with a method of the host.
func (p *part) removeCopy(ctx context.Context, remove func(id string) error) error {
	if !p.membership().HasCopy {
		return nil
	}
	if err := p.checkpoints.lock(ctx); err != nil {
		return err
	}
	defer p.checkpoints.unlock()
	if err := remove(p.id); err != nil {
		return err
	}
	_, err := p.changeMembership(func(m *membership) error { m.HasCopy = false; return nil })
	return err
}
