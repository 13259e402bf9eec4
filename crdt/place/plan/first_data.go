package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// takeBackForFirstData raises the generation of c above the holder's, if only the VM of c has data. It reports whether it
// did. Data that is merely assumed does not count, or a guest that never gives a last word could never move.
func (p *planner) takeBackForFirstData(s *appspec.Spec, c *crdt.Claim, holder crdt.Claim) bool {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	hasData := vm.Written == codes.WrittenData && !vm.IsWrittenAssumed && vm.Incarnation == appspec.Incarnation(s, s.Pack)
	isHolderEmpty := world.IsKnownToLackData(holder) || holder.Written == "" && !holder.Ready
	if !world.HasOnlyItsDisk(s) || !hasData || !isHolderEmpty || c.Generation < s.RestoreFloor(c.Slot) || holder.Generation >= crdt.MaxGeneration-1 {
		return false
	}
	back := *c
	back.Generation, back.Written = (holder.Generation+1)|1, vm.Written // odd: has the data; see takeback.go
	if !p.World.HoldsSlot(s, back) {
		return false
	}
	if holder.Move.ID != "" && holder.Move.Failed == "" && back.Move.Failed != "" {
		back.Move.Failed = world.MoveRefusal(s, true)
	}
	*c = back
	return true
}

// awaitLastWord stops the VM of a claim that was just released, and keeps its disk in place until it has stopped.
func (p *planner) awaitLastWord(s *appspec.Spec, c crdt.Claim) {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	if world.HasOnlyItsDisk(s) && vm.Written != "" && vm.Written != codes.WrittenData && vm.Phase != VMStopped && vm.Phase != VMFailed {
		p.keep[c.Pack] = true
		p.out.VMs = append(p.out.VMs, unchangedVM(c, vm, false))
	}
}

// A replica without copies may leave its node while its claim shows no data. But its guest reports data only some time
// after the write, and serves until the new replica is ready. So the old node keeps its claim and the disk until the
// VM has stopped, and the guest has looked once more. If the disk has data by then, the slot returns to it.
