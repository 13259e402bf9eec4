package des

import (
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// leases is a daemon's state as a voter and as a lease holder.
type leases struct {
	voter  *lease.Voter
	tenant *leasing.Manager
	polled uint64 // the state that the voter last processed
	ver    uint64 // raised when a lease's status changes
}

type savedVotes struct {
	memory *lease.Memory // nil: nothing
	ver    uint64        // of the last completed write
	next   uint64        // of the last started write
}

// Times and sizes of leases (packages reconcile and vmhost).
const (
	leaseTimeout = 5 * time.Second
	pauseLimit   = 2 * time.Second // by then a shim has paused or killed its VM
	leaseFrame   = 110             // a request
	voteFrame    = 20              // an answer
)

// shimDelay is how long an extension takes to reach a VM's shim.
var shimDelay = Range{time.Millisecond, 20 * time.Millisecond}

func (n *node) startLeases() {
	t := n.sim.leaseTimes()
	memory := n.disk.votes.memory
	if n.sim.cfg.Mutant == VotesForgotten {
		memory = &lease.Memory{Boot: n.bootID()}
	}
	n.leases = leases{voter: lease.NewVoter(t, n.bootID(), n.bootTime(), memory), tenant: leasing.NewManager(t, n.key)}
	if n.sim.cfg.Mutant != KeyAlone {
		n.tenant.Run = n.runID()
	}
	m := n.voter.Memory()
	n.disk.votes.memory = &m // saved before it answers any request
}

func (s *Sim) leaseTimes() lease.Times {
	t := lease.DefaultTimes
	if s.cfg.Mutant == NoMargin {
		t.Margin = 0
	}
	return t
}

func (n *node) bootID() string { return "boot-" + strconv.Itoa(int(n.boots)) }

// stepLeases updates the voter, and renews the node's own leases.
func (n *node) stepLeases() {
	if !n.sim.hasContracts {
		return
	}
	now := n.bootTime()
	if n.isSynced && n.polled != n.shared.id {
		n.polled = n.shared.id
		if leasing.UpdateVoter(n.currentView().view, n.key, now, n.voter) {
			n.saveVotes(nil)
		}
	}
	if n.tenant.Idle() {
		return
	}
	out := n.tenant.Step(now, n.leasedVMs(), func() uint64 { return n.rng.Uint64() >> 1 })
	n.sendLeaseRequests(out.Asks)
	for _, e := range out.Tell {
		n.schedule(shimDelay.draw(n.rng), evExtend, int64(e.Until), 0, e)
	}
	if out.Changed {
		n.leases.ver++
		n.requestPlan()
	}
}

func (n *node) leasedVMs() map[string]leasing.VM {
	out := make(map[string]leasing.VM, len(n.vms))
	for id, v := range n.vms {
		out[id] = leasing.VM{IsLeased: v.Leased, HeldUntil: v.leaseEndsAt, Stopped: v.statusOn(n).Phase == plan.VMStopped}
	}
	return out
}

func (n *node) applyExtension(e leasing.Extension) {
	n.tenant.Told(e)
	v := n.vms[e.VM]
	if v == nil || !v.run || !v.Leased || e.Until <= v.leaseEndsAt {
		return
	}
	if v.upAt != never && v.leaseEndsAt != 0 && !n.isExecuting(v) {
		n.sim.Seen["a paused machine went on"]++
	}
	v.leaseEndsAt = e.Until
	if v.upAt == never {
		v.upAt = n.sim.now + n.sim.cfg.Boot.draw(n.rng)
		n.schedule(v.upAt-n.sim.now, evVM, 0, 0, nil)
	}
	n.schedule(max(0, n.clock.timeOf(v.leaseEndsAt)-n.sim.now), evVM, 0, 0, nil)
	n.requestPlan()
}

// leaseRequest is a request in transit, and leaseVote is its answer.
type leaseRequest struct {
	lease.Ask
	at time.Duration
}

type leaseVote struct {
	*leaseRequest
	answer lease.Answer
}

func (n *node) sendLeaseRequests(list []lease.Ask) {
	for _, a := range list {
		q := &leaseRequest{a, n.sim.now}
		n.sim.sendOnStream(Leases, leaseFrame, event{kind: evAsk, node: n.sim.index[a.To], from: n.i, a: int64(a.Nonce), load: q})
	}
}

// answerLeaseRequest answers a request. A grant is on disk before it is sent.
func (n *node) answerLeaseRequest(e *event) {
	q := e.load.(*leaseRequest)
	answer := func(a lease.Answer) {
		n.sim.sendOnStream(Leases, voteFrame, event{kind: evVote, node: e.from, from: n.i, a: e.a, load: &leaseVote{q, a}})
	}
	from, v := n.sim.nodes[e.from].key, n.currentView().view
	switch {
	case !v.IsMember(from, stmt.RoleNode):
		return
	case !n.isSynced:
		answer(lease.Answer{Reason: "its state is not synchronised"})
		return
	}
	r, known, refusal := leasing.CheckRequest(v, n.key, from, leasing.Request{
		Instance: q.Instance, Set: q.Set, Nonce: q.Nonce, Held: q.Held, Release: q.Release, Run: q.Run,
	})
	if refusal != "" {
		answer(lease.Answer{Reason: refusal})
		return
	}
	if n.sim.cfg.Mutant == TakeoverAtOnce {
		n.voter = impatientVoter(n.sim.leaseTimes(), n.bootID(), n.voter)
	}
	a, changed := n.voter.Ask(n.bootTime(), r, known)
	if !changed {
		answer(a)
		return
	}
	n.saveVotes(func() { answer(a) })
}

// impatientVoter returns a voter that believes that all leases have ended.
func impatientVoter(t lease.Times, boot string, v *lease.Voter) *lease.Voter {
	m := v.Memory()
	for i := range m.Votes {
		m.Votes[i].Until = 0
	}
	return lease.NewVoter(t, boot, 0, &m)
}

func (n *node) receiveVote(v *leaseVote) {
	if n.sim.now-v.at > leaseTimeout {
		return
	}
	more, news := n.tenant.Answer(n.bootTime(), v.Ask, v.answer)
	n.sendLeaseRequests(more)
	if news {
		n.stepLeases()
	}
}

// votesWrite is a write of a voter's state, and what to do after it.
type votesWrite struct {
	lease.Memory
	ver  uint64
	then func()
}

// saveVotes writes the voter's state, and calls then once it is on disk.
func (n *node) saveVotes(then func()) {
	n.disk.votes.next++
	n.schedule(n.fsyncTime(), evKept, 0, 0, &votesWrite{n.voter.Memory(), n.disk.votes.next, then})
}

func (n *node) finishVotesWrite(r *votesWrite) {
	if n.crashIfDiskFull() {
		return
	}
	if d := &n.disk.votes; r.ver > d.ver {
		d.memory, d.ver = &r.Memory, r.ver
	}
	if r.then != nil {
		r.then()
	}
}

// sendOnStream sends e on a stream. Unless the path is cut it arrives, after any retransmissions.
func (s *Sim) sendOnStream(class Class, size int, e event) {
	if e.node == e.from {
		e.at = s.now + time.Microsecond
		s.pushEvent(e)
		return
	}
	if !s.net.canReachBothWays(e.from, e.node) {
		return
	}
	e.at = s.now + s.streamDelay(class, size, e.from, e.node)
	s.pushEvent(e)
}
