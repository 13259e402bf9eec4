package main

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/store"
)

// operator implements api.Operator, api.Root and api.Admissions.
type operator struct {
	recorder *eventRecorder
	id       *identity
	addrs    func() []string
	state    *crdt.Replica
	store    *store.Store
	rec      *reconcile.Reconciler
	now      func() time.Time
	shutDown func(context.Context, api.ShutdownRequest) (api.Shutdown, error)

	published *publishedTicket
}

// ShutDown prepares this node for the shutdown of its host.
func (o *operator) ShutDown(ctx context.Context, r api.ShutdownRequest) (api.Shutdown, error) {
	return o.shutDown(ctx, r)
}

// Drain starts or ends a drain of this node.
func (o *operator) Drain(_ context.Context, draining bool) error {
	before := o.rec.Draining()
	err := o.rec.SetDraining(draining)
	if err == nil && draining != before {
		o.recorder.recordDrain(draining)
	}
	return err
}

// NameOperator assigns a node to an operator with the root key.
func (o *operator) NameOperator(ctx context.Context, node, owner stmt.Key) error {
	switch v := o.state.View(); {
	case o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open: it has no root key that could assign an operator", o.id.Name)
	case !v.IsMember(node, stmt.RoleNode):
		return api.Problemf(api.ExitNotFound, "no node %s is a member of this network", node).WithHint("to list the nodes: form node ls")
	case o.id.RootKey == nil:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, so it cannot assign an operator").
			WithHint("run the command on a node that has the root key, or let the owner confirm the node: form node operator " + v.ShowNode(node) + "; " + restoreRootHint)
	}
	return o.state.NameOperator(ctx, node, owner)
}

// restoreRootHint is the advice for an operator who has lost the node with the root key.
const restoreRootHint = "if that node is lost, copy your backup of its root.key into this node's --data and restart formd"

// requireRootKey returns a Problem unless this node has the root key. what names the action.
func (o *operator) requireRootKey(what string) error {
	switch {
	case o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", o.id.Name)
	case o.id.RootKey == nil:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, so it cannot %s", what).
			WithHint("run the command on a node that has the root key; " + restoreRootHint)
	}
	return nil
}

// Forget permanently revokes a node with the root key.
func (o *operator) Forget(ctx context.Context, node stmt.Key, dropBases bool) error {
	v := o.state.View()
	bases := v.BasesOf(node)
	switch {
	case o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", o.id.Name).
			WithHint("a node that has been dead for a week is ignored automatically")
	case node == o.id.nodeKey():
		return api.Problemf(api.ExitUsage, "%s is the node that form is connected to, and a node cannot forget itself", node).WithHint("run form node drain, and then form node leave")
	case v.Revoked(node) && (!dropBases || len(bases) == 0):
		return nil
	case !v.Revoked(node) && !v.IsMember(node, stmt.RoleNode):
		return api.Problemf(api.ExitNotFound, "no node %s is a member of this network", node).WithHint("to list the nodes: form node ls")
	case o.id.RootKey == nil:
		return api.Problemf(api.ExitNotAllowed, "this node does not have the network's root key, and only the root key or the node's operator can remove a node").
			WithHint("run the command on a node that has the root key, or with a key from the removed node's --operator; " + restoreRootHint)
	}
	if dropBases {
		return o.state.RevokeMember(ctx, node)
	}
	return o.state.ForgetNode(ctx, node, bases)
}

// AdmitOwner admits an owner with the root key, or changes its quota.
func (o *operator) AdmitOwner(ctx context.Context, owner stmt.Key, r api.AdmitRequest) error {
	if r.Budget != nil {
		return o.setBudget(ctx, owner, r)
	}
	role, q := cmp.Or(stmt.Role(r.Role), stmt.RoleOwner), stmt.Quota(r.Quota)
	switch {
	case role != stmt.RoleOwner && role != stmt.RoleOperator:
		return api.Problemf(api.ExitUsage, "%q is not owner or operator", r.Role).WithHint("a node joins with a ticket: form net invite --role node")
	case q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0:
		return api.Problemf(api.ExitUsage, "a quota cannot be negative")
	case owner == o.id.Root && !o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "%s is the network's root key: it is always an owner and has no quota", owner)
	}
	if err := o.requireRootKey("admit an owner"); err != nil {
		return err
	}
	err := o.state.AdmitOwner(ctx, owner, role, q)
	if errors.Is(err, crdt.ErrStale) {
		return api.Problemf(api.ExitNotAllowed, "%s was permanently revoked", owner).WithHint("that owner needs a new key: form key new")
	}
	return err
}

// RemoveMember removes a key with the root key. The removal of a node is permanent.
func (o *operator) RemoveMember(ctx context.Context, key stmt.Key) error {
	if err := o.requireRootKey("remove a member"); err != nil {
		return err
	}
	v := o.state.View()
	node, owner := v.IsMember(key, stmt.RoleNode), v.OwnerAllowed(key)
	switch {
	case key == o.id.Root:
		return api.Problemf(api.ExitUsage, "%s is the network's root key, which cannot be removed", key)
	case !node && !owner && !v.Revoked(key):
		return api.Problemf(api.ExitNotFound, "%s is not a member of this network", key).WithHint("to list the members: form member ls")
	}
	if node {
		if err := o.Forget(ctx, key, false); err != nil {
			return err
		}
	}
	if owner {
		return o.state.EndOwner(ctx, key)
	}
	return nil
}

// RevokeInvite stops further joins. With members, it also removes all who used the invite.
func (o *operator) RevokeInvite(ctx context.Context, invite stmt.Key, members bool) error {
	if err := o.requireRootKey("revoke a ticket"); err != nil {
		return err
	}
	if len(o.state.View().Roles(invite)) > 0 {
		return api.Problemf(api.ExitUsage, "%s is a member, not the key of an invite", invite).WithHint("form member rm " + invite.String())
	}
	if members {
		return o.state.RevokeInvite(ctx, invite)
	}
	return o.state.StopInvite(ctx, invite)
}
