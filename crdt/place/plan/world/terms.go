package world

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// OwnerShares is what each owner uses on one node.
type OwnerShares map[stmt.Key]stmt.Quota

// Add counts a replica, or a copy if r has no memory.
func (o OwnerShares) Add(owner stmt.Key, r crdt.Resources) { o[owner] = withResources(o[owner], r) }

func withResources(q stmt.Quota, r crdt.Resources) stmt.Quota {
	if r.Memory > 0 {
		q.Replicas++
	}
	q.CPUs, q.Memory, q.Disk = q.CPUs+r.CPUs, q.Memory+r.Memory, q.Disk+r.Disk
	return q
}

// sharesByNode returns the shares on every node that has limits.
func (w World) sharesByNode() map[stmt.Key]OwnerShares {
	out := map[stmt.Key]OwnerShares{}
	for _, n := range w.Nodes {
		if nodelabel.HasLimits(n) {
			out[n.Key] = OwnerShares{}
		}
	}
	for i := 0; i < len(w.Instances) && len(out) > 0; i++ {
		s := &w.Instances[i]
		w.eachUse(s, func(node stmt.Key, r crdt.Resources) {
			if shares := out[node]; shares != nil {
				shares.Add(s.Owner, WithBorrowed(s, r))
			}
		})
	}
	return out
}

// LimitReason explains why the limits of n leave no room for need more of an instance. It is empty if
// they do.
func (w World) LimitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources) string {
	if !nodelabel.HasLimits(*n) {
		return ""
	}
	if w.shares == nil {
		w.shares = w.sharesByNode()
	}
	return ExceededTerm(n, w.shares[n.Key], s.Owner, WithBorrowed(s, need))
}

// ExceededTerm checks only the resources of which need has any, so that a copy is not refused for memory.
func ExceededTerm(n *crdt.Node, shares OwnerShares, owner stmt.Key, need crdt.Resources) string {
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

// WithBorrowed returns what a replica or a copy of s with the size r counts for an operator's limits.
func WithBorrowed(s *appspec.Spec, r crdt.Resources) crdt.Resources {
	need := place.Need(*s)
	if r.Memory > 0 && s.Sleeps() {
		r.CPUs, r.Memory = max(r.CPUs, need.CPUs), max(r.Memory, need.Memory)
	} else if r.Memory > 0 && s.BorrowedMemory() > 0 {
		r.Memory = max(r.Memory, s.MemoryBytes)
	}
	return r
}
