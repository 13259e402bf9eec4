package plan

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// To move a copied replica, the holder names a target, which becomes a standby. When the target is in step
// and has the checkpoints, the pack, the secrets and room, the holder moves its VM live; see copies_live.go.
// Or it stops the VM and consents to a takeover.
// If the target does not take over in time, the holder starts its VM again.

const (
	// prepareLimit is how long a target may neither catch up nor be prepared.
	prepareLimit = 10 * time.Minute
	// checkpointsLimit is how long a move waits for checkpoints whose transfer keeps failing.
	checkpointsLimit = 2 * time.Minute
	// handoverLimit is how long the VM stays stopped for a target.
	handoverLimit = time.Minute
	// handoverPause is how long a holder avoids a target that has failed, unless the owner names it.
	handoverPause = 10 * time.Minute
)

// handover is the holder's decision about leaving. The zero value means that it stays.
type handover struct {
	target      stmt.Key
	step        crdt.Handover
	prohibition cause // why the VM must not run here, even without a target
}

func (h handover) isForbidden() bool { return h.prohibition.text != "" }

// planHandover decides whether the holder passes its replica on. It notes the end of a move in c.
func (p *copyPlanner) planHandover(c *crdt.Claim) handover {
	s := p.spec
	for key, at := range p.Timers.Copies { // any order: entries are independent
		if key.Slot == p.Slot && key.Kind == timerGaveUp && !p.isDue(at+handoverPause) {
			p.copyTimer(key)
		}
	}
	if why := p.prohibition(s, *c); why.text != "" {
		return p.leaveAtOnce(why)
	}
	move, ordered := pendingMove(s, *c)
	if ordered && move.To == p.Self {
		c.Move, ordered, move = crdt.MoveResult{ID: move.ID}, false, appspec.Move{}
	}
	if ordered && p.before.Handover == 0 {
		if why := p.quotaMoveRefusal(s, *c); why != "" {
			c.Move, ordered, move = crdt.MoveResult{ID: move.ID, Failed: why}, false, appspec.Move{}
		}
	}
	if p.World.IsUnwritable(p.Self) { // a standby takes over as from a dead node, if it can
		if copies, _ := p.World.CopiesOf(s, c.Slot, 0); ordered && !copies.Automatic {
			c.Move = crdt.MoveResult{ID: move.ID, Failed: p.World.NodeName(p.Self) + " " + p.World.WhyOut(p.Self)}
		}
		return handover{}
	}
	failed := p.part.Parked || p.hasFailedHere(*c)
	if !s.HasCopies() || p.self == nil {
		return handover{}
	}
	mustLeave := ordered || failed || p.self.Draining || p.leavesWithHost(s) || p.World.IsExcluded(s, p.self)
	if !mustLeave && p.Sheds != appspec.VMID(s.ID, c.Slot) {
		return handover{}
	}
	if p.before.Handover == 0 && !failed && !p.leavesWithHost(s) && p.awaitsTrial(s, *c) {
		return handover{}
	}
	p.keepLiveFailure()
	target, failure := p.chooseTarget(move, ordered, func(k stmt.Key) bool { return mustLeave || p.couldLendAll(s, k) })
	if !target.IsZero() {
		p.out.Moving++
	}
	h := handover{target: target}
	if failure == "" {
		h.step, failure = p.nextHandoverStep(target, ordered)
	}
	if failure == "" {
		if h.step == crdt.HandoverLive {
			p.want.MoveTo, p.isHandingOver = target, true
		} else if h.step != 0 {
			p.want.HandTo, p.isHandingOver = target, true
		}
		return h
	}
	if !target.IsZero() {
		key := CopyTimer{p.Slot, timerGaveUp, target}
		p.copyTimer(key)
		p.out.Timers.Copies[key] = p.Now
		if p.before.Handover == crdt.HandoverLive {
			p.out.Timers.Copies[key] += liveRetry - handoverPause
		}
		p.wakeAt(p.Now + time.Second) // to try another node
	}
	if ordered {
		c.Move = crdt.MoveResult{ID: move.ID, Failed: failure}
	}
	return handover{}
}

// leaveAtOnce hands a replica that this node must not run to the standby whose turn comes first. That
// standby may no longer see this node's claim, and then takes over as from a forgotten node.
func (p *copyPlanner) leaveAtOnce(why cause) handover {
	h := handover{prohibition: why}
	p.want.Off = false
	for _, k := range p.World.TakeoverTurns(p.spec, p.data, p.UsedBy) {
		if k != p.Self {
			p.want.HandTo, h.target, h.step = k, k, p.stoppingStep(k)
			break
		}
	}
	return h
}

// stoppingStep returns the step of a holder that consents to a takeover by target.
func (p *copyPlanner) stoppingStep(target stmt.Key) crdt.Handover {
	if p.status.Released && p.before.Handover != 0 && world.TargetOf(p.before) == target {
		return crdt.HandoverReleased
	}
	return crdt.HandoverStopping
}

// hasFailedHere reports whether the replica has failed on this node for the takeover delay. It also
// marks this node, so that the replica does not come back.
func (p *copyPlanner) hasFailedHere(c crdt.Claim) bool {
	switch {
	case p.before.Handover != 0: // the claim shows the VM as stopped
		return p.part.FailedAt != 0
	case c.Why().Code == codes.LacksDisk && c.SpecGeneration == p.spec.Generation: // it goes on until it meets that disk
	case c.Phase != crdt.ClaimFailed || world.IsOutdatedFailure(p.spec, c):
		p.part.FailedAt = 0
		return false
	}
	p.part.FailedAt = p.spec.Generation
	return p.isDue(firstSeen(p.Timers.Failed, p.out.Timers.Failed, p.Slot, p.Now) + p.TakeoverDelay)
}

