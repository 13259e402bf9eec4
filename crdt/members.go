package crdt

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// memberState stores the member statements and the view derived from them.
type memberState struct {
	memberView
	shared    bool // a View refers to the maps of memberView
	forked    bool // another State refers to the maps below
	admitted  map[stmt.Key]map[admitKey]*admission
	perInvite map[stmt.Key]int
	revokes   map[revokeKey]rec
	// disowned has the nodes that one of their operators removed. An entry lasts only while an
	// admission of the node is stored, which limits their number.
	disowned map[stmt.Key]rec
	wildcard rec // zero: none
}

// admitKey identifies an admission of a key; one statement is stored for each. Among the root's
// statements the highest (epoch, seq) wins. Ties, and statements by one invite, go to the lowest
// ID.
type admitKey struct {
	role   stmt.Role
	invite stmt.Key // zero: by the root
}

type admission struct {
	rec
	operator stmt.Key
	quota    stmt.Quota
	fence    fence.Fence
	budget   uint64
	expires  int64 // expiry of the invite in Unix seconds; 0 if the root admitted the key
	ended    bool  // the root has withdrawn the role
	public   bool  // by a public invite, or the root's statement that the network is public
}

// prefers reports whether r replaces old under this key.
func (k admitKey) prefers(r, old rec) bool {
	if k.invite.IsZero() && (r.epoch != old.epoch || r.seq != old.seq) {
		return r.supersedes(old)
	}
	return r.id.Compare(old.id) < 0
}

type revokeKey struct {
	key  stmt.Key
	role stmt.Role // "" = all
}

func (m *memberState) init(open bool) {
	m.open = open
	m.roles, m.revoked = map[stmt.Key][]stmt.Role{}, map[stmt.Key]bool{}
	m.operator, m.quota = map[stmt.Key]stmt.Key{}, map[stmt.Key]stmt.Quota{}
	m.rank, m.budget = map[stmt.Key]uint64{}, map[stmt.Key]uint64{}
	m.admitted, m.perInvite, m.revokes = map[stmt.Key]map[admitKey]*admission{}, map[stmt.Key]int{}, map[revokeKey]rec{}
	m.disowned = map[stmt.Key]rec{}
}

func (m *memberState) isRevoked(key stmt.Key, role stmt.Role) bool {
	_, all := m.revokes[revokeKey{key, ""}]
	_, one := m.revokes[revokeKey{key, role}]
	return all || one
}

// isRemovedForGood reports whether key can never have role again.
func (m *memberState) isRemovedForGood(key stmt.Key, role stmt.Role) bool {
	_, disowned := m.disowned[key]
	return disowned && role == stmt.RoleNode || m.isRevoked(key, role)
}

func (m *memberState) isAdmitted(key stmt.Key, role stmt.Role) bool {
	for ak := range m.admitted[key] { // any order: one is enough
		if ak.role == role {
			return true
		}
	}
	return false
}

// isEnded reports whether the root has withdrawn key's owner role. The owner's statements are still
// stored, and count again as soon as the root readmits it.
func (m *memberState) isEnded(key stmt.Key) bool {
	a := m.admitted[key][admitKey{role: stmt.RoleOwner}]
	return a != nil && a.ended
}

func (m *memberState) hasAnyRole(root, key stmt.Key) bool {
	return m.hasRole(root, key, stmt.RoleNode) || m.hasRole(root, key, stmt.RoleOwner)
}

