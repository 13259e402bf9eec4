package des

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
)

// write is the content of a copy: a guest's last write, and all before it.
type write struct {
	before *write
	count  int
}

func (w *write) followedByOne() *write { return &write{w, w.count + 1} }

func (w *write) includes(o *write) bool {
	for w.count > o.count {
		w = w.before
	}
	return w == o
}

// slotData is the truth about the data with one origin. The checks below run in each event that
// confirms a write, or makes a node a holder.
type slotData struct {
	origin       uint64
	confirmed    *write
	epoch        rules.Epoch // of the last holder
	began        *write      // its content then
	isKnownToAll bool
}

func (s *Sim) dataOf(p *copyPart) *slotData {
	if i := slices.IndexFunc(s.checks.data[p.slot], func(d *slotData) bool { return d.origin == p.origin }); i >= 0 {
		return s.checks.data[p.slot][i]
	}
	return nil // its owner has deleted it
}

// beginData returns an empty disk. Two sides of a partition may each begin one for a new replica.
func (s *Sim) beginData(p *copyPart) *write {
	if slices.ContainsFunc(s.checks.data[p.slot], func(d *slotData) bool { return d.isKnownToAll }) {
		s.reportBroken(WritesKept, "%v: starts %.8s/%d empty, although it has data", p.node, p.slot.Instance, p.slot.Slot)
	}
	empty := &write{}
	s.checks.data[p.slot] = append(s.checks.data[p.slot], &slotData{origin: p.origin, confirmed: empty, began: empty})
	return empty
}

func (s *Sim) endData(p *copyPart) { delete(s.checks.data, p.slot) }

func (s *Sim) checkConfirmed(p *copyPart, w *write) {
	d := s.dataOf(p)
	switch {
	case d == nil:
	case p.lead.rule.Epoch < d.epoch && !d.began.includes(w):
		s.reportBroken(OneWriter, "%v: confirms a write to %.8s/%d that its successor lacks", p.node, p.slot.Instance, p.slot.Slot)
	case w.count > d.confirmed.count:
		d.confirmed = w
		if !d.isKnownToAll && w.count%10 == 0 {
			d.isKnownToAll = !s.Split() && !slices.ContainsFunc(s.nodes, func(n *node) bool { return !n.knowsOf(p) })
		}
	}
}

func (n *node) knowsOf(p *copyPart) bool {
	hasOrigin := func(c crdt.Claim) bool { return c.Copy.Origin == p.origin }
	return n.isGone || n.isAbsent || n.isUp && slices.ContainsFunc(n.currentView().view.Copies(p.slot.Instance), hasOrigin)
}

func (s *Sim) checkNewHolder(p *copyPart, former rules.Record) {
	if former.Holder.Node != p.key {
		s.Seen["a node took over with the data"]++
	}
	d := s.dataOf(p)
	if d == nil || p.lead.rule.Epoch < d.epoch {
		return
	}
	if !p.content.includes(d.confirmed) {
		s.reportBroken(WritesKept, "%v: holds %.8s/%d with %d writes, but %d were confirmed",
			p.node, p.slot.Instance, p.slot.Slot, p.content.count, d.confirmed.count)
	}
	d.epoch, d.began = p.lead.rule.Epoch, p.content
}

// describeMissingCopies is empty if the replica on node i has the standbys and voters that it should have,
// and all of them run.
func (s *Sim) describeMissingCopies(spec appspec.Spec, slot plan.Slot, i int) string {
	p := s.nodes[i].parts[slot]
	if p == nil || !p.holds() {
		return fmt.Sprintf("%.8s/%d runs on n%d, which is not its holder", spec.ID, slot.Slot, i)
	}
	r := p.lead.rule.Chosen
	isDown := func(m rules.Member) bool { return !s.nodes[s.index[m.Node]].isUp }
	if len(r.Standbys) == spec.WantedCopies()-1 && len(r.Voters) > 1 && len(r.Former) == 0 && !slices.ContainsFunc(r.Members(), isDown) {
		return ""
	}
	return fmt.Sprintf("%.8s/%d on n%d has %d standbys and %d voters, or one of them is down", spec.ID, slot.Slot, i, len(r.Standbys), len(r.Voters))
}
