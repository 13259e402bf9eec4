package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// An instance with one replica has its data on one node. If that node is away for longer than the
// takeover delay, for example to reboot, another node runs the replica with an empty disk. The
// first node therefore takes the slot back when it returns, and the other node sets its disk aside.
//
// The generation of a claim shows who has the data. It is odd if the node had the data, and even if
// the node took over with an empty disk. The new node settles the slot, by raising its generation
// to an odd one, once it has served for settleTime. No node takes the slot back after that. It
// settles at once if no claim with the data is left, because that node was drained or removed from
// the network.
//
// With PARTITION stop-minority or fence, the new node settles as soon as its replica is ready: the
// majority agreed to the takeover, and what the replica has served must not disappear. Until then
// the first node takes the slot back. Under PARTITION fence the lease then passes between the nodes as in a
// move: one releases it once its VM has stopped, and the other starts no VM without it.

// settleTime is how long a node may be away and still take its replica back.
const settleTime = time.Hour

// takeoverGeneration returns the generation for a claim that takes over a slot with an empty disk.
func takeoverGeneration(s *appspec.Spec, highest uint64) uint64 {
	next := highest + 1
	if world.HasSingleReplica(s) && next%2 == 1 {
		next++
	}
	return min(next, crdt.MaxGeneration)
}

// generationAbove returns a generation for c that is higher than those of the later claims. It is
// odd if c has the data and none of the later claims does.
func generationAbove(c crdt.Claim, later []crdt.Claim) uint64 {
	highest, data := c.Generation, c.Generation%2 == 1
	for _, o := range later {
		highest, data = max(highest, o.Generation), data && o.Generation%2 == 0
	}
	next := highest + 1
	if data != (next%2 == 1) {
		next++
	}
	return min(next, crdt.MaxGeneration)
}

// shouldTakeBack reports whether this node, which has returned with the instance's data, takes its
// slot back from the holder.
func (p *planner) shouldTakeBack(s *appspec.Spec, c, holder crdt.Claim) bool {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	if !world.HasSingleReplica(s) || s.Phase == appspec.PhaseStopped || world.CountsVoters(s) && holder.Ready {
		return false
	}
	return (vm.HasVolumes || vm.HasData && vm.Incarnation == appspec.Incarnation(s, s.Pack)) &&
		c.Generation%2 == 1 && holder.Generation%2 == 0 && holder.Generation < crdt.MaxGeneration &&
		p.World.NodeRecord(holder.Node) != nil && p.self != nil && !p.self.Draining && p.World.IsNamed(s, p.self)
}

// settleIfServed settles the holder's last published claim if its replica has served under a
// contract that counts voters. That includes a stored claim from before a reboot, whose VM no longer runs.
func settleIfServed(s *appspec.Spec, c *crdt.Claim) {
	if world.HasSingleReplica(s) && world.CountsVoters(s) && c.Ready && c.Generation%2 == 0 && c.Generation < crdt.MaxGeneration-1 {
		c.Generation++
	}
}

// settleWhenDue settles a claim that took over a slot, after settleTime or once no other node can
// have the data.
func (p *planner) settleWhenDue(s *appspec.Spec, claims []crdt.Claim, c *crdt.Claim) {
	slot := Slot{c.Instance, c.Slot}
	_, begun := p.Timers.Settling[slot]
	if !world.HasSingleReplica(s) || world.CountsVoters(s) || c.Generation%2 == 1 || c.Generation >= crdt.MaxGeneration-1 || !c.Ready && !begun {
		return
	}
	if c.Ready && !slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Node != c.Node && o.Generation%2 == 1 }) {
		delete(p.out.Timers.Settling, slot)
		c.Generation++
		return
	}
	end := firstSeen(p.Timers.Settling, p.out.Timers.Settling, slot, p.Now) + settleTime
	if !p.isDue(end) {
		return
	}
	delete(p.out.Timers.Settling, slot)
	c.Generation++
}
