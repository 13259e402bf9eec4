package des

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// The files copies*.go model the service that keeps copies (fogvm/copies). Package copyrules makes
// its decisions, and plan.Plan its wishes. It works in rounds: it sends requests at one tick, and acts on
// their answers at the next. A copy of any size arrives in one message.

// Times of the service.
const (
	copyTick    = time.Second
	copySilence = 3 * time.Second // a standby that is silent for so long leaves the record
	copyReport  = 10 * time.Second
	copyNeeded  = time.Minute // a member that hears nothing for so long asks whether it is needed
)

// copier is a node's service. Its parts are on the host's disk.
type copier struct {
	parts       map[plan.Slot]*copyPart
	copyWants   map[plan.Slot]plan.CopyWant
	copyStatus  map[plan.Slot]plan.CopyStatus // as last reported to the plan
	copyVersion uint64                        // raised when copyStatus changes
	isCopying   bool                          // an evCopyTick is scheduled
}

// copyPart is a node's part in the data of one slot.
type copyPart struct {
	*node
	slot   plan.Slot
	self   rules.Member
	origin uint64
	owner  stmt.Key
	voter  rules.Voter
	// The copy. content is nil if there is none.
	content  *write
	position rules.Position

	// A restart of the daemon loses these, except for the lead of a running VM.
	lead    *copyLead
	attempt *copyAttempt
	waits   plan.CopyStatus // only Waits, Missing and NeedsOwner
	heardAt time.Duration   // from a holder
}

func (n *node) sortedParts() []*copyPart {
	return slices.SortedFunc(maps.Values(n.parts), func(a, b *copyPart) int { return a.slot.Compare(b.slot) })
}

func (n *node) startCopier() {
	n.copyWants, n.isCopying = nil, false
	for _, p := range n.sortedParts() {
		if p.attempt, p.waits, p.heardAt = nil, (plan.CopyStatus{}), n.sim.now; !p.isLent() {
			p.lead = nil
		}
	}
	n.reportCopies()
}

// wantCopies takes the wishes of a plan.
func (n *node) wantCopies(wants []plan.CopyWant) {
	if len(wants)+len(n.copyWants) == 0 {
		return
	}
	n.copyWants = map[plan.Slot]plan.CopyWant{}
	for _, w := range wants {
		n.copyWants[w.Slot] = w
		if w.Hold && w.Found && n.parts[w.Slot] == nil || w.Hold && n.sim.cfg.Mutant == StartsEmpty && n.parts[w.Slot].isNoHolder() {
			n.found(w)
		}
	}
}

func (p *copyPart) isNoHolder() bool { return p != nil && p.voter.Accepted.Holder != p.self }

// join makes n a member without a copy.
func (n *node) join(slot plan.Slot, origin uint64, owner stmt.Key) *copyPart {
	p := &copyPart{node: n, slot: slot, self: rules.Member{Node: n.key, ID: n.rng.Uint64() | 1}, origin: origin, owner: owner, heardAt: n.sim.now}
	n.parts[slot] = p
	return p
}

func (n *node) found(w plan.CopyWant) {
	p := n.join(w.Slot, n.rng.Uint64()|1, w.Owner)
	first := rules.FirstRecord(p.origin, p.self, rules.Mode(w.Mode))
	p.voter.Accept(first)
	p.content = n.sim.beginData(p)
	p.beginLead(rules.Rule{Epoch: first.Epoch, Chosen: first}, nil)
}

func (n *node) tickCopies() {
	n.isCopying = false
	for _, p := range n.sortedParts() {
		want, planned := n.copyWants[p.slot]
		if !want.Hold {
			p.attempt, p.waits = nil, plan.CopyStatus{}
		}
		switch {
		case want.Deleted && !p.isLent(), want.Origin != 0 && want.Origin != p.origin:
			if want.Deleted {
				n.sim.endData(p)
			}
			p.stopLeading()
			delete(n.parts, p.slot)
		case p.lead != nil && planned && !want.Hold && want.HandTo.IsZero() && !p.isLent():
			p.stopLeading()
		case p.lead != nil:
			p.tickHolder(want)
		case want.Hold && want.HandTo.IsZero():
			p.tickCandidate(want)
		case n.sim.now-p.heardAt > copyNeeded:
			p.heardAt += copyReport
			p.sendAll(append(nodesOf(p.voter.Accepted.Members()), want.Known...), copyRequest{op: opAsk}, p.leaveIfNeedless)
		}
	}
	n.reportCopies()
}

