package stmt

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/formthefog/formation/internal/fence"
)

// Role is a set of permissions of a member.
type Role string

// The roles. RoleOperator includes RoleOwner.
const (
	RoleNode     Role = "node"     // runs instances, publishes node and claim registers
	RoleOperator Role = "operator" // administers nodes
	RoleOwner    Role = "owner"    // owns instances
)

func (r Role) isValid() bool { return r == RoleNode || r == RoleOperator || r == RoleOwner }

// Errors of membership and session checks.
var (
	// ErrAuthority means that a statement is validly signed, but its author may not make it.
	ErrAuthority = errors.New("stmt: author has no authority for this statement")
	// ErrExpired means that an invite or a session has expired.
	ErrExpired = errors.New("stmt: expired")
)

// MemberBody is the body of a [KindMember] statement. It has one of three forms:
//
//   - Admission: Key and Role. The author is the root, or an invite key with the root's invite in
//     Via.
//   - Revocation: Key, Revoked, and the withdrawn Role ("" for all). The author is the root. It
//     overrides all admissions, earlier or later. Revoking an invite key revokes the keys that it
//     admitted. A node's operator may revoke its RoleNode, with the node's operator statement in
//     Via.
//   - Wildcard: AnyOwner and RoleOwner, without Key. The author is the root. It gives RoleOwner to
//     every key that is not revoked. The latest by (Epoch, Seq) counts, and Revoked ends it.
type MemberBody struct {
	Key      Key  `cbor:"key,omitzero"`
	Role     Role `cbor:"role,omitempty"`
	AnyOwner bool `cbor:"any,omitempty"`
	Revoked  bool `cbor:"revoked,omitempty"`
	// Operator is the node's operator, for Spec.Operators. It counts only in the root's statements.
	Operator Key `cbor:"operator,omitzero"`
	// Quota limits the admitted owner, or every owner that only the wildcard admits. It counts only
	// in the root's statements; an admission by invite gets the invite's quota.
	Quota Quota `cbor:"quota,omitzero"`
	// Ended turns the root's admission of an owner into a removal. While this statement is the
	// latest, Key is not an owner, whatever else admits it; its statements stay stored. The format
	// requires the Quota Nothing with it.
	Ended bool `cbor:"ended,omitempty"`
	// OfInvite marks Key as an invite key in a revocation by the root. With a Role, the invite
	// stops admitting to that role, but its members stay.
	OfInvite bool `cbor:"invite,omitempty"`
	// Bases, in the revocation of a node, lists up to MaxBases of its base names that still count.
	// It is nil if there are none. The pointer keeps MemberBody a comparable type.
	Bases *[]BaseBody `cbor:"bases,omitempty"`
	// Had, in the revocation of a node or an invite, lists the copies that the removed nodes had. It is
	// nil if there are none.
	Had *[]NodeCopies `cbor:"had,omitempty"`
	// Public, in the root's admission of its own key as an owner, makes the network public.
	Public bool `cbor:"public,omitempty"`
	// Budget is the most memory, in bytes, that the statements of Key may take on a node; 0 means no
	// budget. Like Quota, it counts only in the root's statements.
	Budget uint64 `cbor:"budget,omitempty"`
	// Fence, in the root's admission of an owner, limits all of that owner's guests. Set it with WithFence.
	Fence       fence.Fence `cbor:"fence,omitzero"`
	FencedQuota Quota       `cbor:"fencedquota,omitzero"`
}

// WithFence returns m with a fence, which may be zero. The quota moves to FencedQuota, from where MemberOf takes it.
// The signed Quota is Nothing, so a node that cannot read the fence runs no instance.
func (m MemberBody) WithFence(f fence.Fence) MemberBody {
	if !f.IsZero() && m.Role != RoleNode {
		m.Fence, m.FencedQuota, m.Quota = f, m.Quota, Nothing
	}
	return m
}

// WithBases returns m with this list of base names, which may be empty.
func (m MemberBody) WithBases(bases []BaseBody) MemberBody {
	m.Bases = nil
	if len(bases) > 0 {
		m.Bases = &bases
	}
	return m
}

// NodeCopies names the replicas of which a node has a copy.
type NodeCopies struct {
	Node Key `cbor:"node" json:"node"`
	// Slots has nine bytes for each replica: the first eight of its instance's ID, and its slot.
	Slots []byte `cbor:"slots" json:"slots"`
}

// WithCopies returns m with this list of copies, which may be empty.
func (m MemberBody) WithCopies(had []NodeCopies) MemberBody {
	m.Had = nil
	if len(had) > 0 {
		m.Had = &had
	}
	return m
}

// MaxBases is the most base names in a revocation.
const MaxBases = 16

// Nothing is the smallest quota. No instance fits it.
var Nothing = Quota{Instances: 1, Replicas: 1, CPUs: 1, Memory: 1, Disk: 1}

