package operator

import (
	"context"
	"crypto/ed25519"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt/stmt"
)

// Invite creates a ticket. With the root key it signs a new invite. Otherwise it passes on the
// invite that this node joined with, unless that grants more than the request asks for.
func (o *Service) Invite(ctx context.Context, r api.InviteRequest) (api.Invite, error) {
	roles, err := rootkey.CheckInvite(r)
	if err != nil {
		return api.Invite{}, err
	}
	inv, err := o.createTicket(ctx, r, roles)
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

func (o *Service) createTicket(ctx context.Context, r api.InviteRequest, roles []stmt.Role) (api.Invite, error) {
	ttl, quota := time.Duration(r.Seconds)*time.Second, stmt.Quota(r.Quota)
	if err := o.checkNotRemoved(); err != nil {
		return api.Invite{}, err
	}
	switch {
	case len(r.Operators) > 0 && o.cfg.Identity.IsOpenNetwork():
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", o.cfg.Identity.Name).
			WithHint("ask for its ticket without --operator")
	case r.Public && o.cfg.Identity.IsOpenNetwork():
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open, and a public network needs a root key", o.cfg.Identity.Name).
			WithHint("found one with another --data and without --network")
	case r.Public:
		return o.invitePublic(ctx, r, rootkey.NewInviteBody(r, roles, o.cfg.Now()))
	case o.cfg.Identity.IsOpenNetwork() && (len(roles) > 0 || ttl > 0 || quota != stmt.Quota{}):
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open: anyone who knows its name is a member, in every role and without expiry",
			o.cfg.Identity.Name).
			WithHint("ask for its ticket without --role, --ttl and --max-…")
	case o.cfg.Identity.IsOpenNetwork():
		return api.Invite{Ticket: o.cfg.Identity.BuildTicket(o.cfg.Addrs()).String()}, nil
	case o.cfg.Identity.RootKey == nil:
		if err := o.checkOwnInvite(); err != nil {
			return api.Invite{}, err
		}
		return o.cfg.Identity.PassOnInvite(o.cfg.Addrs(), roles, ttl, quota, o.cfg.Now())
	}
	return o.cfg.Identity.SignInvite(o.cfg.Addrs(), rootkey.NewInviteBody(r, roles, o.cfg.Now()))
}

// CreatedInvites lists the invites that this node created.
func (o *Service) CreatedInvites() ([]stmt.InviteBody, error) {
	return o.cfg.Identity.CreatedInvites.List()
}

// checkOwnInvite returns a Problem if the invite that this node joined with was revoked.
func (o *Service) checkOwnInvite() error {
	if len(o.cfg.Identity.InviteSeed) == 0 || o.cfg.State == nil {
		return nil
	}
	if membership.RevokedInvites(o.cfg.State)[stmt.KeyOf(ed25519.NewKeyFromSeed(o.cfg.Identity.InviteSeed))] {
		return api.Problemf(api.ExitNotAllowed, "the invite that this node joined with was revoked").
			WithHint("run form net invite on a node that has the root key")
	}
	return nil
}

// checkNotRemoved returns a Problem if this node was removed from its network.
func (o *Service) checkNotRemoved() error {
	if o.cfg.State == nil || o.cfg.Identity.IsOpenNetwork() {
		return nil
	}
	self := o.cfg.Identity.NodeKey()
	isMember := o.cfg.State.View().IsMember(self, stmt.RoleNode)
	if isMember || o.cfg.State.Revocation(self, o.cfg.Identity.Admission) == nil {
		return nil
	}
	return api.Problemf(api.ExitNotAllowed, "this node was removed from its network and cannot admit anybody").
		WithHint("run form net invite on another node of the network")
}

// invitePublic makes the network public, and returns a new ticket to publish.
func (o *Service) invitePublic(ctx context.Context, r api.InviteRequest, body stmt.InviteBody) (api.Invite, error) {
	older := ""
	if v := o.cfg.State.View(); len(membership.NodesBelowFloor(v)) > 0 {
		older = membership.SummariseKeys(membership.NodesBelowFloor(v), v.ShowNode)
	}
	if err := o.MakePublic(ctx, r, older); err != nil {
		return api.Invite{}, err
	}
	inv, err := o.cfg.Identity.SignInvite(o.cfg.Addrs(), body)
	if err != nil {
		return inv, err
	}
	inv.Budget, inv.Limit, inv.ServedAt = body.Budget, int(body.Limit), o.cfg.Ticket.Domains
	return inv, o.cfg.Ticket.Replace(inv.Ticket)
}