// chooseTarget returns the node that the replica moves to, or why there is none. It keeps the present
// target while that is possible.
func (p *copyPlanner) chooseTarget(move appspec.Move, ordered bool, suits func(stmt.Key) bool) (target stmt.Key, failure string) {
	s := p.spec
	if !move.To.IsZero() {
		// A former holder that has just returned gives its claim up in a moment. Until then it is not prepared.
		isBack := p.before.Handover == 0 && !p.World.IsOut(move.To) &&
			slices.ContainsFunc(p.claims, func(c crdt.Claim) bool {
				return c.Node == move.To && c.Slot == p.Slot.Slot && c.Phase != crdt.ClaimFailed
			})
		if why := p.targetRefusal(s, p.data, move.To); why != "" && !isBack {
			return target, p.World.NodeName(move.To) + " " + why
		}
		return move.To, ""
	}
	able := func(k stmt.Key) bool {
		_, gaveUp := p.out.Timers.Copies[CopyTimer{p.Slot, timerGaveUp, k}]
		return k != p.Self && (ordered || !gaveUp) && suits(k) && p.targetRefusal(s, p.data, k) == ""
	}
	if target = world.TargetOf(p.before); able(target) {
		return target, ""
	}
	if p.before.Handover != 0 { // do not stay down for another try
		return target, p.World.NodeName(target) + " " + p.targetRefusal(s, p.data, target)
	}
	for _, k := range p.World.TakeoverTurns(s, p.data, p.UsedBy) {
		if able(k) {
			return k, ""
		}
	}
	if k, found := p.bestNewMember(s, nil, func(n *crdt.Node) bool { return able(n.Key) }); found {
		return k, ""
	}
	return stmt.Key{}, "no other node can run it"
}

// targetRefusal explains why a replica cannot move to a node. The text follows the node's name, and is
// empty if the replica can. d is zero for a replica without copies.
func (p *planner) targetRefusal(s *appspec.Spec, d world.CopiedSlot, k stmt.Key) string {
	if why := p.World.TakeoverRefusal(s, d, k, p.UsedBy(k)); why != "" {
		return why
	}
	switch n := p.World.NodeRecord(k); {
	case n.Draining:
		return "is draining"
	case n.Labels[nodelabel.Leaving] == nodelabel.LeavingNow:
		return "is shutting down"
	case nodelabel.IsShortOfMemory(n.Labels):
		return "is short of memory"
	case d.PartOf(k).FailedAt >= max(s.Generation, 1):
		return "has failed to run it"
	}
	return ""
}

// nextHandoverStep returns the step of a move to target, or why the move has failed. Unless the owner
// has ordered the move, a node stops one replica at a time.
func (p *copyPlanner) nextHandoverStep(target stmt.Key, ordered bool) (step crdt.Handover, failure string) {
	name := p.World.NodeName(target)
	if p.before.Handover == crdt.HandoverLive && world.TargetOf(p.before) == target {
		return p.nextLiveStep(target)
	}
	if p.before.Handover != 0 && world.TargetOf(p.before) == target {
		p.part.Restarts = p.before.Restarts
		vm, exists := p.VMs[appspec.VMID(p.Instance, p.Slot.Slot)]
		if (!exists || vm.Phase == VMStopped) && p.hasLasted(CopyTimer{p.Slot, timerReleased, target}, handoverLimit) {
			return 0, fmt.Sprintf("%s did not take over within %s%s", name, FormatDuration(handoverLimit), wording.WithSeparator(": ", p.data.PartOf(target).Waits))
		}
		return p.stoppingStep(target), ""
	}
	p.want.Target = target
	peer := world.PeerIn(p.status.Peers, target)
	// A host that shuts down cannot wait. It keeps the checkpoints, as does a node that gives up below.
	if peer.State == crdt.CopyInStep && slices.Contains(p.status.LackCheckpoints, target) && !p.leavesWithHost(p.spec) {
		if peer.Problem == "" || !p.hasLasted(CopyTimer{p.Slot, timerUncopied, target}, checkpointsLimit) {
			return 0, ""
		}
		if ordered {
			return 0, name + " lacks a checkpoint; free space there, or delete a damaged one with form checkpoint rm: " + peer.Problem
		}
	}
	switch {
	case peer.State == crdt.CopyCatchingUp:
	case p.status.Holds && peer.State == crdt.CopyInStep && p.data.PartOf(target).Prepared >= max(p.spec.Generation, 1):
		if ordered || p.part.Parked || !p.isHandingOver {
			return p.firstHandoverStep(ordered), ""
		}
	case !p.hasLasted(CopyTimer{p.Slot, timerPreparing, target}, prepareLimit):
	case peer.State == crdt.CopyInStep:
		return 0, name + " did not get the pack, the secrets or room in time"
	default:
		return 0, name + " did not get a copy of the data" + wording.WithSeparator(": ", peer.Problem)
	}
	return 0, ""
}

// A node whose host is about to shut down hands its running copied replicas over, as in a drain. Its
// other replicas stay, because they start again with their disks after a reboot.

// leavesWithHost reports whether a copied replica moves because this node's host shuts down.
func (p *copyPlanner) leavesWithHost(s *appspec.Spec) bool {
	return p.Leaving && s.Phase != appspec.PhaseStopped
}
