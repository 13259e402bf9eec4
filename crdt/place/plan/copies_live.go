package plan

import (
	"cmp"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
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
func (p *copyPlanner) firstHandoverStep(ordered bool) crdt.Handover {
	s := p.spec
	vm, exists := p.VMs[appspec.VMID(p.Instance, p.Slot.Slot)]
	failedAt, hasFailed := p.out.Timers.Copies[CopyTimer{Slot: p.Slot, Kind: timerLiveFailed}]
	switch {
	case !p.status.MovesLive || !exists || vm.Phase == VMStopped || s.Phase == appspec.PhaseStopped:
	case s.IsConfidential():
		p.part.Restarts = "it is confidential"
	case vm.Leased:
		p.part.Restarts = "it has PARTITION fence"
	case !vm.Ready:
		p.part.Restarts = "its VM is not ready"
	case !vm.runs(s):
		p.part.Restarts = "its VM does not run the instance's present release"
	case !ordered && hasFailed && p.Now >= failedAt+liveLimit:
		p.part.Restarts = "its live moves kept failing"
	default:
		return crdt.HandoverLive
	}
	return crdt.HandoverStopping
}

// nextLiveStep returns the step after HandoverLive, or why the move has failed.
func (p *copyPlanner) nextLiveStep(target stmt.Key) (step crdt.Handover, failure string) {
	switch move := p.status.Move; {
	case move.Impossible, move.HandedOver && move.Reason != "":
		p.part.Restarts = move.Reason
		return crdt.HandoverStopping, ""
	case move.HandedOver && p.hasSwitchedFor():
		return crdt.HandoverStopping, "" // the target may have lost the VM, and then boots it
	case move.Reason != "":
		p.copyTimer(CopyTimer{Slot: p.Slot, Kind: timerLiveFailed})
		return 0, "the live move to " + p.World.NodeName(target) + " failed: " + move.Reason
	}
	return crdt.HandoverLive, ""
}

// hasSwitchedFor reports whether the VM has been paused for the target for switchLimit.
func (p *copyPlanner) hasSwitchedFor() bool {
	return p.hasLasted(CopyTimer{Slot: p.Slot, Kind: timerSwitching}, switchLimit)
}

// keepLiveFailure remembers a failed live move for as long as the replica tries to leave.
func (p *copyPlanner) keepLiveFailure() {
	key := CopyTimer{Slot: p.Slot, Kind: timerLiveFailed}
	if _, failed := p.Timers.Copies[key]; failed {
		p.copyTimer(key)
	}
}

// isSwitching reports whether the holder's claim must stay as it was published.
func (p *copyPlanner) isSwitching(h handover) bool {
	return h.step == crdt.HandoverLive && p.hasClaim && !p.status.Holds && !p.hasSwitchedFor()
}

// planArrival defines the VM of a standby that receives its memory, or that has resumed it and waits for
// the voters. The VM does not boot, because only a takeover gives it the disks.
func (p *copyPlanner) planArrival() {
	id := appspec.VMID(p.Instance, p.Slot.Slot)
	if _, exists := p.VMs[id]; !exists && !p.want.Hold {
		p.reserveRoom()
	}
	p.keep[p.spec.Pack] = true
	p.out.VMs = append(p.out.VMs, wantedVM(p.spec, crdt.Claim{Instance: p.Instance, Slot: p.Slot.Slot}))
}

// usageWithout returns this node's usage without the processors and memory of a slot's own VM.
func (p *copyPlanner) usageWithout(slot Slot) crdt.Resources {
	used, own := p.ownUsage, p.reserved[appspec.VMID(slot.Instance, slot.Slot)]
	used.CPUs, used.Memory = used.CPUs-own.CPUs, used.Memory-own.Memory
	return used
}

// describeHandover completes the decision and the first claim of a takeover to which the holder has
// consented. That holder may have given up its claim already.
func (p *copyPlanner) describeHandover(d *Decision, c *crdt.Claim) {
	from := p.data.PartOf(d.Other)
	restarts := cmp.Or(from.Restarts, p.before.Restarts)
	switch _, hasVM := p.VMs[appspec.VMID(p.Instance, p.Slot.Slot)]; {
	case p.before.Prepared != 0 && hasVM && restarts == "":
		d.Silent, d.Reason = 0, "that node has moved it here with its memory"
	case from.Handover != 0 || restarts != "":
		d.Silent, d.Reason = 0, "that node has handed it over"+wording.WithSeparator("; it restarts, because ", restarts)
	}
	if c.Move.ID != "" {
		c.Move.Restarted = restarts
	}
}
