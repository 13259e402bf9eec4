package crdt

import (
	"cmp"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ClaimStatements returns the raw claims on an instance, and the admissions of their nodes and the
// vouches for them, in dependency order. They prove to anybody which nodes run it, and which keep
// copies of its data. Do not modify the byte slices.
func (s *State) ClaimStatements(id appspec.DocID) [][]byte {
	claims, nodes := s.claimsOn(id)
	vouches, signers := s.vouchStatements([]appspec.DocID{id}, nodes)
	out := s.nodeAdmissions(nodes)
	if len(signers) > 0 {
		out = append(out, s.members.membershipProof(signers...)...)
	}
	return slices.Concat(out, vouches, claims)
}

// ChainStatements returns the statements that prove, given the network's root key, what an instance's
// owner orders and which nodes claim to run it. It includes only the claims that count and that keep
// accepts. It returns nil for an instance that is not live. Do not modify the byte slices.
func (s *State) ChainStatements(id appspec.DocID, keep func(Claim) bool) [][]byte {
	view := s.View()
	spec, ok := view.Instance(id.String())
	if !ok {
		return nil
	}
	var claims [][]byte
	who, counting := []stmt.Key{spec.Owner}, view.Claims(spec.ID)
	for _, r := range slices.SortedFunc(slices.Values(s.byDoc.get(id)), compareRegs) {
		at := slices.IndexFunc(counting, func(c Claim) bool { return c.Node == r.key.node && c.Slot == int(r.key.slot) })
		if at >= 0 && r.key.owner == spec.Owner && keep(counting[at]) {
			claims, who = append(claims, r.raw), append(who, r.key.node)
		}
	}
	vouches, signers := s.vouchStatements([]appspec.DocID{id}, who)
	members := s.members.membershipProof(sortedKeys(append(who, signers...))...)
	return slices.Concat(members, vouches, s.owners[spec.Owner].rawStatements(), s.docs.get(id).rawStatements(), claims)
}

// MeshStatements returns the statements that prove, given the network's root key, with whom an
// owner's devices and replicas may talk. Do not modify the byte slices. In dependency order, they
// are:
//
//   - the admissions and removals of the owner, of the nodes with claims on its instances, of
//     the homes in those claims, and of the keys that vouch for those nodes
//   - up to [MaxRevocations] revocations of other nodes, whose old claims could be replayed
//   - those vouches, if an instance names their key as a host
//   - the owner's owner statements and specs
//   - the claims
func (s *State) MeshStatements(owner stmt.Key) [][]byte {
	var claims, specs [][]byte
	who, instances := []stmt.Key{owner}, slices.SortedFunc(maps.Keys(s.docsOf[owner]), compareDocs)
	for _, id := range instances {
		specs = append(specs, s.docs.get(id).rawStatements()...)
		for _, c := range slices.SortedFunc(slices.Values(s.byDoc.get(id)), compareRegs) {
			if c.key.owner == owner && !c.gone {
				claims, who = append(claims, c.raw), append(who, c.key.node)
				if c.moved {
					who = append(who, c.toClaim().Home.Node)
				}
			}
		}
	}
	vouches, signers := s.vouchStatements(instances, who)
	who = sortedKeys(append(who, signers...))
	return slices.Concat(s.members.membershipProof(who...), s.members.nodeRevocations(who), vouches, s.owners[owner].rawStatements(), specs, claims)
}

// DeviceStatements returns MeshStatements plus the admissions and records of the owner's nodes.
func (s *State) DeviceStatements(owner stmt.Key) [][]byte {
	var nodes []stmt.Key
	for _, d := range s.devicesOf(owner) {
		if d.Node {
			nodes = append(nodes, d.Key)
		}
	}
	for k, op := range s.members.operator { // any order: sorted below
		if op == owner {
			nodes = append(nodes, k)
		}
	}
	nodes = sortedKeys(nodes)
	out := s.MeshStatements(owner)
	for _, k := range nodes[:min(len(nodes), MaxOwnNodes)] {
		if r := s.nodes.get(k); r != nil {
			out = append(append(out, s.members.statementsAbout(k)...), r.raw)
		}
	}
	return out
}

// membershipProof returns the root's wildcard, if there is one, and the member statements about keys.
func (m *memberState) membershipProof(keys ...stmt.Key) (out [][]byte) {
	if m.wildcard.raw != nil {
		out = append(out, m.wildcard.raw)
	}
	for _, key := range keys {
		out = append(out, m.statementsAbout(key)...)
	}
	return out
}

// statementsAbout returns the member statements about key.
func (m *memberState) statementsAbout(key stmt.Key) [][]byte {
	var out [][]byte
	for _, ak := range slices.SortedFunc(maps.Keys(m.admitted[key]), compareAdmits) {
		out = append(out, m.admitted[key][ak].raw)
	}
	for _, role := range []stmt.Role{"", stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner} {
		if r, ok := m.revokes[revokeKey{key, role}]; ok {
			out = append(out, r.raw)
		}
	}
	if r, ok := m.disowned[key]; ok {
		out = append(out, r.raw)
	}
	return out
}

// MaxRevocations is the most revocations of nodes without claims in MeshStatements.
const MaxRevocations = 1024

// nodeRevocations returns the revocations of nodes, except those of the sorted keys in except.
func (m *memberState) nodeRevocations(except []stmt.Key) (out [][]byte) {
	var keys []revokeKey
	for k := range m.revokes {
		if _, known := slices.BinarySearchFunc(except, k.key, stmt.Key.Compare); !known && (k.role == "" || k.role == stmt.RoleNode) {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, func(a, b revokeKey) int {
		return cmp.Or(a.key.Compare(b.key), cmp.Compare(a.role, b.role))
	})
	for _, k := range keys[:min(len(keys), MaxRevocations)] {
		out = append(out, m.revokes[k].raw)
	}
	return out
}

// Lasting returns all stored statements except claims. Claims describe the present, so a saved copy
// would mislead the program that loads it later.
func (s *State) Lasting() [][]byte {
	return lists.Filter(s.Held(), func(raw []byte) bool {
		st, err := stmt.Reread(raw)
		return err == nil && st.Kind != stmt.KindClaim
	})
}

// Concerns reports whether st can be one of owner's MeshStatements, judging by its kind and its
// owner. It does not verify st.
func Concerns(st *stmt.Statement, owner stmt.Key) bool {
	switch st.Kind {
	case stmt.KindMember, stmt.KindVouch:
		return true
	case stmt.KindOwner, stmt.KindSpec:
		return OwnerOf(st) == owner
	case stmt.KindClaim:
		b, err := decodeClaim(st)
		return err == nil && b.Owner == owner
	}
	return false
}

func compareRegs(a, b *claimReg) int {
	return cmp.Or(cmp.Compare(a.key.slot, b.key.slot), a.key.node.Compare(b.key.node), a.key.owner.Compare(b.key.owner))
}

// claimsOn returns the raw claims on an instance, also those that only report a copy, and their nodes without duplicates.
func (s *State) claimsOn(id appspec.DocID) (claims [][]byte, nodes []stmt.Key) {
	list := slices.SortedFunc(slices.Values(s.byDoc.get(id)), func(a, b *claimReg) int {
		return cmp.Or(a.key.node.Compare(b.key.node), cmp.Compare(a.key.slot, b.key.slot), a.key.owner.Compare(b.key.owner))
	})
	for _, c := range list {
		if !c.gone || c.hasCopy {
			claims = append(claims, c.raw)
		}
		nodes = append(nodes, c.key.node)
	}
	return claims, slices.Compact(nodes)
}

// nodeAdmissions returns the statements that admit keys as nodes.
func (s *State) nodeAdmissions(keys []stmt.Key) [][]byte {
	var out [][]byte
	for _, key := range keys {
		for _, ak := range slices.SortedFunc(maps.Keys(s.members.admitted[key]), compareAdmits) {
			if ak.role == stmt.RoleNode {
				out = append(out, s.members.admitted[key][ak].raw)
			}
		}
	}
	return out
}

func compareAdmits(a, b admitKey) int {
	return cmp.Or(cmp.Compare(a.role, b.role), a.invite.Compare(b.invite))
}
