package main

import (
	"context"
	"crypto/ed25519"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/rootkey"
)

// firstInviteTTL is the lifetime of a new network's first ticket.
const firstInviteTTL = 30 * 24 * time.Hour

// Invite creates a ticket. With the root key it signs a new invite. Otherwise it passes on the
// invite that this node joined with, unless that grants more than the request asks for.
func (o *operator) Invite(ctx context.Context, r api.InviteRequest) (api.Invite, error) {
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

func (o *operator) createTicket(ctx context.Context, r api.InviteRequest, roles []stmt.Role) (api.Invite, error) {
	ttl, quota := time.Duration(r.Seconds)*time.Second, stmt.Quota(r.Quota)
	if err := o.checkNotRemoved(); err != nil {
		return api.Invite{}, err
	}
	switch {
	case len(r.Operators) > 0 && o.id.isOpenNetwork():
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open: it cannot exclude anybody", o.id.Name).WithHint("ask for its ticket without --operator")
	case r.Public && o.id.isOpenNetwork():
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open, and a public network needs a root key", o.id.Name).WithHint("found one with another --data and without --network")
	case r.Public:
		return o.invitePublic(ctx, r, rootkey.NewInviteBody(r, roles, o.now()))
	case o.id.isOpenNetwork() && (len(roles) > 0 || ttl > 0 || quota != stmt.Quota{}):
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open: anyone who knows its name is a member, in every role and without expiry", o.id.Name).
			WithHint("ask for its ticket without --role, --ttl and --max-…")
	case o.id.isOpenNetwork():
		return api.Invite{Ticket: o.id.buildTicket(o.addrs()).String()}, nil
	case o.id.RootKey == nil:
		if err := o.checkOwnInvite(); err != nil {
			return api.Invite{}, err
		}
		return o.id.passOnInvite(o.addrs(), roles, ttl, quota, o.now())
	}
	return o.id.signInvite(o.addrs(), rootkey.NewInviteBody(r, roles, o.now()))
}

// signInvite signs a new invite with the root key and returns its ticket.
func (i *identity) signInvite(addrs []string, body stmt.InviteBody) (api.Invite, error) {
	t, err := rootkey.WithInvite(i.buildTicket(addrs), i.RootKey, body)
	if err == nil {
		err = i.createdInvites.Add(t.Invite)
	}
	if err != nil {
		return api.Invite{}, err
	}
	return api.Invite{Ticket: t.String(), Expires: time.Unix(body.Expires, 0).UTC()}, nil
}

// passOnInvite returns the ticket that this node joined with. Only the root key can narrow an
// invite, so passOnInvite fails if the invite has other roles, lasts longer than ttl, or exceeds
// quota. Empty roles and a zero ttl match any invite.
func (i *identity) passOnInvite(addrs []string, roles []stmt.Role, ttl time.Duration, quota stmt.Quota, now time.Time) (api.Invite, error) {
	refuse := func(format string, args ...any) (api.Invite, error) {
		return api.Invite{}, api.Problemf(api.ExitNotAllowed, format, args...).
			WithHint("run form net invite on a node that has the root key, or with the kit that has founded the network")
	}
	if len(i.Invite) == 0 {
		return refuse("this node has neither the network's root key nor an invite")
	}
	v, err := stmt.Verify(i.Invite, i.networkID())
	if err != nil {
		return api.Invite{}, err
	}
	var invite stmt.InviteBody
	if err := stmt.Unmarshal(v.Body, &invite); err != nil {
		return api.Invite{}, err
	}
	expires := time.Unix(invite.Expires, 0).UTC()
	switch {
	case invite.Limit == 1:
		return refuse("the invite that this node joined with was for this node alone")
	case !expires.After(now):
		return refuse("the invite that this node joined with expired at %s", expires.Format(time.RFC3339))
	case len(roles) > 0 && !sameRoles(roles, invite.Roles):
		return refuse("this node can only pass on the invite that it joined with, which has the roles %s", invite.Roles)
	case ttl > 0 && expires.After(now.Add(ttl)):
		return refuse("this node can only pass on the invite that it joined with, which lasts until %s", expires.Format(time.RFC3339))
	case !invite.Quota.Within(quota):
		return refuse("this node can only pass on the invite that it joined with, which has a larger quota than requested")
	}
	return api.Invite{Ticket: i.buildTicket(addrs).String(), Expires: expires}, nil
}

func sameRoles(a, b []stmt.Role) bool {
	set := func(roles []stmt.Role) []stmt.Role { return slices.Compact(slices.Sorted(slices.Values(roles))) }
	return slices.Equal(set(a), set(b))
}

// CreatedInvites lists the invites that this node created.
func (o *operator) CreatedInvites() ([]stmt.InviteBody, error) {
	return o.id.createdInvites.List()
}

// checkOwnInvite returns a Problem if the invite that this node joined with was revoked.
func (o *operator) checkOwnInvite() error {
	if len(o.id.InviteSeed) == 0 || o.state == nil {
		return nil
	}
	if revokedInvites(o.state)[stmt.KeyOf(ed25519.NewKeyFromSeed(o.id.InviteSeed))] {
		return api.Problemf(api.ExitNotAllowed, "the invite that this node joined with was revoked").
			WithHint("run form net invite on a node that has the root key")
	}
	return nil
}

// checkNotRemoved returns a Problem if this node was removed from its network.
func (o *operator) checkNotRemoved() error {
	if o.state == nil || o.id.isOpenNetwork() {
		return nil
	}
	if v := o.state.View(); v.IsMember(o.id.nodeKey(), stmt.RoleNode) || o.state.Revocation(o.id.nodeKey(), o.id.Admission) == nil {
		return nil
	}
	return api.Problemf(api.ExitNotAllowed, "this node was removed from its network and cannot admit anybody").
		WithHint("run form net invite on another node of the network")
}
