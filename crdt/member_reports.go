package crdt

import (
	"cmp"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// Membership describes one key's standing in the network.
type Membership struct {
	Key        stmt.Key
	Roles      []stmt.Role // sorted; empty if the key is not a member
	Admissions []Admission // the root's first, then by expiry of the invite
	// Removed means that the root, or the node's operator, has removed the key or one of its roles.
	Removed bool
	// Returns means that the root can readmit the removed owner, which restores its instances.
	Returns bool
	// Fence limits all guests of an owner. It outlasts a removal.
	Fence fence.Fence
}

// Admission is the reason why a key has a role.
type Admission struct {
	Role    stmt.Role
	Invite  stmt.Key // zero: the root admitted the key itself
	Expires int64    // expiry of the invite, in Unix seconds
}

// InviteState describes an invite that has been used or revoked.
type InviteState struct {
	stmt.InviteBody
	Members    []stmt.Key  // the keys that it admitted, sorted
	Admissions int         // a key in two roles has two
	Stopped    []stmt.Role // the roles that it no longer admits to, sorted
	Ended      bool        // it was revoked together with its members
}

func memberBodyOf(r rec) (m stmt.MemberBody, err error) {
	st, err := stmt.Reread(r.raw)
	if err != nil {
		return m, err
	}
	return m, stmt.Unmarshal(st.Body, &m)
}

// Memberships returns every key that was ever admitted or removed, sorted, except keys of invites.
func (s Local) Memberships() []Membership {
	ms := &s.members
	all := map[stmt.Key]*Membership{}
	of := func(key stmt.Key) *Membership {
		if all[key] == nil {
			all[key] = &Membership{Key: key, Roles: ms.roles[key], Removed: ms.revoked[key], Returns: ms.isEnded(key), Fence: ms.fenceOf(key)}
		}
		return all[key]
	}
	for key, as := range ms.admitted { // any order: sorted below
		if key == s.root {
			continue // it needs no admission
		}
		for ak, a := range as { // any order: as above
			m := of(key)
			if !a.ended {
				m.Admissions = append(m.Admissions, Admission{Role: ak.role, Invite: ak.invite, Expires: a.expires})
			}
		}
	}
	for k, rev := range ms.revokes { // any order: sorted below
		if body, err := memberBodyOf(rev); err == nil && !body.OfInvite {
			of(k.key)
		}
	}
	out := make([]Membership, 0, len(all))
	for _, m := range all { // any order: sorted below
		slices.SortFunc(m.Admissions, func(a, b Admission) int {
			return cmp.Or(cmp.Compare(a.Expires, b.Expires), cmp.Compare(a.Role, b.Role), a.Invite.Compare(b.Invite))
		})
		out = append(out, *m)
	}
	slices.SortFunc(out, func(a, b Membership) int { return a.Key.Compare(b.Key) })
	return out
}

// Invites returns the used and the revoked invites, sorted by key. An unused invite is known only
// to its creator.
func (s Local) Invites() []InviteState {
	ms := &s.members
	all := map[stmt.Key]*InviteState{}
	of := func(key stmt.Key) *InviteState {
		if all[key] == nil {
			all[key] = &InviteState{Invite: key}
		}
		return all[key]
	}
	for key, as := range ms.admitted { // any order: sorted below
		for ak, a := range as { // any order: as above
			if ak.invite.IsZero() {
				continue
			}
			inv := of(ak.invite)
			if inv.Expires == 0 {
				if body, err := s.inviteOf(a.rec); err == nil {
					inv.InviteBody = body
				}
			}
			if inv.Admissions++; len(inv.Members) == 0 || inv.Members[len(inv.Members)-1] != key {
				inv.Members = append(inv.Members, key)
			}
		}
	}
	for k, rev := range ms.revokes { // any order: sorted below
		body, err := memberBodyOf(rev)
		switch {
		case err != nil || !body.OfInvite && all[k.key] == nil:
		case k.role == "":
			of(k.key).Ended = true
		default:
			of(k.key).Stopped = append(of(k.key).Stopped, k.role)
		}
	}
	out := make([]InviteState, 0, len(all))
	for _, key := range slices.SortedFunc(maps.Keys(all), stmt.Key.Compare) {
		slices.SortFunc(all[key].Members, stmt.Key.Compare)
		slices.Sort(all[key].Stopped)
		out = append(out, *all[key])
	}
	return out
}

// inviteOf returns the invite that an admission carries.
func (s *State) inviteOf(a rec) (inv stmt.InviteBody, err error) {
	st, err := stmt.Reread(a.raw)
	if err != nil {
		return inv, err
	}
	via, err := stmt.Peek(st.Via, s.network)
	if err != nil {
		return inv, err
	}
	return inv, stmt.Unmarshal(via.Body, &inv)
}

// MemberStatements returns what decides about one key's membership: the wildcard, the root's statements
// about itself, the key's admissions and revocations, and the base names that it has published.
func (s Local) MemberStatements(key stmt.Key) (out [][]byte) {
	out = s.members.membershipProof(lists.Unique([]stmt.Key{s.root, key})...)
	for _, name := range s.baseNames[key] {
		out = append(out, s.bases[baseKey{key, name}].raw)
	}
	return out
}

// RootAdmission is the root's latest statement about one role of a key.
type RootAdmission struct {
	Epoch, Seq uint64
	Ended      bool // the root has withdrawn the role
	Fence      fence.Fence
}

// RootAdmissions returns the admissions of key that the root signed itself.
func (s Local) RootAdmissions(key stmt.Key) map[stmt.Role]RootAdmission {
	out := map[stmt.Role]RootAdmission{}
	for ak, a := range s.members.admitted[key] { // any order: a map
		if ak.invite.IsZero() {
			out[ak.role] = RootAdmission{a.epoch, a.seq, a.ended, a.fence}
		}
	}
	return out
}

// Revocation returns the raw statement that bars key, or the invite (if not zero), from the node role.
func (s Local) Revocation(key, invite stmt.Key) []byte {
	ms := &s.members
	for _, k := range []revokeKey{{key, ""}, {key, stmt.RoleNode}} {
		if held, ok := ms.revokes[k]; ok {
			return held.raw
		}
	}
	if held, ok := ms.disowned[key]; ok {
		return held.raw
	}
	if invite.IsZero() {
		return nil
	}
	for _, k := range []revokeKey{{invite, ""}, {invite, stmt.RoleNode}} {
		if held, ok := ms.revokes[k]; ok {
			return held.raw
		}
	}
	return nil
}