func (p *copyPart) leaveIfNeedless(a copyAnswer) {
	if a.isNeedless && p.voter.Promised <= a.voter.Promised && !p.voter.Accepted.IsNewer(a.voter.Accepted) && p.lead == nil && p.attempt == nil {
		delete(p.parts, p.slot)
		p.sim.Seen["a copy was no longer needed"]++
	}
}

func (p *copyPart) ownVM() *vm { return p.vms[appspec.VMID(p.slot.Instance, p.slot.Slot)] }

// isLent reports whether a VM has the disks.
func (p *copyPart) isLent() bool {
	v := p.ownVM()
	return v != nil && v.upAt != never && (v.run || v.downAt > p.sim.now) && (v.goneAt == 0 || v.goneAt > p.sim.now)
}

// stopLeading ends the epoch, and kills the VM.
func (p *copyPart) stopLeading() {
	if p.isLent() {
		v := p.ownVM()
		v.upAt, v.downAt = never, 0
		p.requestPlan()
		p.sim.Seen["a holder was deposed"]++
	}
	p.lead = nil
}

// reportCopies follows each step of the service. It starts the VMs that may run, and tells the plan.
func (n *node) reportCopies() {
	if len(n.parts)+len(n.copyStatus) == 0 {
		return
	}
	statuses := map[plan.Slot]plan.CopyStatus{}
	for _, p := range n.sortedParts() {
		want, v := n.copyWants[p.slot], p.ownVM()
		if v != nil && v.run && v.goneAt == 0 && v.upAt == never && p.holds() && want.Hold && want.HandTo.IsZero() {
			v.upAt = n.sim.now + n.sim.cfg.Boot.draw(n.rng)
			n.schedule(v.upAt-n.sim.now, evVM, 0, 0, nil)
		}
		statuses[p.slot] = p.status(want)
	}
	if !reflect.DeepEqual(statuses, n.copyStatus) {
		n.copyStatus, n.copyVersion = statuses, n.copyVersion+1
		n.requestPlan()
	}
	if !n.isCopying {
		n.isCopying = true
		n.schedule(copyTick, evCopyTick, 0, 0, nil)
	}
}

func (p *copyPart) holds() bool { return p.lead != nil && p.lead.rule.Holds() }

func (p *copyPart) status(want plan.CopyWant) plan.CopyStatus {
	s, r := p.waits, p.voter.Accepted
	if s.Holds = p.holds(); s.Holds {
		r, s.Safe = p.lead.rule.Chosen, true
		for _, k := range p.lead.fed {
			peer := crdt.CopyPeer{Node: k, State: crdt.CopyBehind}
			if slices.Contains(nodesOf(r.Standbys), k) {
				peer.State = crdt.CopyInStep
			}
			s.Peers = append(s.Peers, peer)
		}
	}
	s.Owner, s.Origin, s.Epoch, s.Holder = p.owner, p.origin, uint64(r.Epoch), r.Holder.Node
	s.Standbys, s.Voters = nodesOf(r.Standbys), nodesOf(r.Voters)
	s.HasCopy, s.Whole, s.Listed = p.content != nil, p.content != nil, slices.Contains(r.Copies(), p.self)
	s.Released = !want.HandTo.IsZero() && !p.isLent()
	return s
}

func nodesOf(members []rules.Member) []stmt.Key {
	return lists.Map(members, func(m rules.Member) stmt.Key { return m.Node })
}

func distinct(nodes []stmt.Key) []stmt.Key {
	return slices.Compact(slices.SortedFunc(slices.Values(nodes), stmt.Key.Compare))
}
