package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
	"github.com/formthefog/formation/store"
)

// placement implements api.Placement with package plan and this node's probes.
type placement struct {
	self   stmt.Key
	rec    *reconcile.Reconciler
	prober *reconcile.Prober

	mu      sync.Mutex
	view    *crdt.View // the view that world was built from
	world   plan.World
	builtAt time.Time // when world was built
}

// worldTTL is how long a cached World is used. Probe results may change while the view does not.
const worldTTL = time.Second

// worldOf returns the World of a view. It is cached, because one response covers many instances.
func (p *placement) worldOf(v *crdt.View) plan.World {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); p.view != v || now.Sub(p.builtAt) > worldTTL {
		p.view, p.world, p.builtAt = v, p.rec.WorldOf(v).Counted(), now
	}
	return p.world
}

// Status implements api.Placement.
func (p *placement) Status(v *crdt.View, s crdt.Spec) (word, reason string) {
	return plan.Status(p.worldOf(v), &s)
}

// Claims implements api.Placement.
func (p *placement) Claims(v *crdt.View, instance string) []crdt.Claim {
	return p.worldOf(v).Present(v.Claims(instance))
}

// Live implements api.Placement.
func (p *placement) Live(k stmt.Key) string {
	if k == p.self {
		return "alive"
	}
	return p.prober.Live(k)
}

// Wanted implements api.Placement.
func (p *placement) Wanted(v *crdt.View, c string) int { return p.worldOf(v).WantedHolders(c) }

// Free returns the capacity that a node's replicas leave.
func (p *placement) Free(v *crdt.View, n crdt.Node) crdt.Resources { return p.worldOf(v).Free(n) }

// Explain converts the reconciler's explanation to the API's type.
func (p *placement) Explain(v *crdt.View, s crdt.Spec) api.Explain {
	e := p.rec.Explain(v, &s)
	out := api.Explain{Eligible: []api.ExplainNode{}, Excluded: []api.ExplainNode{}, Slots: []api.ExplainSlot{}}
	for _, n := range e.Nodes {
		node := api.ExplainNode{Node: n.Node, Live: p.Live(n.Node), Domain: n.Domain, Weight: n.Weight, Reason: n.Reason}
		if n.Reason == "" {
			out.Eligible = append(out.Eligible, node)
		} else {
			out.Excluded = append(out.Excluded, node)
		}
	}
	for _, w := range e.Slots {
		slot := api.ExplainSlot{Slot: w.Slot, Rank: append([]stmt.Key{}, w.Rank...), Why: append([]string{}, w.Why...)}
		if !w.Keeper.IsZero() {
			slot.Keeper = &w.Keeper
		}
		if w.Due != 0 {
			due := int64(max(0, w.Due-e.Now).Seconds())
			slot.Due = &due
		}
		out.Slots = append(out.Slots, slot)
	}
	out.Budget = api.ExplainBudget{
		Takeovers: e.Budget.Takeovers, Slots: plan.TakeoverBudget, RepairBytes: e.Budget.RepairBytes, Bytes: plan.RepairBytes,
		Moves: e.Budget.Moves, MovesMost: plan.MoveBudget, Window: int64(e.Budget.Window.Seconds()),
	}
	return out
}

// packService implements api.Packs with the store.
type packService struct {
	store  *store.Store
	rec    *reconcile.Reconciler
	accept *acceptance
}

// List lists the packs and bases in the store.
func (c *packService) List(ctx context.Context) ([]api.Pack, error) {
	list, err := c.store.List(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]api.Pack, 0, len(list))
	for _, i := range list {
		p := api.Pack{
			CID: i.CID.String(), Kind: i.Kind, Name: i.Name, Size: i.Size, Complete: i.Complete,
			Pinned: i.Pinned, AddedAt: i.Added.UTC(),
		}
		if i.Base.Defined() {
			p.Base = i.Base.String()
		}
		if i.Kind == "pack" && i.Complete {
			root, err := c.store.Pack(ctx, i.CID)
			if err != nil {
				return nil, fmt.Errorf("pack %s: %w", i.CID, err)
			}
			p.Image = root.Run.Image
			for _, u := range root.Run.Users {
				p.Users = append(p.Users, u.Name)
			}
		}
		out = append(out, p)
	}
	return out, nil
}

