package plan

import (
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// countsVoters reports whether the partition contract of s depends on a majority of voters.
func countsVoters(s *appspec.Spec) bool {
	return s.Partition == appspec.PartitionStopMinority || s.Partition == appspec.PartitionFence
}

// contractRefusal explains why the partition contract of s cannot be kept. It is empty if it can.
func contractRefusal(s *appspec.Spec) string {
	switch {
	case s.Partition == "" || s.Partition == appspec.PartitionKeep:
		return ""
	case !countsVoters(s):
		return fmt.Sprintf("partition contract %q is not known to this version", s.Partition)
	case len(s.Voters) == 0:
		return fmt.Sprintf("partition contract %s needs voters, and none are signed", s.Partition)
	}
	return ""
}

// minorityReason is not empty if this node sees at most half of the voters of s. No replica of s
// may start here then.
func (w World) minorityReason(s *appspec.Spec) string {
	if !countsVoters(s) {
		return ""
	}
	seen := lists.Filter(s.Voters, func(k stmt.Key) bool { return w.Seen[k] })
	return tooFewVotersReason(len(seen), s)
}

// lostMajorityReason is not empty if at least half of the voters of s are known to be dead or gone.
// A running replica must stop then. Unlike in minorityReason, a voter that has not answered yet
// counts as alive; otherwise a restart of this node would stop its replicas.
func (w World) lostMajorityReason(s *appspec.Spec) string {
	if !countsVoters(s) {
		return ""
	}
	absent := lists.Filter(s.Voters, w.isAbsent)
	return tooFewVotersReason(len(s.Voters)-len(absent), s)
}

func tooFewVotersReason(seen int, s *appspec.Spec) string {
	if 2*seen > len(s.Voters) {
		return ""
	}
	return fmt.Sprintf("sees %d of %d voters", seen, len(s.Voters))
}

func (w World) hasClaim(s *appspec.Spec, node stmt.Key) bool {
	return slices.ContainsFunc(w.Claims[s.ID], func(c crdt.Claim) bool { return c.Node == node })
}

// isStoppedByMinority reports whether the node of c stopped the replica because it sees too few
// voters. Such a claim does not hold the slot: a node that sees the majority takes over, as from a
// failed replica.
func isStoppedByMinority(s *appspec.Spec, c crdt.Claim) bool {
	return countsVoters(s) && s.Phase != appspec.PhaseStopped && c.Phase == crdt.ClaimStopped && !isRefused(c)
}

// mustHaltReason explains why the partition contract forbids running the replica of c here. It is
// empty if the replica may run.
func (p *planner) mustHaltReason(s *appspec.Spec, c crdt.Claim) string {
	if s.Phase == appspec.PhaseStopped {
		return ""
	}
	if vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]; exists && vm.Phase != VMStopped {
		return p.World.lostMajorityReason(s)
	}
	return p.World.minorityReason(s)
}

// Isolated returns the VMs that a node wants while its state is not synchronised. All VMs stay as
// they are, except that those under stop-minority stop when the majority of voters is lost. (Leased
// VMs pause when their lease ends.) It returns nil if no VM has to stop.
func Isolated(w World, self stmt.Key, vms map[string]VMStatus) []VM {
	halt := map[string]bool{}
	for i := range w.relevantInstances(self) {
		s := &w.Instances[i]
		for _, c := range w.Claims[s.ID] {
			id := appspec.VMID(c.Instance, c.Slot)
			if c.Node == self && s.Partition == appspec.PartitionStopMinority && w.lostMajorityReason(s) != "" {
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
