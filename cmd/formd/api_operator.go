package main

import (
	"context"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/rootkey"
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

func (o *operator) rootRules() rootkey.Rules {
	return rootkey.Rules{State: o.state, HasKey: o.id.RootKey != nil, Network: o.id.Name, Node: o.id.nodeKey(), Usage: o.state.Usage}
}

// NameOperator assigns a node to an operator with the root key.
func (o *operator) NameOperator(ctx context.Context, node, owner stmt.Key) error {
	return o.rootRules().NameOperator(ctx, node, owner)
}

// Forget permanently revokes a node with the root key.
func (o *operator) Forget(ctx context.Context, node stmt.Key, dropBases bool) error {
	return o.rootRules().Forget(ctx, node, dropBases)
}

// AdmitOwner admits an owner with the root key, or changes its quota.
func (o *operator) AdmitOwner(ctx context.Context, owner stmt.Key, r api.AdmitRequest) error {
	return o.rootRules().AdmitOwner(ctx, owner, r)
}

// RemoveMember removes a key with the root key.
func (o *operator) RemoveMember(ctx context.Context, key stmt.Key) error {
	return o.rootRules().RemoveMember(ctx, key)
}

// RevokeInvite revokes a ticket with the root key.
func (o *operator) RevokeInvite(ctx context.Context, invite stmt.Key, members bool) error {
	return o.rootRules().RevokeInvite(ctx, invite, members)
}
