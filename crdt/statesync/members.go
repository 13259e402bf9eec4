package statesync

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

var errNoRoot = errors.New("crdt: this node does not have the network's root key")

// signMember signs a member statement with the root key and commits it.
func (r *Replica) signMember(ctx context.Context, m stmt.MemberBody, epoch, seq uint64) error {
	if len(r.cfg.RootKey) != ed25519.PrivateKeySize {
		return fmt.Errorf("%s: %w", m.Key, errNoRoot)
	}
	raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m, nil, epoch, seq)
	if err != nil {
		return err
	}
	_, err = r.Submit(ctx, raw)
	return err
}

// signRemoval signs a revocation with the copies that go with it. Those that do not fit come first, in revocations
// of invites that never existed. Nodes of every version read the lists of all the root's revocations.
func (r *Replica) signRemoval(ctx context.Context, m stmt.MemberBody, had []stmt.NodeCopies) error {
	lists := crdt.SplitCopies(had)
	for _, list := range lists[1:] {
		seed := sha256.Sum256(fmt.Append(nil, "formation/removed-copies", list))
		rest := stmt.MemberBody{Key: stmt.KeyOf(ed25519.NewKeyFromSeed(seed[:])), Revoked: true, OfInvite: true}
		if err := r.signMember(ctx, rest.WithCopies(list), 0, 0); err != nil && !errors.Is(err, crdt.ErrStale) {
			return err
		}
	}
	return r.signMember(ctx, m.WithCopies(lists[0]), 0, 0)
}

// AdmitMember admits key to role, unless it has the role. This node must have the root key.
func (r *Replica) AdmitMember(ctx context.Context, key stmt.Key, role stmt.Role) error {
	v := r.View()
	if v.Open() || slices.Contains(v.Roles(key), role) {
		return nil
	}
	return r.signMember(ctx, stmt.MemberBody{Key: key, Role: role, Budget: v.Budget(key)}, 0, 0)
}

// RevokeMember revokes key permanently. This node must have the root key.
func (r *Replica) RevokeMember(ctx context.Context, key stmt.Key) error {
	return r.signRemoval(ctx, stmt.MemberBody{Key: key, Revoked: true}, r.CopiesRemovedWith(key))
}

// RevokeNode permanently revokes only the node role of key. This node must have the root key.
func (r *Replica) RevokeNode(ctx context.Context, key stmt.Key) error {
	return r.ForgetNode(ctx, key, nil)
}

// NameOperator sets a node's operator; zero means none. The latest statement wins. This node must
// have the root key.
func (r *Replica) NameOperator(ctx context.Context, node, operator stmt.Key) error {
	if r.View().OperatorOf(node) == operator {
		return nil
	}
	last := r.rootAdmissions(node)[stmt.RoleNode]
	return r.signMember(ctx, stmt.MemberBody{Key: node, Role: stmt.RoleNode, Operator: operator, Budget: r.View().Budget(node)}, last.Epoch, last.Seq+1)
}

// SetAnyOwner sets whether every key is an owner. It does nothing if the setting is unchanged. This
// node must have the root key.
func (r *Replica) SetAnyOwner(ctx context.Context, on bool) error {
	v := r.View()
	if v.Open() || v.AnyOwner() == on {
		return nil
	}
	r.mu.Lock()
	seq := r.state.AnyOwnerSeq() + 1
	r.mu.Unlock()
	return r.signMember(ctx, stmt.MemberBody{Role: stmt.RoleOwner, AnyOwner: true, Revoked: !on}, 1, seq)
}

// MakePublic signs that the network is public, unless the root has done so. Nothing undoes that. This
// node must have the root key.
func (r *Replica) MakePublic(ctx context.Context) error {
	return r.signMember(ctx, stmt.MemberBody{Key: r.cfg.Root, Role: stmt.RoleOwner, Public: true}, publicEpoch, 0)
}