// Fetch downloads a pack, if this node accepts packs of the owner.
func (c *packService) Fetch(ctx context.Context, owner stmt.Key, text string, r api.FetchRequest, progress func(api.FetchProgress)) error {
	id, err := cid.Decode(text)
	if err != nil {
		return api.Problemf(api.ExitUsage, "%q is not a CID: %v", text, err)
	}
	if !owner.IsZero() && !c.accept.acceptsPacksOf(owner) {
		return api.Problemf(api.ExitNotAllowed, "this node does not accept packs of %s", owner).
			WithHint("the node's operator decides that with --accept; ship to another peer")
	}
	var from []peer.ID
	for _, w := range r.From {
		p, err := peer.Decode(w)
		if err != nil {
			return api.Problemf(api.ExitUsage, "from: %q is not a peer ID", w)
		}
		from = append(from, p)
	}
	err = c.rec.Fetch(ctx, id, from, func(s store.Progress) {
		stage := "image"
		if s.Total == 0 {
			stage = "root"
		}
		progress(api.FetchProgress{Stage: stage, Bytes: s.Done, Total: s.Total, Moved: s.Fetched})
	})
	if err != nil {
		return storeProblem(err)
	}
	if r.Pin {
		return c.store.Pin(ctx, id)
	}
	return nil
}

func storeProblem(err error) error {
	switch {
	case errors.Is(err, store.ErrNoPeer):
		return api.Problemf(api.ExitUnreachable, "%v", err)
	case errors.Is(err, store.ErrNotFound):
		return api.Problemf(api.ExitNotFound, "%v", err)
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrTooLarge):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint("the data is not a valid pack; get it again from another source")
	case errors.Is(err, store.ErrIncomplete):
		return api.Problemf(api.ExitUsage, "%v", err).WithHint("import its base first")
	}
	return err
}

// guestService implements api.Guests with the VM manager.
type guestService struct{ vms guestVMs }

// Logs returns the entrypoint's output of one replica.
func (g guestService) Logs(ctx context.Context, instance string, o api.LogOptions) (io.ReadCloser, error) {
	r, err := g.vms.Logs(ctx, plan.VMID(instance, o.Slot), fogvm.LogOptions{Tail: o.Tail, Follow: o.Follow})
	if errors.Is(err, fogvm.ErrNotFound) {
		return nil, api.Problemf(api.ExitNotFound, "%v", err)
	}
	return r, err
}

// Count returns the number of VMs.
func (g guestService) Count() int { return len(g.vms.List()) }

// operator implements api.Operator, api.Root and api.Admissions.
type operator struct {
	recorder *eventRecorder
	id       *identity
	addrs    func() []string
	state    *crdt.Replica
	store    *store.Store
	rec      *reconcile.Reconciler
	now      func() time.Time
}

// Lifetimes of invites: for a new network's first ticket, for a request without one, and the limit.
const (
	firstInviteTTL   = 30 * 24 * time.Hour
	defaultInviteTTL = 24 * time.Hour
	maxInviteTTL     = 366 * 24 * time.Hour
)

// Invite creates a ticket. With the root key it signs a new invite. Otherwise it passes on the
// invite that this node joined with, unless that grants more than the request asks for.
func (o *operator) Invite(_ context.Context, r api.InviteRequest) (api.Invite, error) {
	if r.Seconds < 0 || r.Seconds > int64(maxInviteTTL/time.Second) {
		return api.Invite{}, api.Problemf(api.ExitUsage, "an invite lasts from 1 s to %d s", int64(maxInviteTTL/time.Second))
	}
	roles := []stmt.Role{}
	for _, w := range r.Roles {
		role := stmt.Role(w)
		if role != stmt.RoleNode && role != stmt.RoleOperator && role != stmt.RoleOwner {
			return api.Invite{}, api.Problemf(api.ExitUsage, "%q is not a role: node, operator or owner", w)
		}
		roles = append(roles, role)
	}
	if err := o.checkTicketOperators(r.Operators, roles); err != nil {
		return api.Invite{}, err
	}
	inv, err := o.createTicket(r, roles)
	if err != nil || len(r.Operators) == 0 {
		return inv, err
	}
	t, err := stmt.ParseTicket(inv.Ticket)
	if err != nil {
		return api.Invite{}, err
	}
	t.Operators = r.Operators
	inv.Ticket = t.String()
	return inv, nil
}

