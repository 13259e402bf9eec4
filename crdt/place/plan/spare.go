package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// planSpare keeps a copy of the pack of s on this node, if it is one of the instance's spares.
func (p *planner) planSpare(s *appspec.Spec, claims []crdt.Claim, runs bool) {
	if runs || p.self == nil || !p.acceptsOwner(s) || world.UnsupportedReason(s) != "" || p.survey.IsWhollyOverQuota(s) {
		return
	}
	if p.planStandbyNeeds(s) {
		return
	}
	if slices.Contains(p.World.SpareNodes(s, claims), p.Self) {
		p.fetchSparePack(s.Pack)
		p.out.Spare = append(p.out.Spare, s.ID)
		if world.ActiveSpec(s).Replicas == 1 {
			p.out.Standby = append(p.out.Standby, s.ID)
		}
	}
}

// fetchSparePack keeps a pack on this node. While any node is dead, the fetch counts against the
// takeover budget, because this node may be replacing the dead one as a spare.
func (p *planner) fetchSparePack(pack string) {
	if bytes, _ := p.fetchCost(pack); bytes > 0 && len(p.World.Dead) > 0 {
		if !p.isDue(p.repairDue(false, pack)) {
			p.keep[pack] = true
			return
		}
		p.chargeRepair(false, pack)
	}
	p.fetchPack(pack, false)
}
