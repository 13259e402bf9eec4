package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// Memberships lists the members and invites in the state. *statesync.Replica implements it.
type Memberships interface {
	Memberships() []crdt.Membership
	Invites() []crdt.InviteState
}

// Admissions manages owners and invites with the network's root key.
type Admissions interface {
	// AdmitOwner admits an owner, or changes its quota.
	AdmitOwner(ctx context.Context, owner stmt.Key, r AdmitRequest) error
	// RemoveMember removes a key from the network in all its roles.
	RemoveMember(ctx context.Context, key stmt.Key) error
	// RevokeInvite stops further joins. With members, it also removes all who used the invite.
	RevokeInvite(ctx context.Context, invite stmt.Key, members bool) error
	// CreatedInvites lists the invites that this node created, including unused ones.
	CreatedInvites() ([]stmt.InviteBody, error)
}

// RoleRoot is the role of the root key. Package stmt defines the other roles.
const RoleRoot = "root"

// Member describes a key of the network: its roles, its quota and its usage.
type Member struct {
	Key        stmt.Key          `json:"key"`
	Roles      []string          `json:"roles"`      // node, operator, owner, root; empty if removed
	Admissions []MemberAdmission `json:"admissions"` // empty if it needs none, as in an open network
	Removed    bool              `json:"removed"`    // in some or all roles
	CanReturn  bool              `json:"returns"`    // the root key can readmit this removed owner, with its instances
	Quota      Quota             `json:"quota"`
	Usage      Quota             `json:"uses"` // total of its replicas that nodes have claimed, and of their copies
	// CopiesDisk is the part of Usage.Disk that standbys keep. A lower quota takes copies before it stops replicas.
	CopiesDisk uint64 `json:"copies_disk_bytes,omitempty"`
	// Budget is the most memory that its statements may take on a node, and State is what they take.
	// Both are absent without a budget. Only the member and the unix socket get State.
	Budget uint64 `json:"budget_bytes,omitempty"`
	State  uint64 `json:"state_bytes,omitempty"`
	// Fence limits all of its guests.
	Fence fence.Fence `json:"fence,omitzero"`
}

// MemberAdmission describes how a key became a member.
type MemberAdmission struct {
	Role    string     `json:"role"`
	Invite  *stmt.Key  `json:"invite"`  // the key of its invite; null if the root key admitted it
	Expires *time.Time `json:"expires"` // when that invite expires; the member stays
}

// AdmitRequest is POST /v1/members/{key}/admit.
type AdmitRequest struct {
	Role  string `json:"role,omitempty"` // owner or operator; empty means owner
	Quota Quota  `json:"quota,omitzero"`
	// Fence replaces the fence around all of the owner's guests; nil keeps it.
	Fence *fence.Fence `json:"fence,omitempty"`
	// Budget, without the other fields, changes only the budget of a member in any role. 0 lifts it.
	Budget *uint64 `json:"budget_bytes,omitempty"`
}

// InviteInfo describes an invite, which is identified by the key in its ticket.
type InviteInfo struct {
	Invite  stmt.Key   `json:"invite"`
	Roles   []string   `json:"roles"`
	Expires *time.Time `json:"expires"`               // null if unknown
	Quota   Quota      `json:"quota"`                 // for each owner that it admits
	Members []stmt.Key `json:"members"`               // the keys that joined with it
	Revoked bool       `json:"revoked"`               // nobody can join with it any more
	Public  bool       `json:"public"`                // its ticket is meant to be published
	Limit   int        `json:"max_members,omitempty"` // of a public ticket
}

// RevokeRequest is POST /v1/invites/{key}/revoke.
type RevokeRequest struct {
	Members bool `json:"members,omitempty"` // also remove the members that it admitted
}

func (s *server) handleMembers(r *http.Request) (any, error) {
	list, caller := s.listMembers(s.State.View()), CallerOf(r.Context())
	for i, m := range list {
		if caller.Local || caller.Owner == m.Key { // counting all is too much work to do for anybody
			list[i] = s.withState(m)
		}
	}
	return list, nil
}

// MemberStatements is GET /v1/members/{key}/statements: what the holder of the root key must know before
// it signs a change to that key's membership.
type MemberStatements struct {
	Statements [][]byte `json:"statements"`
	State      uint64   `json:"state_bytes,omitempty"` // see Member
	// Copies are those that a revocation of the key must list.
	Copies []stmt.NodeCopies `json:"copies,omitempty"`
}

