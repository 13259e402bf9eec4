package plan

import (
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// planOrphans releases the VMs and claims of instances that no longer exist.
func (p *planner) planOrphans() {
	live := p.World.InstanceExists()
	p.oldClaims = p.World.Own(p.Self)
	for _, c := range p.oldClaims {
		if !live(c.Instance) {
			p.releaseClaim(c, codes.Released, removalReason(p.World, c))
		}
	}
	p.planOrphanParts(live)
	for _, id := range sortedKeys(p.VMs) {
		if !p.out.Timers.Known[id] && !p.World.VMDeleted(id, p.VMs[id].Owner) {
			p.planStrayVM(id)
		}
	}
}

// knownVMs returns the VMs whose instance is known, or was known earlier.
func (t Timers) knownVMs(w world.World, self stmt.Key, vms map[string]VMStatus) map[string]bool {
	live, own := w.InstanceExists(), map[string]bool{}
	for _, c := range w.Own(self) {
		own[c.Instance] = true
	}
	out := map[string]bool{}
	for id := range vms {
		if instance, _, _ := strings.Cut(id, "-"); live(instance) || own[instance] || t.Known[id] {
			out[id] = true
		}
	}
	return out
}

// strayTime is how long a node keeps a VM whose instance it has never known, unless the owner
// deleted it. Such a node has lost its state, and its peers may restore it. The time starts again
// when the node restarts.
const strayTime = 24 * time.Hour

func (p *planner) planStrayVM(id string) {
	end := firstSeen(p.Timers.Stray, p.out.Timers.Stray, id, p.Now) + strayTime
	if p.isDue(end) {
		delete(p.out.Timers.Stray, id)
		return
	}
	p.out.VMs = append(p.out.VMs, unclaimedVM(id, p.VMs[id], true))
}

// unclaimedVM keeps a VM as it is, without reference to a claim. It stops the VM unless MayRun.
func unclaimedVM(id string, vm VMStatus, mayRun bool) VM {
	return VM{ID: id, Run: mayRun && vm.Phase != VMStopped, Incarnation: vm.Incarnation, Restart: vm.Restart, Keep: true}
}
