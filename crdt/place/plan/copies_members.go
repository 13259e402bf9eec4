package plan

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ReplaceAfter is how long a standby or voter may be away before its holder replaces it. A reboot
// therefore copies nothing, unless it leaves no standby at all.
const ReplaceAfter = 10 * time.Minute

// chooseMembers sets the standbys and voters that a holder wants. target is the node that the replica
// moves to, or zero. It gets a copy in addition to the others.
func (p *copyPlanner) chooseMembers(target stmt.Key) {
	if !p.spec.HasCopies() {
		p.want.Voters = []stmt.Key{p.Self}
		return
	}
	standbys := p.chooseStandbys(p.survey.AllowedStandbys(p.spec, p.Slot.Slot), target)
	p.want.Standbys, p.want.Voters = standbys, p.chooseVoters(standbys)
	if !target.IsZero() && !slices.Contains(standbys, target) {
		p.want.Standbys = append(standbys[:min(len(standbys), appspec.MaxCopies-2)], target)
	}
}

// chooseStandbys returns up to n standbys. Present ones stay. One that is away for long, is stuck, is
// draining or has become too small stays only if no other node can replace it. So do all, if all are out.
func (p *copyPlanner) chooseStandbys(n int, target stmt.Key) []stmt.Key {
	var chosen, weak []stmt.Key
	for _, k := range p.presentMembers(crdt.WantedStandby, p.status.Standbys) {
		node, hasCopy := p.World.NodeRecord(k), p.data.PartOf(k).HasCopy || slices.Contains(p.status.Standbys, k)
		switch {
		case !world.KeepsCopies(node) || p.World.IsDataExcluded(p.spec, node):
		case !hasCopy && (k == target || !p.mayGetCopy(p.spec, node)):
		case p.isLongAway(k) || p.isStalled(k) || node.Draining || p.World.IneligibleReason(node, p.spec) != "":
			weak = append(weak, k)
		default:
			chosen = append(chosen, k)
		}
	}
	if firstLive := slices.IndexFunc(chosen, func(k stmt.Key) bool { return !p.World.IsOut(k) }); firstLive < 0 {
		chosen, weak = nil, append(chosen, weak...)
	} else if firstLive >= n { // a surplus copy, as after a move
		chosen, weak = slices.Clone(chosen[firstLive:]), slices.Concat(chosen[:firstLive], weak)
	}
	for len(chosen) < n {
		k, found := p.bestNewMember(p.spec, chosen, func(node *crdt.Node) bool {
			return !slices.Contains(weak, node.Key) && p.mayGetCopy(p.spec, node)
		})
		if !found {
			break
		}
		chosen = append(chosen, k)
	}
	chosen = append(chosen, weak...)
	for i := 0; i < len(p.World.Nodes) && len(chosen) < n; i++ { // a node that cannot run the VM still saves the data
		if node := &p.World.Nodes[i]; node.Key != p.Self && !slices.Contains(chosen, node.Key) && p.World.MayKeepData(p.spec, node) && p.mayGetCopy(p.spec, node) {
			chosen = append(chosen, node.Key)
		}
	}
	return slices.Clip(chosen[:min(len(chosen), n)])
}

// presentMembers returns the other nodes that have a role, those that were wanted for it first. listed
// are the record's nodes in that role.
func (p *copyPlanner) presentMembers(role crdt.CopyRoles, listed []stmt.Key) []stmt.Key {
	peers := p.before.Peers
	if len(peers) == 0 {
		peers = p.data.Peers()
	}
	all := append(world.PeersWith(peers, role), listed...)
	for _, c := range p.data.Parts {
		if role == crdt.WantedStandby && c.Copy.HasCopy {
			all = append(all, c.Node)
		}
	}
	return lists.Filter(lists.Unique(all), func(k stmt.Key) bool { return k != p.Self })
}

