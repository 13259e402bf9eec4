package plan

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// nextHandovers returns, for each draining node, the slot that it hands over next. A node is
// emptied one replica at a time: each is ready elsewhere before the next one starts. A slot that no
// node can take, or whose new replica is unhealthy, does not block the others.
func (p *planner) nextHandovers() map[stmt.Key]Slot {
	draining := p.World.DrainingNodes()
	if len(draining) == 0 {
		return nil
	}
	served := map[stmt.Key][]crdt.Claim{}
	specs := map[string]*appspec.Spec{}
	for _, node := range draining {
		served[node] = nil
	}
	for i := range p.World.Instances {
		s := world.ActiveSpec(&p.World.Instances[i])
		specs[s.ID] = s
		for _, c := range p.World.Claims[s.ID] {
			if list, drains := served[c.Node]; drains && c.Ready && c.Slot < s.Replicas && world.IsRunnable(s) {
				served[c.Node] = append(list, c)
			}
		}
	}
	out := map[stmt.Key]Slot{}
	for node, claims := range served { // any order: entries are independent
		slices.SortFunc(claims, compareSlots)
		for _, c := range claims {
			if p.canHandOver(specs[c.Instance], c.Slot) {
				out[node] = Slot{c.Instance, c.Slot}
				break
			}
		}
	}
	return out
}

// canHandOver reports whether another node is starting a slot of a draining node, or could claim
// it.
func (p *planner) canHandOver(s *appspec.Spec, slot int) bool {
	claims := p.World.Claims[s.ID]
	if h := p.World.SlotHolders(s, claims, slot); len(h) > 0 {
		return !h[0].Ready && h[0].Phase != crdt.ClaimUnhealthy
	}
	return slices.ContainsFunc(p.survey.FindVacancies(s, claims), func(v world.Vacancy) bool { return v.Slot == slot && len(v.Turns) > 0 })
}

// awaitsEarlierHandover reports whether a vacant slot is served by a draining node that must hand
// over another slot first.
func (p *planner) awaitsEarlierHandover(s *appspec.Spec, claims []crdt.Claim, slot int) bool {
	return slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		next, drains := p.handovers[c.Node]
		return drains && c.Slot == slot && c.Ready && next != (Slot{s.ID, slot})
	})
}
