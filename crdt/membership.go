package crdt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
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
	Members []stmt.Key  // the keys that it admitted, sorted
	Stopped []stmt.Role // the roles that it no longer admits to, sorted
	Ended   bool        // it was revoked together with its members
}

// Memberships returns every key that was ever admitted or removed, sorted, except keys of invites.
func (r *Replica) Memberships() []Membership {
	r.mu.Lock()
	defer r.mu.Unlock()
	ms := &r.state.members
	all := map[stmt.Key]*Membership{}
	of := func(key stmt.Key) *Membership {
		if all[key] == nil {
			all[key] = &Membership{Key: key, Roles: ms.roles[key], Removed: ms.revoked[key], Returns: ms.isEnded(key)}
		}
		return all[key]
	}
	for key, as := range ms.admitted { // any order: sorted below
		for ak, a := range as { // any order: as above
			if m := of(key); !a.ended {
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

func memberBodyOf(r rec) (m stmt.MemberBody, err error) {
	st, err := stmt.Reread(r.raw)
	if err != nil {
		return m, err
	}
	return m, stmt.Unmarshal(st.Body, &m)
}

// Invites returns the used and the revoked invites, sorted by key. An unused invite is known only
// to its creator.
func (r *Replica) Invites() []InviteState {
	r.mu.Lock()
	defer r.mu.Unlock()
	ms := &r.state.members
	all := map[stmt.Key]*InviteState{}
	of := func(key stmt.Key) *InviteState {
		if all[key] == nil {
			all[key] = &InviteState{InviteBody: stmt.InviteBody{Invite: key}}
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
				if body, err := r.inviteOf(a.rec); err == nil {
					inv.InviteBody = body
				}
			}
			if !slices.Contains(inv.Members, key) {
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
func (r *Replica) inviteOf(a rec) (inv stmt.InviteBody, err error) {
	st, err := stmt.Reread(a.raw)
	if err != nil {
		return inv, err
	}
	via, err := stmt.Peek(st.Via, r.cfg.Network)
	if err != nil {
		return inv, err
	}
	return inv, stmt.Unmarshal(via.Body, &inv)
}

// AdmitOwner admits key as an owner with quota q, and also as an operator if role is RoleOperator.
// It overrides the root's earlier statements about key, including EndOwner, and every invite. It
// returns ErrStale for a permanently revoked key. This node must have the root key.
func (r *Replica) AdmitOwner(ctx context.Context, key stmt.Key, role stmt.Role, q stmt.Quota) error {
	held := r.rootAdmissions(key)
	says := []stmt.MemberBody{{Key: key, Role: stmt.RoleOwner, Quota: q}}
	if a := held[stmt.RoleOperator]; role == stmt.RoleOperator || a != nil && !a.ended {
		says = append(says, stmt.MemberBody{Key: key, Role: stmt.RoleOperator, Quota: q})
	}
	return r.submitAsRoot(ctx, held, says...)
}

// EndOwner withdraws key's owner and operator roles, however it got them. Its instances stop, but
// its statements stay stored for a later AdmitOwner. This node must have the root key.
func (r *Replica) EndOwner(ctx context.Context, key stmt.Key) error {
	held := r.rootAdmissions(key)
	return r.submitAsRoot(ctx, held, endOwnerBodies(key, held)...)
}

func endOwnerBodies(key stmt.Key, held map[stmt.Role]*admission) []stmt.MemberBody {
	says := []stmt.MemberBody{{Key: key, Role: stmt.RoleOwner, Ended: true, Quota: stmt.Nothing}}
	if held[stmt.RoleOperator] != nil { // otherwise older versions would apply the operator's quota
		says = append(says, stmt.MemberBody{Key: key, Role: stmt.RoleOperator, Ended: true, Quota: stmt.Nothing})
	}
	return says
}

func (r *Replica) rootAdmissions(key stmt.Key) map[stmt.Role]*admission {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[stmt.Role]*admission{}
	for ak, a := range r.state.members.admitted[key] { // any order: a map
		if ak.invite.IsZero() {
			out[ak.role] = a
		}
	}
	return out
}

// submitAsRoot signs and submits admissions of one key that supersede the stored ones.
func (r *Replica) submitAsRoot(ctx context.Context, held map[stmt.Role]*admission, says ...stmt.MemberBody) error {
	raws, err := r.signAll(held, says)
	if err != nil {
		return err
	}
	_, err = r.Submit(ctx, raws...)
	return err
}

func (r *Replica) signAll(held map[stmt.Role]*admission, says []stmt.MemberBody) (raws [][]byte, err error) {
	if r.cfg.RootKey == nil {
		return nil, errNoRoot
	}
	for _, m := range says {
		var epoch, seq uint64
		if a := held[m.Role]; a != nil {
			epoch, seq = a.epoch, a.seq
		}
		raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m, nil, epoch, seq+1)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		raws = append(raws, raw)
	}
	return raws, nil
}

// StopInvite stops an invite from admitting more keys; its members stay. Older versions keep
// accepting the invite until it expires. This node must have the root key.
func (r *Replica) StopInvite(ctx context.Context, invite stmt.Key) error {
	for _, role := range []stmt.Role{stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner} {
		if err := r.signMember(ctx, stmt.MemberBody{Key: invite, Role: role, Revoked: true, OfInvite: true}, 0, 0); err != nil {
			return err
		}
	}
	return nil
}

// RevokeInvite revokes an invite and removes the members that it admitted. A node stays if the root
// or another invite also admitted it. Owners are removed as by EndOwner. This node must have the
// root key.
func (r *Replica) RevokeInvite(ctx context.Context, invite stmt.Key) error {
	var raws [][]byte
	for _, inv := range r.Invites() {
		if inv.Invite != invite {
			continue
		}
		for _, key := range inv.Members {
			if !r.View().OwnerAllowed(key) {
				continue
			}
			held := r.rootAdmissions(key)
			more, err := r.signAll(held, endOwnerBodies(key, held))
			if err != nil {
				return err
			}
			raws = append(raws, more...)
		}
	}
	if _, err := r.Submit(ctx, raws...); err != nil {
		return err
	}
	return r.signMember(ctx, stmt.MemberBody{Key: invite, Revoked: true, OfInvite: true}, 0, 0)
}
