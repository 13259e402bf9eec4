package appspec

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// MaxHosts is the most keys that an Author puts into Spec.Operators, and into Spec.Leaving.
const MaxHosts = 64

// Vouchers returns the keys whose vouches count for the instance: those that it names as hosts, or else
// its owner.
func (s *Spec) Vouchers() []stmt.Key {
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

// A spec that names its hosts requires HostsLabel to be HostsNamed, as every node has it.
const (
	HostsLabel = "formd.hosts"
	HostsNamed = "named"
)

// TrustsOperator reports whether s.Operators includes the nodes that the root key assigns to a key. With
// HostsLabel it does not, or the root key could make any node a host.
func (s *Spec) TrustsOperator(operator stmt.Key) bool {
	return !operator.IsZero() && s.Labels[HostsLabel] == "" && slices.Contains(s.Operators, operator)
}

// Names reports whether s.Operators has a node's key, its operator, or a key in s.Vouches that vouches
// for it. operator is the one that the root key has assigned, or zero.
func (s *Spec) Names(node, operator stmt.Key) bool {
	if len(s.Operators) == 0 {
		return false
	}
	_, vouched := s.VouchFor(node)
	return vouched || slices.Contains(s.Operators, node) || s.TrustsOperator(operator)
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
