package plan

import (
	"cmp"
	"fmt"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// reportDisks puts the sizes of this node's VMs into its claims on s, if a quota needs them.
func (p *planner) reportDisks(s *appspec.Spec, claims []crdt.Claim) {
	for i := range claims {
		c := &claims[i]
		vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
		if p.World.DiskLimit(s.Owner) == 0 {
			c.Disk = 0
		} else if exists {
			c.Disk = cmp.Or(vm.Size.Disk, c.Disk)
		}
	}
}

// keptDiskRefusal refuses a release that fits by its spec, but not with the larger disk or volumes that its VM keeps.
// It reserves the room otherwise. The pack must be complete.
func (p *planner) keptDiskRefusal(s *appspec.Spec, c *crdt.Claim) string {
	grown, why := p.judgeKeptDisks(s, *c)
	if why != "" {
		p.markUndone(s, c, why)
		return why
	}
	return p.tryReserve(grown, *c)
}

// judgeKeptDisks returns s with the size to which its release would enlarge a replica, and why that is over the quota.
func (p *planner) judgeKeptDisks(s *appspec.Spec, c crdt.Claim) (grown *appspec.Spec, why string) {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	asks, volumes := place.Need(*s).Disk, p.Packs[s.Pack].VolumeBytes
	disk := asks - min(asks, volumes)
	if vm.Incarnation == appspec.Incarnation(s, s.Pack) {
		disk = max(disk, vm.DiskBytes)
	}
	if volumes > 0 {
		volumes = max(volumes, vm.VolumeBytes)
	}
	if disk+volumes <= max(asks, vm.Size.Disk) {
		return s, ""
	}
	grown = new(*s)
	grown.DiskBytes = disk + volumes
	if most, bounded := p.World.MostDisk(s, c.Slot); bounded && grown.DiskBytes > most {
		why = fmt.Sprintf("%sits disk and volumes never shrink, so they would have %s, and %s are allowed",
			world.ReasonOverQuota, wording.FormatGiB(grown.DiskBytes), wording.FormatGiB(most))
	}
	return grown, why
}