// publicEpoch is above the epoch of every other admission, so that none supersedes MakePublic.
const publicEpoch = 1 << 32

// ForgetNode is like RevokeNode, but the node's base names in bases still count afterwards.
func (r *Replica) ForgetNode(ctx context.Context, key stmt.Key, bases []stmt.BaseBody) error {
	return r.signRemoval(ctx, stmt.MemberBody{Key: key, Role: stmt.RoleNode, Revoked: true}.WithBases(bases), r.CopiesRemovedWith(key))
}

// AdmitOwner admits key as an owner with quota q, and also as an operator if role is RoleOperator.
// It overrides the root's earlier statements about key, including EndOwner, and every invite. It
// returns ErrStale for a permanently revoked key. The owner keeps its fence. This node must have the root key.
func (r *Replica) AdmitOwner(ctx context.Context, key stmt.Key, role stmt.Role, q stmt.Quota) error {
	return r.AdmitFenced(ctx, key, role, q, nil)
}

// AdmitFenced is AdmitOwner that also replaces the owner's fence, unless f is nil.
func (r *Replica) AdmitFenced(ctx context.Context, key stmt.Key, role stmt.Role, q stmt.Quota, f *fence.Fence) error {
	held := r.rootAdmissions(key)
	a := held[stmt.RoleOwner]
	if f != nil {
		a.Fence = *f
		held[stmt.RoleOwner] = a // signAll passes it on
	}
	bodies := []stmt.MemberBody{{Key: key, Role: stmt.RoleOwner, Quota: q}}
	if a, ok := held[stmt.RoleOperator]; role == stmt.RoleOperator || ok && !a.Ended {
		bodies = append(bodies, stmt.MemberBody{Key: key, Role: stmt.RoleOperator, Quota: q})
	}
	return r.submitAsRoot(ctx, held, bodies...)
}

// EndOwner withdraws key's owner and operator roles, however it got them. Its instances stop, but
// its statements stay stored for a later AdmitOwner. This node must have the root key.
func (r *Replica) EndOwner(ctx context.Context, key stmt.Key) error {
	held := r.rootAdmissions(key)
	return r.submitAsRoot(ctx, held, endOwnerBodies(key, held)...)
}

func endOwnerBodies(key stmt.Key, held map[stmt.Role]crdt.RootAdmission) []stmt.MemberBody {
	bodies := []stmt.MemberBody{{Key: key, Role: stmt.RoleOwner, Ended: true, Quota: stmt.Nothing}}
	if _, ok := held[stmt.RoleOperator]; ok { // otherwise that role would return when the owner does
		bodies = append(bodies, stmt.MemberBody{Key: key, Role: stmt.RoleOperator, Ended: true, Quota: stmt.Nothing})
	}
	return bodies
}

func (r *Replica) rootAdmissions(key stmt.Key) map[stmt.Role]crdt.RootAdmission {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.RootAdmissions(key)
}

// submitAsRoot signs and submits admissions of one key that supersede the stored ones.
func (r *Replica) submitAsRoot(ctx context.Context, held map[stmt.Role]crdt.RootAdmission, bodies ...stmt.MemberBody) error {
	raws, err := r.signAll(held, bodies)
	if err != nil {
		return err
	}
	_, err = r.Submit(ctx, raws...)
	return err
}

func (r *Replica) signAll(held map[stmt.Role]crdt.RootAdmission, bodies []stmt.MemberBody) (raws [][]byte, err error) {
	if r.cfg.RootKey == nil {
		return nil, errNoRoot
	}
	for _, m := range bodies {
		last := held[m.Role]
		m.Budget = r.View().Budget(m.Key)
		raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m.WithFence(held[stmt.RoleOwner].Fence), nil, last.Epoch, last.Seq+1)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		raws = append(raws, raw)
	}
	return raws, nil
}