// Quota limits what one owner may run in a network. A zero field is unlimited.
type Quota struct {
	Instances int    `cbor:"instances,omitempty"`
	Replicas  int    `cbor:"replicas,omitempty"` // this and the next fields are totals of all instances
	CPUs      int    `cbor:"cpus,omitempty"`     // virtual CPUs
	Memory    uint64 `cbor:"mem,omitempty"`      // bytes
	Disk      uint64 `cbor:"disk,omitempty"`     // bytes
}

// Join returns the looser limit of each field. That is the quota of an owner with two admissions.
func (q Quota) Join(o Quota) Quota {
	return Quota{
		Instances: looserLimit(q.Instances, o.Instances), Replicas: looserLimit(q.Replicas, o.Replicas),
		CPUs: looserLimit(q.CPUs, o.CPUs), Memory: looserLimit(q.Memory, o.Memory), Disk: looserLimit(q.Disk, o.Disk),
	}
}

// Within reports whether q allows nothing that o does not.
func (q Quota) Within(o Quota) bool { return q.Join(o) == o }

func looserLimit[T int | uint64](a, b T) T {
	if a == 0 || b == 0 {
		return 0
	}
	return max(a, b)
}

func (q Quota) checkShape() error {
	if q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0 {
		return fmt.Errorf("%w: quota %+v", ErrShape, q)
	}
	return nil
}

// InviteBody is the body of a [KindInvite] statement. The root lets the key Invite admit keys to
// Roles until Expires. Each admitted owner gets Quota.
type InviteBody struct {
	Invite  Key    `cbor:"invite"`
	Roles   []Role `cbor:"roles"`
	Expires int64  `cbor:"expires"` // Unix seconds
	Quota   Quota  `cbor:"quota,omitzero"`
	// Public marks an invite whose ticket is published, so that anybody can join.
	Public bool `cbor:"public,omitempty"`
	// Budget is the MemberBody.Budget of each key that the invite admits.
	Budget uint64 `cbor:"budget,omitempty"`
	// Limit is how many admissions the invite may make; 0 means the nodes' default.
	Limit uint32 `cbor:"limit,omitempty"`
}

// MaxOperators is the most operators that a node can name.
const MaxOperators = 8

// OperatorBody is the body of a [KindOperator] statement. Its author, a node, names the keys that
// run it and may remove it from the network permanently.
type OperatorBody struct {
	Keys []Key `cbor:"keys"` // 1 to MaxOperators, strictly ascending
}

// Member is a checked member statement. In an admission by an invite, Quota, Public and Budget
// are the invite's.
type Member struct {
	MemberBody
	Statement  *Statement
	Invite     Key   // the admitting invite key; zero for the root
	Expires    int64 // expiry of the invite in Unix seconds; 0 for the root
	Limit      int   // InviteBody.Limit of the invite
	ByOperator bool  // a revocation by an operator of the node
}

// NewInvite returns the root's statement that delegates to the invite key derived from seed (32
// bytes). It ignores i.Invite.
func NewInvite(root ed25519.PrivateKey, net NetworkID, seed []byte, i InviteBody) ([]byte, error) {
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%w: invite seed of %d bytes", ErrShape, len(seed))
	}
	i.Invite = KeyOf(ed25519.NewKeyFromSeed(seed))
	return SignBody(root, Statement{Kind: KindInvite, Network: net}, i)
}

// SignMember signs a member statement. priv is the root key, with a nil via, or an invite or
// operator key, with its raw delegation in via. epoch and seq order the root's wildcards and
// admissions.
func SignMember(priv ed25519.PrivateKey, net NetworkID, m MemberBody, via []byte, epoch, seq uint64) ([]byte, error) {
	return SignBody(priv, Statement{Kind: KindMember, Network: net, Epoch: epoch, Seq: seq, Via: via}, m)
}

// CheckMember verifies a member statement offline, with only the network's root key. The caller
// must check for revocations, and compare Expires with its clock when it first meets the joiner.
// Errors wrap those of [Verify], or ErrAuthority.
func CheckMember(raw []byte, net NetworkID, root Key) (*Member, error) {
	s, err := Verify(raw, net)
	if err != nil {
		return nil, err
	}
	return MemberOf(s, root)
}