func (s *State) applyMember(st *stmt.Statement, now time.Time) (bool, error) {
	if s.members.open {
		return false, fmt.Errorf("%w: an open network has no members", stmt.ErrInvalid)
	}
	m, err := stmt.MemberOf(st, s.root)
	if errors.Is(err, stmt.ErrShape) || errors.Is(err, stmt.ErrEncoding) {
		// Only the body is unreadable: a later version may know more forms and roles.
		return false, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	if err != nil {
		return false, err
	}
	switch {
	case m.AnyOwner:
		return s.applyWildcard(m)
	case m.ByOperator:
		return s.applyOperatorRemoval(m)
	case m.Revoked:
		return s.applyRevocation(m)
	default:
		return s.applyAdmission(m, now)
	}
}

func (s *State) applyWildcard(m *stmt.Member) (bool, error) {
	ms := &s.members
	r := recOf(m.Statement)
	if !r.supersedes(ms.wildcard) {
		return false, fmt.Errorf("%w: wildcard", ErrStale)
	}
	s.ids.drop(ms.wildcard.id)
	ms.wildcard, ms.anyQuota = r, m.Quota
	ms.advanceVersion(r.id)
	if ms.anyOwner == !m.Revoked {
		return true, nil
	}
	ms.anyOwner = !m.Revoked
	if ms.anyOwner {
		s.pending.releaseAuthors()
	} else {
		for _, k := range slices.SortedFunc(maps.Keys(s.owners), stmt.Key.Compare) {
			s.evictUnauthorised(k)
		}
		for _, k := range slices.SortedFunc(maps.Keys(s.docsOf), stmt.Key.Compare) {
			s.evictUnauthorised(k)
		}
	}
	return true, nil
}

func (s *State) applyRevocation(m *stmt.Member) (bool, error) {
	ms := &s.members
	k := revokeKey{m.Key, m.Role}
	r := recOf(m.Statement)
	if old, ok := ms.revokes[k]; ok {
		if old.id.Compare(r.id) < 0 {
			return false, fmt.Errorf("%w: revocation of %s", ErrStale, m.Key)
		}
		s.ids.drop(old.id)
	}
	ms.unshareFromForks()
	ms.revokes[k] = r
	ms.advanceVersion(r.id)
	affected := []stmt.Key{m.Key}
	for key, as := range ms.admitted { // any order: sorted below
		for ak := range as { // any order: one is enough
			if ak.invite == m.Key && !m.Key.IsZero() {
				affected = append(affected, key)
				break
			}
		}
	}
	slices.SortFunc(affected, stmt.Key.Compare)
	for _, key := range affected {
		s.dropRevoked(key)
		s.refreshMember(key)
	}
	return true, nil
}

// applyOperatorRemoval removes a node at its operator's request. The statement stays pending until
// the node's admission is known.
func (s *State) applyOperatorRemoval(m *stmt.Member) (bool, error) {
	ms := &s.members
	r := recOf(m.Statement)
	old, known := ms.disowned[m.Key]
	switch {
	case ms.isRevoked(m.Key, stmt.RoleNode), known && old.id.Compare(r.id) <= 0:
		return false, fmt.Errorf("%w: revocation of %s", ErrStale, m.Key)
	case !ms.isAdmitted(m.Key, stmt.RoleNode):
		s.pending.add(waitAuthor(m.Key), m.Statement, true)
		return false, fmt.Errorf("%w: %s", ErrNotMember, m.Key)
	case known:
		s.ids.drop(old.id)
	}
	ms.unshareFromForks()
	ms.disowned[m.Key] = r
	ms.advanceVersion(r.id)
	s.refreshMember(m.Key)
	return true, nil
}

// dropRevoked drops the admissions of key that a revocation has ended.
func (s *State) dropRevoked(key stmt.Key) {
	s.members.unshareFromForks()
	for ak, a := range s.members.admitted[key] { // any order: independent
		if s.members.isAdmissionRevoked(key, ak) {
			s.ids.drop(a.id)
			delete(s.members.admitted[key], ak)
			s.members.perInvite[ak.invite]--
			s.members.countPublic(a, -1)
		}
	}
}

func (m *memberState) isAdmissionRevoked(key stmt.Key, ak admitKey) bool {
	return m.isRevoked(key, ak.role) || (!ak.invite.IsZero() && m.isRevoked(ak.invite, ""))
}

func (s *State) applyAdmission(m *stmt.Member, now time.Time) (bool, error) {
	ms := &s.members
	ak := admitKey{m.Role, m.Invite}
	if ms.isAdmissionRevoked(m.Key, ak) {
		return false, fmt.Errorf("%w: %s or its invite is revoked", ErrStale, m.Key)
	}
	r := recOf(m.Statement)
	old := ms.admitted[m.Key][ak]
	switch {
	case m.Public && len(r.raw) > maxPublicAdmission:
		return false, fmt.Errorf("%w: admission of %d bytes by a public invite", stmt.ErrInvalid, len(r.raw))
	case old != nil && !ak.prefers(r, old.rec):
		return false, fmt.Errorf("%w: %s is admitted already", ErrStale, m.Key)
	case old == nil && m.Expires != 0 && !now.IsZero() && m.Expires <= now.Unix():
		return false, fmt.Errorf("%w: the invite of %s expired at %s, and this node's clock shows %s", stmt.ErrExpired, m.Key,
			time.Unix(m.Expires, 0).UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case old == nil && !m.Invite.IsZero() && !now.IsZero() && ms.isRevoked(m.Invite, m.Role):
		return false, fmt.Errorf("%w: the invite of %s was revoked", stmt.ErrExpired, m.Key)
	case old == nil && !m.Invite.IsZero() && ms.perInvite[m.Invite] >= s.limits.inviteLimit(m.Limit, now):
		return false, fmt.Errorf("%w: %d members by one invite", ErrQuota, ms.perInvite[m.Invite])
	}
	ms.unshareFromForks()
	if old != nil {
		s.ids.drop(old.id)
	} else {
		ms.perInvite[m.Invite]++
	}
	if ms.admitted[m.Key] == nil {
		ms.admitted[m.Key] = map[admitKey]*admission{}
	}
	a := &admission{rec: r, operator: m.Operator, quota: m.Quota, fence: m.Fence, budget: m.Budget, expires: m.Expires, ended: m.Ended, public: m.Public}
	ms.admitted[m.Key][ak] = a
	ms.countPublic(old, -1)
	ms.countPublic(a, 1)
	ms.advanceVersion(r.id)
	s.refreshMember(m.Key)
	return true, nil
}

// advanceVersion adds an accepted statement to the hash behind View.Admissions.
func (m *memberState) advanceVersion(id stmt.ID) {
	m.version = sha256.Sum256(append(m.version[:], id[:]...))
}

// quotaOf joins the quotas of the admissions that make key an owner. It uses the root's admissions
// if there are any, else those by invites.
func (m *memberState) quotaOf(key stmt.Key) stmt.Quota {
	var direct, invited []stmt.Quota
	for ak, a := range m.admitted[key] { // any order: Join is commutative
		switch {
		case ak.role == stmt.RoleNode:
		case ak.invite.IsZero():
			direct = append(direct, a.quota)
		default:
			invited = append(invited, a.quota)
		}
	}
	if len(direct) == 0 {
		direct = invited
	}
	var q stmt.Quota
	for i, o := range direct {
		if i == 0 {
			q = o
		}
		q = q.Join(o)
	}
	return q
}

// unshareFromViews copies the maps of memberView if a View refers to them.
func (m *memberState) unshareFromViews() {
	if m.shared {
		m.roles, m.revoked = maps.Clone(m.roles), maps.Clone(m.revoked)
		m.operator, m.quota = maps.Clone(m.operator), maps.Clone(m.quota)
		m.rank, m.budget = maps.Clone(m.rank), maps.Clone(m.budget)
		m.shared = false
	}
}

// refreshMember recomputes key's roles, and then applies or evicts its statements to match.
func (s *State) refreshMember(key stmt.Key) {
	ms := &s.members
	ms.unshareFromForks()
	ms.unshareFromViews()
	r, disowned := ms.disowned[key]
	if disowned && !ms.isAdmitted(key, stmt.RoleNode) {
		s.ids.drop(r.id)
		delete(ms.disowned, key)
		disowned = false
	}
	var roles []stmt.Role
	var operator stmt.Key
	ended := ms.isEnded(key)
	delete(ms.rank, key)
	for ak, a := range ms.admitted[key] { // any order: the highest operator, the lowest rank, roles sorted below
		if r, ok := ms.rank[key]; !ok || a.rank() < r {
			ms.rank[key] = a.rank()
		}
		if ak.role == stmt.RoleNode && operator.Compare(a.operator) < 0 {
			operator = a.operator // if the root named several, all replicas pick the highest
		}
		out := disowned
		if ak.role != stmt.RoleNode {
			out = ended || a.ended
		}
		if !out && !slices.Contains(roles, ak.role) {
			roles = append(roles, ak.role)
		}
	}
	slices.Sort(roles)
	ms.roles[key] = roles
	if len(roles) == 0 {
		delete(ms.roles, key)
	}
	ms.operator[key] = operator
	if operator.IsZero() {
		delete(ms.operator, key)
	}
	ms.quota[key] = ms.quotaOf(key)
	if ended || ms.quota[key] == (stmt.Quota{}) { // the stmt.Nothing of an ended admission is no quota
		delete(ms.quota, key)
	}
	if ms.budget[key] = ms.budgetOf(key); ms.budget[key] == 0 || key == s.root {
		delete(ms.budget, key)
	}
	wasRevoked := ms.revoked[key]
	delete(ms.revoked, key)
	if ended {
		ms.revoked[key] = true
	}
	for _, role := range []stmt.Role{"", stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner} {
		if _, ok := ms.revokes[revokeKey{key, role}]; ok || disowned {
			ms.revoked[key] = true
		}
	}
	s.dirtyNode[key] = struct{}{}
	for d := range s.docsOf[key] { // any order: a set
		s.dirtyInst[d] = struct{}{} // the owner's instances may appear or disappear
	}
	s.refreshDevices(key)
	s.dirtyBases = s.dirtyBases || wasRevoked || ms.revoked[key] || len(s.baseNames[key]) > 0
	s.evictUnauthorised(key)
	s.enforceBudget(key, stmt.ID{})
	s.pending.releaseWaiting(waitAuthor(key))
}

// evictUnauthorised removes every statement that key is no longer allowed to make. Unless key was
// revoked permanently, the statements become pending, within the limits. The order of member
// statements then does not matter.
func (s *State) evictUnauthorised(key stmt.Key) {
	var out [][]byte
	if s.nodes.get(key) != nil && s.checkRole(key, stmt.KindNode) != nil {
		n := s.nodes.get(key)
		out = append(out, n.raw)
		s.ids.drop(n.id)
		s.nodes.delete(key)
		s.dirtyNode[key] = struct{}{}
	}
	if s.checkRole(key, stmt.KindClaim) != nil {
		s.Remember(key) // if the node is readmitted, peers send its statements again
		for _, c := range slices.Clone(s.byNode.get(key)) {
			out = append(out, c.raw)
			s.dropClaim(c.key)
		}
	}
	if s.checkRole(key, stmt.KindBase) != nil {
		out = append(out, s.removeVouches(key)...)
		for _, name := range s.baseNames[key] {
			out = append(out, s.bases[baseKey{key, name}].raw)
			s.dropBase(baseKey{key, name})
		}
	}
	if s.checkRole(key, stmt.KindPublish) != nil {
		out = append(out, s.dropPublications(key, func(int) bool { return true })...)
		out = append(out, s.dropSealed(key, func(int) bool { return true })...)
	}
	slices.SortFunc(out, bytes.Compare) // which statements fit in pending must not depend on map order
	if s.checkRole(key, stmt.KindSpec) != nil {
		s.dropRecords(key, func(*recordPart) bool { return true }) // if the owner returns, anti-entropy brings them back
		out = append(out, s.removeOwner(key)...)
	}
	for _, raw := range out {
		st, err := stmt.Peek(raw, s.network) // the signature was verified on arrival
		if err == nil && !s.members.isRemovedForGood(key, roleOf(st.Kind)) {
			s.pending.add(waitAuthor(key), st, st.Author != key)
		}
	}
}

// KnowsOtherNodes reports whether any node but self is a member or has a node record.
func (s Local) KnowsOtherNodes(self stmt.Key) bool {
	for key, roles := range s.members.roles { // any order: one is enough
		if key != self && slices.Contains(roles, stmt.RoleNode) {
			return true
		}
	}
	for key := range s.nodes.all() { // any order: one is enough
		if key != self {
			return true
		}
	}
	return false
}