func (s *server) handleMemberStatements(_ *http.Request, key stmt.Key) (any, error) {
	out := MemberStatements{Statements: [][]byte{}}
	if s.MemberStatements != nil {
		out.Statements = append(out.Statements, s.MemberStatements(key)...)
	}
	if s.CopiesRemovedWith != nil {
		out.Copies = s.CopiesRemovedWith(key)
	}
	if s.StateUsage != nil && s.State.View().Public() {
		out.State = s.StateUsage(key)
	}
	return out, nil
}

func (s *server) withState(m Member) Member {
	if m.Budget > 0 && s.StateUsage != nil {
		m.State = s.StateUsage(m.Key)
	}
	return m
}

// listMembers returns all present and former members. It includes nodes and owners that need no
// admission: in an open network, and where anybody may be an owner.
func (s *server) listMembers(v *crdt.View) []Member {
	all := map[stmt.Key]*Member{}
	member := func(key stmt.Key) *Member {
		if all[key] == nil {
			q, _ := v.Quota(key)
			all[key] = &Member{Key: key, Roles: []string{}, Admissions: []MemberAdmission{}, Quota: Quota(q), Removed: v.Revoked(key), Budget: v.Budget(key)}
		}
		return all[key]
	}
	addRole := func(m *Member, role string) {
		if !slices.Contains(m.Roles, role) {
			m.Roles = append(m.Roles, role)
		}
	}
	if !v.Root().IsZero() {
		addRole(member(v.Root()), RoleRoot)
	}
	for _, m := range s.Memberships.Memberships() {
		out := member(m.Key)
		out.CanReturn, out.Fence = m.Returns, m.Fence
		for _, r := range m.Roles {
			addRole(out, string(r))
		}
		for _, a := range m.Admissions {
			ad := MemberAdmission{Role: string(a.Role)}
			if !a.Invite.IsZero() {
				ad.Invite, ad.Expires = &a.Invite, unixTimeOrNil(a.Expires)
			}
			out.Admissions = append(out.Admissions, ad)
		}
	}
	for _, n := range v.Nodes() {
		addRole(member(n.Key), string(stmt.RoleNode))
	}
	for _, spec := range v.Instances() {
		m := member(spec.Owner)
		if spec.Owner != v.Root() && !slices.Contains(m.Roles, string(stmt.RoleOperator)) {
			addRole(m, string(stmt.RoleOwner))
		}
		m.Usage.addUsage(spec, v.Claims(spec.ID))
		for _, c := range v.Copies(spec.ID) {
			disk := countedDisk(spec, v.Claims(spec.ID), c.Slot)
			if isStandbyCopy(c) && c.Slot < spec.Replicas {
				m.Usage.Disk, m.CopiesDisk = m.Usage.Disk+disk, m.CopiesDisk+disk
			}
		}
	}
	out := make([]Member, 0, len(all))
	for _, m := range all { // any order: sorted below
		slices.Sort(m.Roles)
		out = append(out, *m)
	}
	slices.SortFunc(out, func(a, b Member) int { return a.Key.Compare(b.Key) })
	return out
}

// addUsage adds the replicas of an instance that nodes have claimed.
func (q *Quota) addUsage(spec appspec.Spec, claims []crdt.Claim) {
	slots := map[int]bool{}
	for _, c := range claims {
		if c.Phase != crdt.ClaimDraining && c.Slot < spec.Replicas {
			slots[c.Slot] = true
		}
	}
	if len(slots) == 0 {
		return
	}
	n, need := len(slots), place.Need(spec)
	q.Instances++
	q.Replicas += n
	q.CPUs += n * need.CPUs
	q.Memory += uint64(n) * need.Memory
	for slot := range slots { // any order: a sum
		q.Disk += countedDisk(spec, claims, slot)
	}
}

// countedDisk returns the size that a slot's host reports, or else the spec's.
func countedDisk(spec appspec.Spec, claims []crdt.Claim, slot int) uint64 {
	return cmp.Or(world.ReportedDisk(claims, slot), place.Need(spec).Disk)
}

