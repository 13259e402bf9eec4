// Package operator carries out the requests of a node's operator: tickets, members, bases, drains and refusals. It does
// not check who asks; package api does.
package operator

import (
	"context"
	"log/slog"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/report/events"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/refusals"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/store"
)

// Reconciler is the part of *reconcile.Reconciler that an operator steers.
type Reconciler interface {
	Draining() bool
	SetDraining(bool) error
	Rescan(context.Context)
	Kick()
	ReplicaOf(vm string) reconcile.Replica
}

// Config has the dependencies of a Service.
type Config struct {
	Identity   *identity.Identity
	Ticket     *identity.PublishedTicket
	State      *statesync.Replica
	Store      *store.Store
	Refusals   *refusals.List
	Reconciler Reconciler
	Events     *events.Recorder
	VMs        func() []vmspec.Status
	Addrs      func() []string // for tickets
	ShutDown   func(context.Context, api.ShutdownRequest) (api.Shutdown, error)
	Now        func() time.Time
	Logger     *slog.Logger
}

// Service implements api.Operator, api.Root, api.Admissions and api.Refusals.
type Service struct {
	rootkey.Rules // the requests that need the root key
	cfg           Config
}

// New returns the Service of one node.
func New(c Config) *Service {
	id := c.Identity
	return &Service{rootkey.Rules{State: c.State, HasKey: id.RootKey != nil, Network: id.Name, Node: id.NodeKey(), Usage: c.State.Usage}, c}
}

// ShutDown prepares this node for the shutdown of its host.
func (o *Service) ShutDown(ctx context.Context, r api.ShutdownRequest) (api.Shutdown, error) {
	return o.cfg.ShutDown(ctx, r)
}

// Drain starts or ends a drain of this node.
func (o *Service) Drain(_ context.Context, draining bool) error {
	before := o.cfg.Reconciler.Draining()
	err := o.cfg.Reconciler.SetDraining(draining)
	if err == nil && draining != before {
		o.cfg.Events.RecordDrain(draining)
	}
	return err
}
