package main

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/whole"
)

// Lifetimes of invites: for a new network's first ticket, for a request without one, and the limit.
const (
	firstInviteTTL   = 30 * 24 * time.Hour
	defaultInviteTTL = 24 * time.Hour
	maxInviteTTL     = 366 * 24 * time.Hour
)

// Invite creates a ticket. With the root key it signs a new invite. Otherwise it passes on the
// invite that this node joined with, unless that grants more than the request asks for.
func (o *operator) Invite(ctx context.Context, r api.InviteRequest) (api.Invite, error) {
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

func (o *operator) createTicket(ctx context.Context, r api.InviteRequest, roles []stmt.Role) (api.Invite, error) {
	ttl, quota := time.Duration(r.Seconds)*time.Second, stmt.Quota(r.Quota)
	bounded := quota != stmt.Quota{}
	if err := o.checkNotRemoved(); err != nil {
		return api.Invite{}, err
	}
	switch {
	case quota.Instances < 0 || quota.Replicas < 0 || quota.CPUs < 0:
		return api.Invite{}, api.Problemf(api.ExitUsage, "a quota cannot be negative")
	case bounded && len(roles) > 0 && !slices.ContainsFunc(roles, func(r stmt.Role) bool { return r != stmt.RoleNode }):
		return api.Invite{}, api.Problemf(api.ExitUsage, "a quota limits owners, but this invite admits no owners").WithHint("add --role owner, or omit the quota")
	case !r.Public && (r.Budget != 0 || r.Limit != 0):
		return api.Invite{}, api.Problemf(api.ExitUsage, "only a public ticket has a budget of state and its own limit of members").WithHint("add --public, or omit --max-state and --max-members")
	case r.Public && o.id.isOpenNetwork():
		return api.Invite{}, api.Problemf(api.ExitUsage, "the network %q is open, and a public network needs a root key", o.id.Name).WithHint("found one with another --data and without --network")
	case r.Public: // invitePublic checks the rest
	case o.id.isOpenNetwork() && (len(roles) > 0 || ttl > 0 || bounded):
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
	if len(roles) == 0 {
		roles = []stmt.Role{stmt.RoleNode, stmt.RoleOwner}
	}
	if r.Public {
		return o.invitePublic(ctx, r, stmt.InviteBody{Roles: roles, Expires: o.now().Add(cmp.Or(ttl, publicInviteTTL)).Unix(), Quota: quota})
	}
	ttl = cmp.Or(ttl, defaultInviteTTL)
	return o.id.signInvite(o.addrs(), stmt.InviteBody{Roles: roles, Expires: o.now().Add(ttl).Unix(), Quota: quota})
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
// invite, so passOnInvite fails if the invite has other roles, lasts longer than ttl, or exceeds
// quota. Empty roles and a zero ttl match any invite.
func (i *identity) passOnInvite(addrs []string, roles []stmt.Role, ttl time.Duration, quota stmt.Quota, now time.Time) (api.Invite, error) {
	refuse := func(format string, args ...any) (api.Invite, error) {
		return api.Invite{}, api.Problemf(api.ExitNotAllowed, format, args...).
			WithHint("run form net invite on a node that has the root key")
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
	return o.id.createdInvites.listInvites()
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

// maxStoredInvites is how many of its latest invites a node remembers.
const maxStoredInvites = 1024

// inviteLog is a file of the invites that this node signed with the root key. The network learns of
// an invite only when somebody joins with it. The file contains no secret.
type inviteLog struct {
	path string
	mu   sync.Mutex
}

// addInvite stores a raw invite, and deletes those that expired more than a month ago.
func (m *inviteLog) addInvite(raw []byte) error {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.load()
	if err != nil {
		return err
	}
	old := time.Now().Add(-30 * 24 * time.Hour).Unix()
	all = slices.DeleteFunc(all, func(raw []byte) bool {
		b, err := inviteBody(raw)
		return err != nil || b.Expires < old
	})
	all = append(all, raw)
	b, err := json.Marshal(all[max(0, len(all)-maxStoredInvites):])
	if err != nil {
		return fmt.Errorf("invites: %w", err)
	}
	return whole.Write(m.path, append(b, '\n'), 0o600)
}

func (m *inviteLog) load() (all [][]byte, err error) {
	b, err := os.ReadFile(m.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("invites: %s: %w", m.path, err)
	}
	return all, nil
}

// listInvites returns the bodies of the invites, oldest first.
func (m *inviteLog) listInvites() ([]stmt.InviteBody, error) {
	if m == nil {
		return nil, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.load()
	if err != nil {
		return nil, err
	}
	var out []stmt.InviteBody
	for _, raw := range all {
		b, err := inviteBody(raw)
		if err != nil {
			return nil, fmt.Errorf("invites: %s: %w", m.path, err)
		}
		out = append(out, b)
	}
	return out, nil
}

// inviteBody decodes a raw invite that this node signed.
func inviteBody(raw []byte) (b stmt.InviteBody, err error) {
	st, err := stmt.Reread(raw)
	if err != nil {
		return b, err
	}
	return b, stmt.Unmarshal(st.Body, &b)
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
