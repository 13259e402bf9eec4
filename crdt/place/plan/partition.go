package plan

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// mustHaltReason explains why the partition contract forbids running the replica of c here. It is
// empty if the replica may run.
func (p *planner) mustHaltReason(s *appspec.Spec, c crdt.Claim) string {
	if s.Phase == appspec.PhaseStopped {
		return ""
	}
	if vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists && vm.Phase != VMStopped {
		return p.World.LostMajorityReason(s)
	}
	return p.World.MinorityReason(s)
}

// Isolated returns the VMs that a node wants while its state is not synchronised. All VMs stay as
// they are, except that those under stop-minority stop when the majority of voters is lost. (Leased
// VMs pause when their lease ends.) It returns nil if no VM has to stop.
func Isolated(w world.World, self stmt.Key, vms map[string]VMStatus) []VM {
	halt := map[string]bool{}
	for i := range w.RelevantInstances(self) {
		s := &w.Instances[i]
		for _, c := range w.Claims[s.ID] {
			id := appspec.VMID(c.Instance, c.Slot)
			if c.Node == self && s.Partition == appspec.PartitionStopMinority && w.LostMajorityReason(s) != "" {
				halt[id] = vms[id].Phase != "" && vms[id].Phase != VMStopped
			}
		}
	}
	if !slices.Contains(slices.Collect(maps.Values(halt)), true) {
		return nil
	}
	var out []VM
	for _, id := range sortedKeys(vms) {
		out = append(out, unclaimedVM(id, vms[id], !halt[id]))
	}
	return out
}

// haltForMinority stops the VM of a claim, and keeps its disk, until the node sees a majority
// again. It leaves a leased VM alone. That VM pauses when its lease ends, and resumes if no node
// has taken over by the time the voters are back.
func (p *planner) haltForMinority(s *appspec.Spec, c crdt.Claim, why string) {
	if c.Phase == crdt.ClaimFailed {
		p.keepFailedClaim(c)
		return
	}
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	p.keep[c.Pack], p.keep[s.Pack] = true, true
	if exists && vm.Leased && vm.Phase != VMStopped && s.Partition == appspec.PartitionFence {
		p.requestLease(s, c)
		p.retainVM(c, vm, codes.NoMajority, why)
		if o := &p.out.Claims[len(p.out.Claims)-1]; o.Phase == crdt.ClaimUnhealthy {
			o.Phase = crdt.ClaimStopped
		}
		return
	}
	p.stopVM(s, c, vm, exists)
	o := &p.out.Claims[len(p.out.Claims)-1]
	if o.Reason != "" {
		setReason(o, codes.Stopping, o.Reason+": "+why)
	} else {
		setReason(o, codes.NoMajority, why)
	}
}
