package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

// A replica without copies may leave its node while its claim shows no data. But its guest reports data only some time
// after the write, and serves until the new replica is ready. So the old node keeps its claim and the disk until the
// VM has stopped, and the guest has looked once more. If the disk has data by then, the slot returns to it.

// hasOnlyItsDisk reports whether a slot has no other place for data than the disk of its VM.
func hasOnlyItsDisk(s *appspec.Spec) bool { return !KeepsData(s.Labels, s.Env) && !s.HasCopies() }

// takeBackForFirstData raises the generation of c above the holder's, if only the VM of c has data. It reports whether it
// did. Data that is merely assumed does not count, or a guest that never gives a last word could never move.
func (p *planner) takeBackForFirstData(s *appspec.Spec, c *crdt.Claim, holder crdt.Claim) bool {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	hasData := vm.Written == codes.WrittenData && !vm.IsWrittenAssumed && vm.Incarnation == appspec.Incarnation(s, s.Pack)
	isHolderEmpty := isKnownToLackData(holder) || holder.Written == "" && !holder.Ready
	if !hasOnlyItsDisk(s) || !hasData || !isHolderEmpty || c.Generation < s.RestoreFloor(c.Slot) || holder.Generation >= crdt.MaxGeneration-1 {
		return false
	}
	back := *c
	back.Generation, back.Written = (holder.Generation+1)|1, vm.Written // odd: has the data; see takeback.go
	if !p.World.holdsSlot(s, back) {
		return false
	}
	if holder.Move.ID != "" && holder.Move.Failed == "" && back.Move.Failed != "" {
		back.Move.Failed = MoveRefusal(s, true)
	}
	*c = back
	return true
}

// awaitLastWord stops the VM of a claim that was just released, and keeps its disk in place until it has stopped.
func (p *planner) awaitLastWord(s *appspec.Spec, c crdt.Claim) {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	if hasOnlyItsDisk(s) && vm.Written != "" && vm.Written != codes.WrittenData && vm.Phase != VMStopped && vm.Phase != VMFailed {
		p.keep[c.Pack] = true
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
	}
}

// mayTakeBack reports whether another node than the holder's still stops the slot's VM, whose disk may turn out to have data.
func (w World) mayTakeBack(s *appspec.Spec, claims []crdt.Claim, holder crdt.Claim) bool {
	for _, c := range claims {
		if c.Slot == holder.Slot && c.Node != holder.Node && c.Phase == crdt.ClaimDraining && !w.isDead(c.Node) {
			return hasOnlyItsDisk(s)
		}
	}
	return false
}