// mayGetCopy reports whether a node could become a new standby now.
func (p *copyPlanner) mayGetCopy(s *appspec.Spec, n *crdt.Node) bool {
	need := crdt.Resources{Disk: place.Need(*s).Disk}
	takesCopies := world.KeepsCopies(n) && p.World.IsAvailable(n) && !n.Full && !nodelabel.Unwritable(n.Labels)
	return takesCopies && p.UsedBy(n.Key).Disk+need.Disk <= n.Total.Disk && p.World.LimitReason(n, s, need) == ""
}

func (p *copyPlanner) isLongAway(k stmt.Key) bool {
	since, dead := p.World.Dead[k]
	return dead && p.isDue(since+ReplaceAfter)
}

// isStalled reports whether a standby has received nothing for ReplaceAfter, for example because its
// disk is full.
func (p *copyPlanner) isStalled(k stmt.Key) bool {
	state := world.PeerIn(p.status.Peers, k).State
	return (state == crdt.CopyBehind || state == crdt.CopyLost) && !p.World.IsDead(k) && p.hasLasted(CopyTimer{p.Slot, timerStalled, k}, ReplaceAfter)
}

// bestNewMember returns the node that may run s and passes able, and best complements this node and
// chosen: first one in this node's region, then one in the least used failure domain, then by rank.
func (p *copyPlanner) bestNewMember(s *appspec.Spec, chosen []stmt.Key, able func(*crdt.Node) bool) (best stmt.Key, found bool) {
	domains, region := map[place.Domain]int{}, ""
	if p.self != nil {
		region = world.BelievedCandidate(s, p.self).Region
	}
	for _, k := range append([]stmt.Key{p.Self}, chosen...) {
		if n := p.World.NodeRecord(k); n != nil {
			domains[place.DomainOf(world.BelievedCandidate(s, n))]++
		}
	}
	lowest := 0
	for i := range p.World.RankedNodes(s, func(n *crdt.Node) bool { return n.Key != p.Self && !slices.Contains(chosen, n.Key) && able(n) }) {
		n := &p.World.Nodes[i]
		cost := domains[place.DomainOf(world.BelievedCandidate(s, n))]
		if world.BelievedCandidate(s, n).Region != region {
			cost += appspec.MaxCopies
		}
		if !found || cost < lowest {
			best, lowest, found = n.Key, cost, true
		}
		if cost == 0 {
			break
		}
	}
	return best, found
}

// chooseVoters returns this node and an even number of others: the standbys first, then present voters,
// then any node that the owner permits. A voter needs no capacity.
func (p *copyPlanner) chooseVoters(standbys []stmt.Key) []stmt.Key {
	n := 3
	switch {
	case len(standbys) == 0:
		n = 1
	case p.spec.WantedCopies() == appspec.MaxCopies:
		n = appspec.MaxCopies
	}
	voters, present := []stmt.Key{p.Self}, p.presentMembers(crdt.WantedVoter, p.status.Voters)
	add := func(node *crdt.Node) {
		if len(voters) == n || !world.KeepsCopies(node) || slices.Contains(voters, node.Key) || !p.World.IsNamed(p.spec, node) {
			return
		}
		if slices.Contains(present, node.Key) && !p.isLongAway(node.Key) || !p.World.IsDead(node.Key) && !node.Full && !nodelabel.Unwritable(node.Labels) {
			voters = append(voters, node.Key)
		}
	}
	for _, k := range slices.Concat(standbys, present) {
		add(p.World.NodeRecord(k))
	}
	if len(voters) < n {
		for i := range p.World.RankedNodes(p.spec, p.World.IsAvailable) {
			add(&p.World.Nodes[i])
			if len(voters) == n {
				break
			}
		}
	}
	for i := 0; i < len(p.World.Nodes) && len(voters) < n; i++ {
		add(&p.World.Nodes[i])
	}
	if len(voters)%2 == 0 {
		return voters[:len(voters)-1]
	}
	return voters
}
