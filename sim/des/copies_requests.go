package des

import (
	"slices"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

type copyOp int64

const (
	opAsk     copyOp = iota // changes nothing
	opPromise               // Voter.Promise
	opAccept                // Voter.Accept and RaiseFloor; makes the node a member
	opSeal                  // ends an older epoch; the answer has the copy
	opFollow                // replaces the copy; makes the node a member
)

// copyFrame is about the size of a request or an answer, without the guest's data.
const copyFrame = 600

type copyRequest struct {
	op       copyOp
	slot     plan.Slot
	origin   uint64
	epoch    rules.Epoch
	record   rules.Record
	position rules.Position // with opAccept: the floor
	content  *write
}

// copyAnswer describes a member after a request. member is zero if the node is none.
type copyAnswer struct {
	node     stmt.Key
	isDone   bool
	member   rules.Member
	voter    rules.Voter
	position rules.Position
	content  *write
	// A holder objects to a takeover by the sender, or no longer needs the sender.
	objects, isNeedless bool
}

// sendAll sends a request to nodes. It calls onAnswer for each answer that reaches this part in this
// run of the daemon.
func (p *copyPart) sendAll(nodes []stmt.Key, q copyRequest, onAnswer func(copyAnswer)) {
	q.slot, q.origin = p.slot, p.origin
	s, life := p.sim, p.life
	for _, k := range distinct(nodes) {
		to := s.nodes[s.index[k]]
		s.sendOnStream(Leases, copyFrame, event{kind: evCopyMessage, node: to.i, from: p.i, a: int64(q.op), b: int64(q.epoch), load: func() {
			a := to.answerCopyRequest(p.key, q)
			s.sendOnStream(Leases, copyFrame, event{kind: evCopyMessage, node: p.i, from: to.i, a: -1, b: int64(a.voter.Promised), load: func() {
				if p.life == life && p.parts[p.slot] == p {
					onAnswer(a)
				}
			}})
		}})
	}
}

func (n *node) answerCopyRequest(from stmt.Key, q copyRequest) copyAnswer {
	p := n.parts[q.slot]
	if needsCopy := q.op == opFollow && (p == nil || p.content == nil); needsCopy || p == nil && q.op == opAccept {
		owner, err := plan.AdmitCopy(n.planInput(), q.slot, from, needsCopy)
		if err != nil || !n.isSynced {
			return copyAnswer{node: n.key}
		}
		if p == nil {
			p = n.join(q.slot, q.origin, owner)
		}
	}
	if p == nil || p.origin != q.origin {
		return copyAnswer{node: n.key}
	}
	want := n.copyWants[q.slot]
	a := copyAnswer{node: n.key, member: p.self, objects: p.holds() && from != n.key && (p.isLent() || want.HandTo != from)}
	a.isDone = !(q.op == opPromise && a.objects) && p.carryOutRequest(q)
	a.voter, a.position, a.content = p.voter, p.position, p.content
	if p.holds() && len(p.lead.rule.Pending) == 0 && len(want.Voters) > 0 {
		r := p.lead.rule.Chosen
		a.isNeedless = len(r.Standbys) >= len(want.Standbys) && !slices.Contains(slices.Concat(nodesOf(r.Members()), want.Standbys, want.Voters), from)
	}
	return a
}

// carryOutRequest reports false for a refusal. A node's promise also seals its copy against streams.
func (p *copyPart) carryOutRequest(q copyRequest) bool {
	switch {
	case q.op == opAsk:
		return true
	case q.op == opPromise:
		return p.voter.Promise(q.epoch)
	case q.epoch < p.voter.Promised:
		return false
	case q.op == opAccept:
		p.heardAt = p.sim.now
		return p.voter.Accept(q.record) && (q.position.Epoch == 0 || p.voter.RaiseFloor(q.position))
	}
	p.voter.Promise(q.epoch)
	if p.lead != nil && p.lead.rule.Epoch < q.epoch {
		p.stopLeading()
	}
	if q.op == opFollow && p.position.Before(q.position) {
		p.content, p.position, p.heardAt = q.content, q.position, p.sim.now
	}
	return true
}
