package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// MaxHosts is the most keys that an Author puts into Spec.Operators, and into Spec.Leaving.
const MaxHosts = 64

// vouchers returns the keys whose vouches count for the instance: those that it names as hosts, or else
// its owner.
func (s *Spec) vouchers() []stmt.Key {
	if len(s.Operators) == 0 {
		return []stmt.Key{s.Owner}
	}
	return s.Operators
}

// VouchFor returns the first vouch for a node in s.Vouches that is not withdrawn.
func (s *Spec) VouchFor(node stmt.Key) (Vouch, bool) {
	for _, list := range s.Vouches {
		if v, has := list.For(node); has && !v.Withdrawn {
			return v, true
		}
	}
	return Vouch{}, false
}

// A spec that requires HostsLabel to be HostsNamed runs only on nodes that know vouches.
const (
	HostsLabel = "formd.hosts"
	HostsNamed = "named"
)

// trustsOperator reports whether s.Operators includes the nodes that the root key assigns to a key. With
// HostsLabel it does not, or the root key could make any node a host.
func (s *Spec) trustsOperator(operator stmt.Key) bool {
	return !operator.IsZero() && s.Labels[HostsLabel] == "" && slices.Contains(s.Operators, operator)
}

// Names reports whether s.Operators has a node's key, its operator, or a key in s.Vouches that vouches
// for it. operator is the one that the root key has assigned, or zero.
func (s *Spec) Names(node, operator stmt.Key) bool {
	if len(s.Operators) == 0 {
		return false
	}
	_, vouched := s.VouchFor(node)
	return vouched || slices.Contains(s.Operators, node) || s.trustsOperator(operator)
}

// MayRun reports whether the claims of a node count for an instance. The node must be a member. If the
// spec names hosts, the node must be one of them, or be leaving and still be needed.
func (v *View) MayRun(spec *Spec, node stmt.Key) bool {
	if !v.IsMember(node, stmt.RoleNode) {
		return false
	}
	if len(spec.Operators) == 0 || slices.Contains(spec.Leaving, node) && !v.hasHandedOver(spec) {
		return true
	}
	// The spec may come from an Author, which knows no vouches.
	return spec.trustsOperator(v.OperatorOf(node)) || slices.ContainsFunc(spec.Operators, func(k stmt.Key) bool {
		vouch, has := v.VouchesBy(k).For(node)
		return k == node || has && !vouch.Withdrawn
	})
}

// LeavingTag identifies a change of hosts in claims. It is never 0. Each such change begins an epoch, so a claim from an
// earlier one between the same nodes does not count.
func (s *Spec) LeavingTag() uint64 {
	text := fmt.Appendf(nil, "%d %d ", s.Epoch, len(s.Operators))
	for _, k := range slices.Concat(s.Operators, s.Leaving) {
		text = append(text, k[:]...)
	}
	return hashToTag(string(text))
}

// hasHandedOver reports whether each slot has a named host that no longer needs the leaving ones.
func (v *View) hasHandedOver(spec *Spec) bool {
	iv, ok := v.insts.get(spec.ID)
	if !ok || iv.spec == nil {
		return false
	}
	slots, tag := spec.Replicas, spec.LeavingTag()
	if spec.Partition == PartitionFence { // the others are standbys
		slots = min(slots, 1)
	}
	for slot := range slots {
		if !slices.ContainsFunc(iv.claims, func(c Claim) bool {
			return c.Slot == slot && c.Release.Left == tag && iv.spec.Names(c.Node, v.OperatorOf(c.Node))
		}) {
			return false
		}
	}
	return slots > 0
}

// Stranded returns the claims on an instance that no longer count because a vouch was withdrawn while
// their nodes had its data.
func (v *View) Stranded(id string) (out []Claim) {
	iv, ok := v.insts.get(id)
	if !ok || iv.spec == nil || len(iv.spec.Operators) == 0 || len(iv.spec.Vouches) == 0 {
		return nil
	}
	for _, c := range iv.claims {
		hadIt := func(list Vouches) bool {
			vouch, _ := list.For(c.Node)
			return slices.ContainsFunc(vouch.Had, func(d DocID) bool { return d.String() == id })
		}
		if !v.MayRun(iv.spec, c.Node) && slices.ContainsFunc(iv.spec.Vouches, hadIt) {
			out = append(out, c)
		}
	}
	return out
}