// SetBudget gives a member another budget, or none with 0. The root thereby admits the member itself,
// with the roles, quota and operator that it has. The error is a *crdt.BudgetError if the member's
// statements would not fit, because nodes would drop some. This node must have the root key.
func (r *Replica) SetBudget(ctx context.Context, key stmt.Key, budget uint64) error {
	if r.cfg.RootKey == nil {
		return errNoRoot
	}
	if used := r.Usage(key); budget != 0 && used > budget {
		return &crdt.BudgetError{Member: key, Needed: used, Budget: budget}
	}
	v, held := r.View(), r.rootAdmissions(key)
	roles := slices.Concat(v.Roles(key), slices.Collect(maps.Keys(held)))
	if len(roles) == 0 {
		return fmt.Errorf("%w: %s", crdt.ErrNotMember, key)
	}
	var raws [][]byte
	for _, role := range slices.Compact(slices.Sorted(slices.Values(roles))) {
		m := stmt.MemberBody{Key: key, Role: role, Budget: budget}
		switch {
		case role == stmt.RoleNode:
			m.Operator = v.OperatorOf(key)
		case held[role].Ended:
			m.Ended, m.Quota = true, stmt.Nothing
		default:
			m.Quota, _ = v.Quota(key)
		}
		raw, err := stmt.SignMember(r.cfg.RootKey, r.cfg.Network, m.WithFence(held[stmt.RoleOwner].Fence), nil, held[role].Epoch, held[role].Seq+1)
		if err != nil {
			return err
		}
		raws = append(raws, raw)
	}
	_, err := r.Submit(ctx, raws...)
	return err
}

// StopInvite stops an invite from admitting more keys; its members stay. This node must have the root key.
func (r *Replica) StopInvite(ctx context.Context, invite stmt.Key) error {
	for _, role := range []stmt.Role{stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner} {
		if err := r.signMember(ctx, stmt.MemberBody{Key: invite, Role: role, Revoked: true, OfInvite: true}, 0, 0); err != nil {
			return err
		}
	}
	return nil
}

// RevokeInvite revokes an invite and removes the members that it admitted. A node stays if the root
// or another invite also admitted it. Owners are removed as by EndOwner, except those of a public
// invite: they are treated like nodes, and their statements are dropped, which undoes a flood. This
// node must have the root key.
func (r *Replica) RevokeInvite(ctx context.Context, invite stmt.Key) error {
	had := r.CopiesRemovedWith(invite) // before the instances of its owners disappear
	var raws [][]byte
	for _, inv := range r.Invites() {
		if inv.Invite != invite || inv.Public {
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
	return r.signRemoval(ctx, stmt.MemberBody{Key: invite, Revoked: true, OfInvite: true}, had)
}

// CopiesRemovedWith is [crdt.Local.CopiesRemovedWith], unless the configuration replaces it.
func (r *Replica) CopiesRemovedWith(key stmt.Key) []stmt.NodeCopies {
	if r.cfg.CopiesRemovedWith != nil {
		return r.cfg.CopiesRemovedWith(key)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.CopiesRemovedWith(key)
}

// Memberships is [crdt.Local.Memberships].
func (r *Replica) Memberships() []crdt.Membership {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Memberships()
}

// MemberStatements is [crdt.Local.MemberStatements].
func (r *Replica) MemberStatements(key stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.MemberStatements(key)
}

// Invites is [crdt.Local.Invites].
func (r *Replica) Invites() []crdt.InviteState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Invites()
}

// Revocation returns the raw statement that bars key from being a node, or nil. It is a revocation
// of key by the root or the node's operator, or a revocation of the invite in member, the admission
// that key presents. Anybody who knows the root key can verify it.
func (r *Replica) Revocation(key stmt.Key, member []byte) []byte {
	var invite stmt.Key
	if m, err := stmt.CheckMember(member, r.cfg.Network, r.cfg.Root); err == nil && m.Key == key {
		invite = m.Invite
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Revocation(key, invite)
}
