package plan

import (
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// refusalOf asks this node's operator about s. The node's labels may lack some refusals.
func (p *planner) refusalOf(s *appspec.Spec) (reason string, refused bool) {
	if p.Refuses == nil {
		return "", false
	}
	return p.Refuses(s)
}

// limitReason is like World.LimitReason, but counts this node's own reservations. The VM replaced does
// not count.
func (p *planner) limitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources, replaced string) string {
	if n.Key != p.Self || !nodelabel.HasLimits(*n) {
		return p.World.LimitReason(n, s, need)
	}
	shares := world.OwnerShares{}
	for id, r := range p.reserved { // any order: sums
		instance, _, _ := strings.Cut(id, "-")
		owner := p.VMs[id].Owner
		if s := p.World.FindSpec(instance); s != nil {
			owner, r = s.Owner, world.WithBorrowed(s, r)
		}
		if id != replaced {
			shares.Add(owner, r)
		}
	}
	return world.ExceededTerm(n, shares, s.Owner, world.WithBorrowed(s, need))
}

// HasRoom reports whether n has room for another replica of s, within its operator's limits.
func (p *planner) HasRoom(n *crdt.Node, s *appspec.Spec) bool {
	return world.NoRoomReason(n, p.UsedBy(n.Key), s) == "" && p.limitReason(n, s, place.Need(*s), "") == ""
}

// acceptsOwner reports whether this node's operator lets s run here.
func (p *planner) acceptsOwner(s *appspec.Spec) bool {
	_, refused := p.refusalOf(s)
	return !refused && (p.Accepts == nil || p.Accepts(s.Owner))
}