// checkTicketOperators returns an error if a ticket may not name these operators.
func (o *operator) checkTicketOperators(keys []stmt.Key, roles []stmt.Role) error {
	switch {
	case len(keys) == 0:
		return nil
	case len(keys) > stmt.MaxOperators:
		return api.Problemf(api.ExitUsage, "%d operators given; at most %d are allowed", len(keys), stmt.MaxOperators)
	case o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", o.id.Name).WithHint("ask for its ticket without --operator")
	case len(roles) > 0 && !slices.Contains(roles, stmt.RoleNode):
		return api.Problemf(api.ExitUsage, "an operator runs nodes, but this invite admits no nodes").WithHint("add --role node, or omit --operator")
	}
	return nil
}

func (o *operator) createTicket(r api.InviteRequest, roles []stmt.Role) (api.Invite, error) {
	life, quota := time.Duration(r.Seconds)*time.Second, stmt.Quota(r.Quota)
	bounded := quota != stmt.Quota{}
	if err := o.checkNotRemoved(); err != nil {
		return api.Invite{}, err
	}
	switch {
	case quota.Instances < 0 || quota.Replicas < 0 || quota.CPUs < 0:
		return api.Invite{}, api.Problemf(api.ExitUsage, "a quota cannot be negative")
	case bounded && len(roles) > 0 && !slices.ContainsFunc(roles, func(r stmt.Role) bool { return r != stmt.RoleNode }):
		return api.Invite{}, api.Problemf(api.ExitUsage, "a quota limits owners, but this invite admits no owners").WithHint("add --role owner, or omit the quota")
	case o.id.isOpenNetwork() && (len(roles) > 0 || life > 0 || bounded):
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open: anyone who knows its name is a member, in every role and without expiry", o.id.Name).
			WithHint("ask for its ticket without --role, --ttl and --max-…")
	case o.id.isOpenNetwork():
		return api.Invite{Ticket: o.id.buildTicket(o.addrs()).String()}, nil
	case o.id.RootKey == nil:
		if err := o.checkOwnInvite(); err != nil {
			return api.Invite{}, err
		}
		return o.id.passOnInvite(o.addrs(), roles, life, quota, o.now())
	}
	if len(roles) == 0 {
		roles = []stmt.Role{stmt.RoleNode, stmt.RoleOwner}
	}
	if life == 0 {
		life = defaultInviteTTL
	}
	return o.id.signInvite(o.addrs(), stmt.InviteBody{Roles: roles, Expires: o.now().Add(life).Unix(), Quota: quota})
}

// NameBase publishes a name for a complete local base. It first imports r.Path, if that is set.
func (o *operator) NameBase(ctx context.Context, r api.BaseRequest) (api.Base, error) {
	if r.Name == "" || len(r.Name) > stmt.MaxBaseName {
		return api.Base{}, api.Problemf(api.ExitUsage, "a base name must have 1 to %d bytes", stmt.MaxBaseName)
	}
	var c cid.Cid
	var err error
	if r.Path != "" {
		if c, err = o.importCAR(ctx, r.Path); err != nil {
			return api.Base{}, err
		}
		if r.CID != "" && r.CID != c.String() {
			return api.Base{}, api.Problemf(api.ExitUsage, "%s contains %s, not %s", r.Path, c, r.CID)
		}
	} else if c, err = cid.Decode(r.CID); err != nil {
		return api.Base{}, api.Problemf(api.ExitUsage, "%q is not a CID: %v", r.CID, err)
	}
	if _, err := o.store.Base(ctx, c); err != nil {
		return api.Base{}, storeProblem(fmt.Errorf("base %s: %w", c, err))
	}
	if ok, err := o.store.Complete(ctx, c); err != nil || !ok {
		return api.Base{}, errors.Join(err, api.Problemf(api.ExitNotFound, "base %s is incomplete on this node", c))
	}
	if err := o.store.Pin(ctx, c); err != nil {
		return api.Base{}, err
	}
	if err := o.store.SetName(r.Name, c, nil); err != nil {
		return api.Base{}, err
	}
	raw, err := stmt.SignBase(o.id.Key, o.id.networkID(), stmt.BaseBody{Name: r.Name, CID: c.String()}, 1, uint64(o.now().Unix()))
	if err != nil {
		return api.Base{}, err
	}
	if _, err := o.state.Submit(ctx, raw); err != nil {
		return api.Base{}, submitProblem(err)
	}
	o.rec.Rescan(ctx)
	return api.Base{Name: r.Name, CID: c.String(), Publisher: o.id.nodeKey(), Local: true, Trusted: true}, nil
}

