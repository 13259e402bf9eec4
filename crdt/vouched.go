package crdt

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// A base name can outlive the node that published it: the revocation of the node lists the names
// that still count. All other names go with the node, which removes a hostile publisher's names.

// vouchedBases returns the base names of removed nodes that every revocation of the node lists.
func (s *State) vouchedBases() []Base {
	ms := &s.members
	listed := map[stmt.Key][][]stmt.BaseBody{} // by node, one list per revocation
	note := func(key stmt.Key, r rec) {
		m, _ := memberBodyOf(r) // it was decoded on arrival
		listed[key] = append(listed[key], m.Bases)
	}
	for k, r := range ms.revokes { // any order: an intersection
		if k.role == "" || k.role == stmt.RoleNode {
			note(k.key, r)
		}
	}
	for key, r := range ms.disowned { // any order: as above
		note(key, r)
	}
	out := []Base{}
	for key, lists := range listed { // any order: the caller sorts
		for i, b := range lists[0] {
			if b.Name == "" || len(b.Name) > stmt.MaxBaseName || b.CID == "" || len(b.CID) > stmt.MaxBaseName || s.bases[baseKey{key, b.Name}] != nil ||
				slices.ContainsFunc(lists[0][:i], func(o stmt.BaseBody) bool { return o.Name == b.Name }) ||
				slices.ContainsFunc(lists[1:], func(l []stmt.BaseBody) bool { return !slices.Contains(l, b) }) {
				continue
			}
			out = append(out, Base{Publisher: key, Name: b.Name, CID: b.CID})
		}
	}
	return out
}

// BasesOf returns a node's first stmt.MaxBases base names, for a revocation that preserves them.
func (v *View) BasesOf(node stmt.Key) []stmt.BaseBody {
	var out []stmt.BaseBody
	for _, b := range v.bases {
		if b.Publisher == node && len(out) < stmt.MaxBases {
			out = append(out, stmt.BaseBody{Name: b.Name, CID: b.CID})
		}
	}
	return out
}

// ForgetNode is like RevokeNode, but the node's base names in bases still count afterwards.
func (r *Replica) ForgetNode(ctx context.Context, key stmt.Key, bases []stmt.BaseBody) error {
	return r.signMember(ctx, stmt.MemberBody{Key: key, Role: stmt.RoleNode, Revoked: true, Bases: bases}, 0, 0)
}
