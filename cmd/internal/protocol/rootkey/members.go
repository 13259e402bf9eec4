package rootkey

import (
	"cmp"
	"context"
	"errors"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// MaxBudget is the largest budget of state, in bytes.
const MaxBudget = 64 << 20

// elsewhereHint ends the advice of a node that lacks the root key.
const elsewhereHint = "if that node is lost, copy your backup of its root.key into this node's --data and restart formd; " +
	"if form node add has founded the network, no node has the key, so use the founder's kit"

// Rules checks requests against a state, which then signs them.
type Rules struct {
	State   *statesync.Replica
	HasKey  bool                  // State has the private root key
	Network string                // its name
	Node    stmt.Key              // the node that has State; zero in form
	Founder stmt.Key              // the owner from whose key the root key is derived; zero in formd
	Usage   func(stmt.Key) uint64 // the memory that a member's statements take on a node
}

func (r Rules) isOpen() bool { return r.State.View().Open() }

// requireKey returns a Problem without the root key. what names the action.
func (r Rules) requireKey(what string) error {
	switch {
	case r.isOpen():
		return api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", r.Network)
	case !r.HasKey:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, so it cannot %s", what).
			WithHint("run the command on a node that has the root key; " + elsewhereHint)
	}
	return nil
}

// NameOperator assigns a node to an operator.
func (r Rules) NameOperator(ctx context.Context, node, owner stmt.Key) error {
	switch v := r.State.View(); {
	case v.Open():
		return api.Problemf(api.ExitUsage, "the network %q is open: it has no root key that could assign an operator", r.Network)
	case !v.IsMember(node, stmt.RoleNode):
		return api.Problemf(api.ExitNotFound, "no node %s is a member of this network", node).WithHint("to list the nodes: form node ls")
	case !r.HasKey:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, so it cannot assign an operator").
			WithHint("run the command on a node that has the root key, or let the owner confirm the node: form node operator " + v.ShowNode(node) + "; " + elsewhereHint)
	}
	return r.State.NameOperator(ctx, node, owner)
}

// Forget permanently revokes a node.
func (r Rules) Forget(ctx context.Context, node stmt.Key, dropBases bool) error {
	v := r.State.View()
	bases := v.BasesOf(node)
	switch {
	case v.Open():
		return api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", r.Network).
			WithHint("a node that has been dead for a week is ignored automatically")
	case node == r.Node:
		return api.Problemf(api.ExitUsage, "%s is the node that form is connected to, and a node cannot forget itself", node).
			WithHint("run form node drain, and then form node leave")
	case v.Revoked(node) && (!dropBases || len(bases) == 0):
		return nil
	case !v.Revoked(node) && !v.IsMember(node, stmt.RoleNode):
		return api.Problemf(api.ExitNotFound, "no node %s is a member of this network", node).WithHint("to list the nodes: form node ls")
	case !r.HasKey:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, and only the root key or the node's operator can remove a node").
			WithHint("run the command on a node that has the root key, or with a key from the removed node's --operator; " + elsewhereHint)
	}
	if dropBases {
		return r.State.RevokeMember(ctx, node)
	}
	return r.State.ForgetNode(ctx, node, bases)
}

// AdmitOwner admits an owner, or changes its quota or a member's budget.
func (r Rules) AdmitOwner(ctx context.Context, owner stmt.Key, req api.AdmitRequest) error {
	if req.Budget != nil {
		return r.setBudget(ctx, owner, req)
	}
	role, q := cmp.Or(stmt.Role(req.Role), stmt.RoleOwner), stmt.Quota(req.Quota)
	switch {
	case role != stmt.RoleOwner && role != stmt.RoleOperator:
		return api.Problemf(api.ExitUsage, "%q is not owner or operator", req.Role).WithHint("a node joins with a ticket: form member invite --role node")
	case q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0:
		return api.Problemf(api.ExitUsage, "a quota cannot be negative")
	case req.Fence != nil && (!req.Fence.IsValid() || req.Fence.Expires != 0 || req.Fence.FromFile):
		return api.Problemf(api.ExitUsage, "the fence of an owner has only isolated and egress, which is none or sorted names and networks between commas")
	case owner == r.State.View().Root() && !r.isOpen():
		return api.Problemf(api.ExitUsage, "%s is the network's root key: it is always an owner and has no quota", owner)
	}
	if err := r.requireKey("admit an owner"); err != nil {
		return err
	}
	err := r.State.AdmitFenced(ctx, owner, role, q, req.Fence)
	if errors.Is(err, crdt.ErrStale) {
		return api.Problemf(api.ExitNotAllowed, "%s was permanently revoked", owner).WithHint("that owner needs a new key: form key new")
	}
	return err
}

// setBudget gives a member another budget, or none with 0.
func (r Rules) setBudget(ctx context.Context, key stmt.Key, req api.AdmitRequest) error {
	if err := r.requireKey("change a budget"); err != nil {
		return err
	}
	v := r.State.View()
	asksMore := req.Role != "" || req.Fence != nil || req.Quota != (api.Quota{})
	isOwnKey := key == v.Root() || key == r.Node || key == r.Founder
	if asksMore || isOwnKey || !v.Public() {
		return api.Problemf(api.ExitUsage,
			"a request with a budget has no role, fence or quota, and is about a member of a public network other than the root key and its holder")
	}
	if budget := *req.Budget; budget != 0 {
		if err := checkBudget(budget); err != nil {
			return err
		}
		if used := r.Usage(key); used > budget {
			return api.Problemf(api.ExitUsage, "%s already has %s of state, and nodes would drop what does not fit", key, phrase.Bytes(used)).
				WithHint("choose a larger budget, or remove the member: form member rm " + key.String())
		}
	}
	err := r.State.SetBudget(ctx, key, *req.Budget)
	if errors.Is(err, crdt.ErrNotMember) {
		return notMemberProblem(key)
	}
	return err
}

func checkBudget(bytes uint64) error {
	if bytes < crdt.MinBudget || bytes > MaxBudget {
		return api.Problemf(api.ExitUsage, "a budget of state is between %s and %s", phrase.Bytes(crdt.MinBudget), phrase.Bytes(MaxBudget))
	}
	return nil
}

func notMemberProblem(key stmt.Key) error {
	return api.Problemf(api.ExitNotFound, "%s is not a member of this network", key).WithHint("to list the members: form member ls")
}

// RemoveMember removes a key. The removal of a node is permanent.
func (r Rules) RemoveMember(ctx context.Context, key stmt.Key) error {
	if err := r.requireKey("remove a member"); err != nil {
		return err
	}
	v := r.State.View()
	node, owner := v.IsMember(key, stmt.RoleNode), v.OwnerAllowed(key)
	switch {
	case key == v.Root():
		return api.Problemf(api.ExitUsage, "%s is the network's root key, which cannot be removed", key)
	case key == r.Founder && !key.IsZero():
		return api.Problemf(api.ExitUsage, "%s is your own key; without it, nobody could use the network's root key any more", key).
			WithHint("to stop your instances: form ls, form rm")
	case !node && !owner && !v.Revoked(key):
		return notMemberProblem(key)
	}
	if node {
		if err := r.Forget(ctx, key, false); err != nil {
			return err
		}
	}
	if owner {
		return r.State.EndOwner(ctx, key)
	}
	return nil
}

// RevokeInvite stops further joins. With members, it also removes all who used the invite.
func (r Rules) RevokeInvite(ctx context.Context, invite stmt.Key, members bool) error {
	if err := r.requireKey("revoke a ticket"); err != nil {
		return err
	}
	if len(r.State.View().Roles(invite)) > 0 {
		return api.Problemf(api.ExitUsage, "%s is a member, not the key of an invite", invite).WithHint("form member rm " + invite.String())
	}
	if members {
		return r.State.RevokeInvite(ctx, invite)
	}
	return r.State.StopInvite(ctx, invite)
}