func (o *operator) importCAR(ctx context.Context, path string) (cid.Cid, error) {
	f, err := os.Open(path)
	if err != nil {
		return cid.Undef, api.Problemf(api.ExitNotFound, "%v", err)
	}
	defer f.Close()
	c, err := o.store.Import(ctx, f)
	if err != nil {
		return cid.Undef, storeProblem(fmt.Errorf("%s: %w", path, err))
	}
	return c, nil
}

// NameOperator assigns a node to an operator with the root key.
func (o *operator) NameOperator(ctx context.Context, node, owner stmt.Key) error {
	switch v := o.state.View(); {
	case o.id.isOpenNetwork():
		return api.Problemf(api.ExitUsage, "the network %q is open: it has no root key that could assign an operator", o.id.Name)
	case !v.IsMember(node, stmt.RoleNode):
		return api.Problemf(api.ExitNotFound, "no node %s is a member of this network", node).WithHint("list the nodes: form node ls")
	case o.id.RootKey == nil:
		return api.Problemf(api.ExitNotAllowed, "this node does not hold the network's root key, so it cannot assign an operator").
			WithHint("run the command on the node that created the network, or let the owner confirm the node: form node operator NODE; " + restoreRootHint)
	}
	return o.state.NameOperator(ctx, node, owner)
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

// signInvite signs a new invite with the root key and returns its ticket.
func (i *identity) signInvite(addrs []string, body stmt.InviteBody) (api.Invite, error) {
	seed := newSeed()
	raw, err := stmt.NewInvite(i.RootKey, i.networkID(), seed, body)
	if err != nil {
		return api.Invite{}, err
	}
	if err := i.createdInvites.addInvite(raw); err != nil {
		return api.Invite{}, err
	}
	t := i.buildTicket(addrs)
	t.InviteSeed, t.Invite = seed, raw
	return api.Invite{Ticket: t.String(), Expires: time.Unix(body.Expires, 0).UTC()}, nil
}

// passOnInvite returns the ticket that this node joined with. Only the root key can narrow an
// invite, so passOnInvite fails if the invite has other roles, lasts longer than life, or exceeds
// quota. Empty roles and a zero life match any invite.
func (i *identity) passOnInvite(addrs []string, roles []stmt.Role, life time.Duration, quota stmt.Quota, now time.Time) (api.Invite, error) {
	refuse := func(format string, args ...any) (api.Invite, error) {
		return api.Invite{}, api.Problemf(api.ExitNotAllowed, format, args...).
			WithHint("run form net invite on a node that holds the network's root key")
	}
	if len(i.Invite) == 0 {
		return refuse("this node holds neither the network's root key nor an invite")
	}
	v, err := stmt.Verify(i.Invite, i.networkID())
	if err != nil {
		return api.Invite{}, err
	}
	var has stmt.InviteBody
	if err := stmt.Unmarshal(v.Body, &has); err != nil {
		return api.Invite{}, err
	}
	expires := time.Unix(has.Expires, 0).UTC()
	switch {
	case !expires.After(now):
		return refuse("the invite that this node joined with expired at %s", expires.Format(time.RFC3339))
	case len(roles) > 0 && !sameRoles(roles, has.Roles):
		return refuse("this node can only pass on the invite that it joined with, which has the roles %s", has.Roles)
	case life > 0 && expires.After(now.Add(life)):
		return refuse("this node can only pass on the invite that it joined with, which lasts until %s", expires.Format(time.RFC3339))
	case !has.Quota.Within(quota):
		return refuse("this node can only pass on the invite that it joined with, which has a larger quota than requested")
	}
	return api.Invite{Ticket: i.buildTicket(addrs).String(), Expires: expires}, nil
}

func sameRoles(a, b []stmt.Role) bool {
	in := func(list []stmt.Role) func(stmt.Role) bool {
		return func(r stmt.Role) bool { return !slices.Contains(list, r) }
	}
	return !slices.ContainsFunc(a, in(b)) && !slices.ContainsFunc(b, in(a))
}