// findMember returns the current state of one member.
func (s *server) findMember(key stmt.Key) (any, error) {
	for _, m := range s.listMembers(s.State.View()) {
		if m.Key == key {
			return s.withState(m), nil
		}
	}
	return nil, Problemf(ExitNotFound, "%s is not a member of this network", key).WithHint("to list the members: form member ls")
}

func (s *server) handleAdmitMember(r *http.Request, key stmt.Key, req AdmitRequest) (any, error) {
	if err := s.Admissions.AdmitOwner(r.Context(), key, req); err != nil {
		return nil, err
	}
	return s.findMember(key)
}

func (s *server) handleRemoveMember(r *http.Request, key stmt.Key) (any, error) {
	if err := s.Admissions.RemoveMember(r.Context(), key); err != nil {
		return nil, err
	}
	return s.findMember(key)
}

func (s *server) handleInvites(*http.Request) (any, error) { return s.listInvites() }

func (s *server) listInvites() ([]InviteInfo, error) {
	made, err := s.Admissions.CreatedInvites()
	if err != nil {
		return nil, err
	}
	out := []InviteInfo{}
	add := func(b stmt.InviteBody) {
		i := InviteInfo{
			Invite: b.Invite, Roles: []string{}, Quota: Quota(b.Quota), Members: []stmt.Key{}, Expires: unixTimeOrNil(b.Expires), Public: b.Public, Limit: int(b.Limit),
		}
		for _, r := range b.Roles {
			i.Roles = append(i.Roles, string(r))
		}
		out = append(out, i)
	}
	for _, b := range made {
		add(b)
	}
	for _, st := range s.Memberships.Invites() {
		at := slices.IndexFunc(out, func(i InviteInfo) bool { return i.Invite == st.Invite })
		if at < 0 {
			add(st.InviteBody)
			at = len(out) - 1
		}
		out[at].Members = append(out[at].Members, st.Members...)
		out[at].Revoked = st.Ended || len(st.Stopped) > 0
	}
	slices.SortFunc(out, func(a, b InviteInfo) int { return a.Invite.Compare(b.Invite) })
	return out, nil
}

func (s *server) handleRevokeInvite(r *http.Request, key stmt.Key, req RevokeRequest) (any, error) {
	if err := s.Admissions.RevokeInvite(r.Context(), key, req.Members); err != nil {
		return nil, err
	}
	list, err := s.listInvites()
	if err != nil {
		return nil, err
	}
	for _, i := range list {
		if i.Invite == key {
			return i, nil
		}
	}
	return nil, Problemf(ExitNotFound, "no invite %s", key)
}

// Members lists the members of the network.
func (c *Client) Members(ctx context.Context) ([]Member, error) {
	return get[[]Member](ctx, c, "/v1/members")
}

// MemberStatements returns the raw statements that decide about a key's membership.
func (c *Client) MemberStatements(ctx context.Context, key stmt.Key) (MemberStatements, error) {
	return get[MemberStatements](ctx, c, "/v1/members/"+key.String()+"/statements")
}

// AdmitMember admits an owner or changes its quota. It needs the unix socket of a node with the
// root key.
func (c *Client) AdmitMember(ctx context.Context, key stmt.Key, r AdmitRequest) (Member, error) {
	return send[Member](ctx, c, http.MethodPost, "/v1/members/"+key.String()+"/admit", r)
}

// RemoveMember removes a key. It needs the unix socket of a node with the root key.
func (c *Client) RemoveMember(ctx context.Context, key stmt.Key) (Member, error) {
	return send[Member](ctx, c, http.MethodPost, "/v1/members/"+key.String()+"/remove", struct{}{})
}

// Invites lists the invites that members joined with, and those that the node created.
func (c *Client) Invites(ctx context.Context) ([]InviteInfo, error) {
	return get[[]InviteInfo](ctx, c, "/v1/invites")
}

// RevokeInvite stops further joins with an invite. With members, it also removes all who used the
// invite. It needs the unix socket of a node with the root key.
func (c *Client) RevokeInvite(ctx context.Context, invite stmt.Key, members bool) (InviteInfo, error) {
	return send[InviteInfo](ctx, c, http.MethodPost, "/v1/invites/"+invite.String()+"/revoke", RevokeRequest{Members: members})
}