// MemberOf is [CheckMember] for a statement that [Verify] returned.
func MemberOf(s *Statement, root Key) (*Member, error) {
	m := &Member{Statement: s}
	if s.Kind != KindMember {
		return nil, fmt.Errorf("%w: a %s statement is not a member statement", ErrShape, s.Kind)
	}
	if err := Unmarshal(s.Body, &m.MemberBody); err != nil {
		return nil, err
	}
	if err := m.checkShape(); err != nil {
		return nil, err
	}
	if s.Author == root && !root.IsZero() {
		if !m.Fence.IsZero() && m.Fence.IsValid() && !m.AnyOwner {
			m.Quota = m.FencedQuota
		}
		return m, m.Quota.checkShape()
	}
	m.Fence = fence.Fence{}
	if len(s.Via) == 0 || m.AnyOwner || m.Revoked && m.Role != RoleNode {
		return nil, fmt.Errorf("%w: member statement by %s", ErrAuthority, s.Author)
	}
	if m.Revoked {
		m.ByOperator = true
		return m, checkOperator(s, m.Key)
	}
	inv, err := checkInvite(s, root)
	if err != nil {
		return nil, fmt.Errorf("invite: %w", err)
	}
	if !slices.Contains(inv.Roles, m.Role) {
		return nil, fmt.Errorf("%w: the invite does not admit to %q", ErrAuthority, m.Role)
	}
	m.Invite, m.Expires, m.Operator, m.Quota, m.Ended = inv.Invite, inv.Expires, Key{}, inv.Quota, false
	m.Public, m.Budget, m.Limit = inv.Public, inv.Budget, int(min(inv.Limit, math.MaxInt32/2))
	return m, nil
}

func checkInvite(s *Statement, root Key) (*InviteBody, error) {
	v, err := Verify(s.Via, s.Network)
	if err != nil {
		return nil, err
	}
	if v.Kind != KindInvite || v.Author != root || root.IsZero() {
		return nil, fmt.Errorf("%w: not the root's invite", ErrAuthority)
	}
	var inv InviteBody
	if err := Unmarshal(v.Body, &inv); err != nil {
		return nil, err
	}
	if inv.Invite != s.Author {
		return nil, fmt.Errorf("%w: the invite is for %s", ErrAuthority, inv.Invite)
	}
	return &inv, inv.Quota.checkShape()
}

func (m *Member) checkShape() error {
	switch {
	case m.AnyOwner:
		if !m.Key.IsZero() || m.Role != RoleOwner {
			return fmt.Errorf("%w: wildcard with a key or a role other than owner", ErrShape)
		}
	case m.Key.IsZero():
		return fmt.Errorf("%w: member without a key", ErrShape)
	case !m.Role.isValid() && (m.Role != "" || !m.Revoked):
		return fmt.Errorf("%w: role %q", ErrShape, m.Role)
	case m.Ended && (m.Revoked || m.Role == RoleNode):
		return fmt.Errorf("%w: only the admission of an owner or operator can be ended", ErrShape)
	case m.Bases != nil && len(*m.Bases) > MaxBases:
		return fmt.Errorf("%w: %d base names", ErrShape, len(*m.Bases))
	}
	return m.Quota.checkShape()
}

// SignOperators signs a node's list of its operators. keys may be in any order.
func SignOperators(node ed25519.PrivateKey, net NetworkID, keys []Key) ([]byte, error) {
	keys = slices.Clone(keys)
	slices.SortFunc(keys, Key.Compare)
	b := OperatorBody{Keys: slices.Compact(keys)}
	if err := b.checkShape(); err != nil {
		return nil, err
	}
	return SignBody(node, Statement{Kind: KindOperator, Network: net}, b)
}

// OperatorsOf checks that node signed a statement of SignOperators, and returns its keys.
func OperatorsOf(raw []byte, net NetworkID, node Key) ([]Key, error) {
	if _, err := Verify(raw, net); err != nil {
		return nil, err
	}
	return PeekOperators(raw, net, node)
}

// PeekOperators is [OperatorsOf] without the signature check, for a statement taken from the node's
// own record.
func PeekOperators(raw []byte, net NetworkID, node Key) ([]Key, error) {
	s, err := Peek(raw, net)
	if err != nil {
		return nil, err
	}
	if s.Kind != KindOperator || s.Author != node {
		return nil, fmt.Errorf("%w: not an operator statement of %s", ErrAuthority, node)
	}
	var b OperatorBody
	if err := Unmarshal(s.Body, &b); err != nil {
		return nil, err
	}
	return b.Keys, b.checkShape()
}

func (b OperatorBody) checkShape() error {
	if len(b.Keys) == 0 || len(b.Keys) > MaxOperators || b.Keys[0].IsZero() {
		return fmt.Errorf("%w: %d operators", ErrShape, len(b.Keys))
	}
	for i := 1; i < len(b.Keys); i++ {
		if b.Keys[i-1].Compare(b.Keys[i]) >= 0 {
			return fmt.Errorf("%w: operators out of order or repeated", ErrShape)
		}
	}
	return nil
}

// checkOperator checks that node has named the author of s as an operator.
func checkOperator(s *Statement, node Key) error {
	keys, err := OperatorsOf(s.Via, s.Network, node)
	if err != nil {
		return fmt.Errorf("operators: %w", err)
	}
	if !slices.Contains(keys, s.Author) {
		return fmt.Errorf("%w: %s is not an operator of %s", ErrAuthority, s.Author, node)
	}
	return nil
}
