package plan

import (
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// refusalOf asks this node's operator about s. The node's labels may lack some refusals.
func (p *planner) refusalOf(s *appspec.Spec) (reason string, refused bool) {
	if p.Refuses == nil {
		return "", false
	}
	return p.Refuses(s)
}

// ownerShares is what each owner uses on one node.
type ownerShares map[stmt.Key]stmt.Quota

// add counts a replica, or a copy if r has no memory.
func (o ownerShares) add(owner stmt.Key, r crdt.Resources) { o[owner] = withResources(o[owner], r) }

func withResources(q stmt.Quota, r crdt.Resources) stmt.Quota {
	if r.Memory > 0 {
		q.Replicas++
	}
	q.CPUs, q.Memory, q.Disk = q.CPUs+r.CPUs, q.Memory+r.Memory, q.Disk+r.Disk
	return q
}

// sharesByNode returns the shares on every node that has limits.
func (w World) sharesByNode() map[stmt.Key]ownerShares {
	out := map[stmt.Key]ownerShares{}
	for _, n := range w.Nodes {
		if nodelabel.HasLimits(n) {
			out[n.Key] = ownerShares{}
		}
	}
	for i := 0; i < len(w.Instances) && len(out) > 0; i++ {
		s := &w.Instances[i]
		w.eachUse(s, func(node stmt.Key, r crdt.Resources) {
			if shares := out[node]; shares != nil {
				shares.add(s.Owner, withBorrowed(s, r))
			}
		})
	}
	return out
}

// limitReason explains why the limits of n leave no room for need more of an instance. It is empty if
// they do.
func (w World) limitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources) string {
	if !nodelabel.HasLimits(*n) {
		return ""
	}
	if w.shares == nil {
		w.shares = w.sharesByNode()
	}
	return exceededTerm(n, w.shares[n.Key], s.Owner, withBorrowed(s, need))
}

// limitReason is like World.limitReason, but counts this node's own reservations. The VM replaced does
// not count.
func (p *planner) limitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources, replaced string) string {
	if n.Key != p.Self || !nodelabel.HasLimits(*n) {
		return p.World.limitReason(n, s, need)
	}
	shares := ownerShares{}
	for id, r := range p.reserved { // any order: sums
		instance, _, _ := strings.Cut(id, "-")
		owner := p.VMs[id].Owner
		if s := p.World.findSpec(instance); s != nil {
			owner, r = s.Owner, withBorrowed(s, r)
		}
		if id != replaced {
			shares.add(owner, r)
		}
	}
	return exceededTerm(n, shares, s.Owner, withBorrowed(s, need))
}

// exceededTerm checks only the resources of which need has any, so that a copy is not refused for memory.
func exceededTerm(n *crdt.Node, shares ownerShares, owner stmt.Key, need crdt.Resources) string {
	if nodelabel.IsOperatorIn(n.Labels, owner) {
		return ""
	}
	reserve, perOwner := nodelabel.LimitsIn(n.Labels)
	own, others := withResources(shares[owner], need), need
	for k, q := range shares { // any order: sums
		if !nodelabel.IsOperatorIn(n.Labels, k) {
			others = others.Plus(crdt.Resources{CPUs: q.CPUs, Memory: q.Memory, Disk: q.Disk})
		}
	}
	if need.Memory == 0 {
		own.Replicas, own.CPUs, own.Memory, reserve.CPUs, reserve.Memory = 0, 0, 0, 0, 0
	}
	if need.Disk == 0 {
		own.Disk, reserve.Disk = 0, 0
	}
	switch limit := exceededLimit(own, perOwner); {
	case limit != "":
		return "its operator allows one owner " + limit
	case reserve.CPUs > 0 && others.CPUs > (n.Total.CPUs-reserve.CPUs)*CPUOvercommit:
		return "its other CPUs are reserved for its operator"
	case reserve.Memory > 0 && others.Memory+reserve.Memory > n.Total.Memory:
		return "its other memory is reserved for its operator"
	case reserve.Disk > 0 && others.Disk+reserve.Disk > n.Total.Disk:
		return "its other disk space is reserved for its operator"
	}
	return ""
}

// HasRoom reports whether n has room for another replica of s, within its operator's limits.
func (p *planner) HasRoom(n *crdt.Node, s *appspec.Spec) bool {
	return noRoomReason(n, p.UsedBy(n.Key), s) == "" && p.limitReason(n, s, place.Need(*s), "") == ""
}
