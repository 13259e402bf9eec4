package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// KeyKeeperMemory is the memory of a key keeper, in bytes. That small VM holds the keys of one owner's
// confidential instances, so that their replicas can start while the owner is away.
const KeyKeeperMemory = 256 << 20

// KeyDuty is a confidential instance whose key a key keeper on this node should hold.
type KeyDuty struct {
	Instance string
	Pack     string // the key keeper boots from this pack's base
	HasRoom  bool   // for one more key keeper of the instance's owner
}

// planKeyDuties lists the instances for this node's key keepers, and fetches their packs.
func (p *planner) planKeyDuties() {
	if p.self == nil || p.self.Labels[nodelabel.Confidential] == "" {
		return
	}
	for i := range p.World.Instances {
		s := &p.World.Instances[i]
		isAllowed := p.World.MayKeepKeys(s, p.Self) && p.acceptsOwner(s) && world.UnsupportedReason(s) == "" && !p.survey.IsWhollyOverQuota(s)
		if !isAllowed || !slices.Contains(p.World.KeyKeepers(s), p.Self) {
			continue
		}
		duty, need := KeyDuty{Instance: s.ID, Pack: s.Pack}, crdt.Resources{Memory: KeyKeeperMemory}
		if world.WhyUndoneElsewhere(s, p.World.Claims[s.ID]) != "" { // the release's base may be what fails
			duty.Pack = s.Fallback.Pack
		}
		duty.HasRoom = max(p.ownUsage.Memory, p.reservedTotal.Memory)+need.Memory <= p.self.Total.Memory && p.limitReason(p.self, s, need, "") == ""
		p.fetchSparePack(duty.Pack)
		p.out.KeyDuties = append(p.out.KeyDuties, duty)
	}
}

// isLockedOut reports whether a confidential guest waits for its key or for another disk. That is no fault of its
// release or its node, and the owner can end the wait at any time.
func (vm VMStatus) isLockedOut() bool {
	return vm.Phase != VMFailed && (vm.Why.Code == codes.AwaitsKey || vm.Why.Code == codes.OlderDisk)
}
