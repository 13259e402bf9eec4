package plan

import (
	"cmp"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A running VM first tries to move with its memory. Both plans then keep the VM defined, and the two
// copying services do the rest. A move that cannot be live goes on by stop and start.

// LiveMove is how a CopyWant.MoveTo has ended. It is zero until then.
type LiveMove struct {
	// HandedOver means that this node's VM is gone for good. Impossible means that it runs on, and can only
	// move by stop and start. If neither is true, a Reason means that the move has failed.
	HandedOver, Impossible bool
	Reason                 string
}

const (
	// switchLimit is how long a claim stays as it was after its VM was paused for the target. The target's
	// claim normally replaces it within that time, so that names and routes never lack the replica.
	switchLimit = 3 * time.Second
	// liveRetry is how long a drain avoids a target after a failed live move.
	liveRetry = 15 * time.Second
	// liveLimit is how long after its first failure a drain keeps trying to move a replica live.
	liveLimit = 2 * time.Minute
)

// firstHandoverStep returns the step with which a holder begins to hand over to a prepared target.
func (p *planner) firstHandoverStep(r *slotRole, ordered bool) crdt.Handover {
	s := r.spec
	vm, exists := p.VMs[appspec.VMID(r.Instance, r.Slot.Slot)]
	failedAt, hasFailed := p.out.Timers.Copies[CopyTimer{Slot: r.Slot, Kind: timerLiveFailed}]
	switch {
	case !r.status.MovesLive || !exists || vm.Phase == VMStopped || s.Phase == appspec.PhaseStopped:
	case s.IsConfidential():
		r.part.Restarts = "it is confidential"
	case vm.Leased:
		r.part.Restarts = "it has PARTITION fence"
	case !vm.Ready:
		r.part.Restarts = "its VM is not ready"
	case !vm.runs(s):
		r.part.Restarts = "its VM does not run the instance's present release"
	case !ordered && hasFailed && p.Now >= failedAt+liveLimit:
		r.part.Restarts = "its live moves kept failing"
	default:
		return crdt.HandoverLive
	}
	return crdt.HandoverStopping
}

// nextLiveStep returns the step after HandoverLive, or why the move has failed.
func (p *planner) nextLiveStep(r *slotRole, target stmt.Key) (step crdt.Handover, failure string) {
	switch move := r.status.Move; {
	case move.Impossible, move.HandedOver && move.Reason != "":
		r.part.Restarts = move.Reason
		return crdt.HandoverStopping, ""
	case move.HandedOver && p.hasSwitchedFor(r):
		return crdt.HandoverStopping, "" // the target may have lost the VM, and then boots it
	case move.Reason != "":
		p.copyTimer(CopyTimer{Slot: r.Slot, Kind: timerLiveFailed})
		return 0, "the live move to " + p.World.nodeName(target) + " failed: " + move.Reason
	}
	return crdt.HandoverLive, ""
}

// hasSwitchedFor reports whether the VM has been paused for the target for switchLimit.
func (p *planner) hasSwitchedFor(r *slotRole) bool {
	return p.hasLasted(CopyTimer{Slot: r.Slot, Kind: timerSwitching}, switchLimit)
}

// keepLiveFailure remembers a failed live move for as long as the replica tries to leave.
func (p *planner) keepLiveFailure(r *slotRole) {
	key := CopyTimer{Slot: r.Slot, Kind: timerLiveFailed}
	if _, failed := p.Timers.Copies[key]; failed {
		p.copyTimer(key)
	}
}

// isSwitching reports whether the holder's claim must stay as it was published.
func (p *planner) isSwitching(r *slotRole, h handover) bool {
	return h.step == crdt.HandoverLive && r.hasClaim && !r.status.Holds && !p.hasSwitchedFor(r)
}

// planArrival defines the VM of a standby that receives its memory, or that has resumed it and waits for
// the voters. The VM does not boot, because only a takeover gives it the disks.
func (p *planner) planArrival(r *slotRole) {
	id := appspec.VMID(r.Instance, r.Slot.Slot)
	if _, exists := p.VMs[id]; !exists && !r.want.Hold {
		p.reserveRoom(r)
	}
	p.keep[r.spec.Pack] = true
	p.out.VMs = append(p.out.VMs, wantedVM(r.spec, crdt.Claim{Instance: r.Instance, Slot: r.Slot.Slot}))
}

// usageWithout returns this node's usage without the processors and memory of a slot's own VM.
func (p *planner) usageWithout(slot Slot) crdt.Resources {
	used, own := p.ownUsage, p.reserved[appspec.VMID(slot.Instance, slot.Slot)]
	used.CPUs, used.Memory = used.CPUs-own.CPUs, used.Memory-own.Memory
	return used
}

// describeHandover completes the decision and the first claim of a takeover to which the holder has
// consented. That holder may have given up its claim already.
func (p *planner) describeHandover(r *slotRole, d *Decision, c *crdt.Claim) {
	from := r.data.partOf(d.Other)
	restarts := cmp.Or(from.Restarts, r.before.Restarts)
	switch _, hasVM := p.VMs[appspec.VMID(r.Instance, r.Slot.Slot)]; {
	case r.before.Prepared != 0 && hasVM && restarts == "":
		d.Silent, d.Reason = 0, "that node has moved it here with its memory"
	case from.Handover != 0 || restarts != "":
		d.Silent, d.Reason = 0, "that node has handed it over"+withSeparator("; it restarts, because ", restarts)
	}
	if c.Move.ID != "" {
		c.Move.Restarted = restarts
	}
}

// WhyMoveRestarted returns why the move of s.Moves[slot] was not live. It is empty if the move was live,
// if it is not done, or if the VM did not run.
func (w World) WhyMoveRestarted(s *appspec.Spec, slot int) (why string) {
	for _, c := range w.Claims[s.ID] {
		if c.Slot == slot && c.Move.ID == s.Moves[slot].ID {
			why = cmp.Or(why, c.Move.Restarted)
		}
	}
	return why
}
