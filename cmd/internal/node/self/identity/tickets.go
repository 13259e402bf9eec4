package identity

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// SignMember admits key to role with the root key or with this node's invite. If it has neither,
// the error is a Problem with ExitNotAllowed.
func (i *Identity) SignMember(key stmt.Key, role stmt.Role, now time.Time) ([]byte, error) {
	if i.RootKey != nil {
		return stmt.SignMember(i.RootKey, i.Network(), stmt.MemberBody{Key: key, Role: role}, nil, 0, 0)
	}
	raw, err := i.BuildTicket(nil).Join(key, role, now)
	if err != nil {
		return nil, api.Problemf(api.ExitNotAllowed, "this node cannot admit %s: %s", key, phrase.Cause(err.Error())).
			WithHint("ask a node that has the root key")
	}
	return raw, nil
}

// BuildTicket returns a ticket to this node's network with the invite that the node has.
func (i *Identity) BuildTicket(addrs []string) stmt.Ticket {
	return stmt.Ticket{
		Name: i.Name, Root: i.Root, InviteSeed: i.InviteSeed, Invite: i.Invite,
		Bootstrap: addrs, BasePublishers: i.TrustedPublishers(), Settings: i.Settings,
	}
}

// TrustedPublishers returns the keys whose base names this node trusts.
func (i *Identity) TrustedPublishers() []stmt.Key {
	out := slices.Clone(i.Publishers)
	for _, k := range []stmt.Key{i.NodeKey(), i.Root} {
		if !k.IsZero() && !slices.Contains(out, k) && len(out) < stmt.MaxBootstrap {
			out = append(out, k)
		}
	}
	return out
}

// BootstrapAddrs returns the addresses of other nodes from the ticket and from --bootstrap.
func (i *Identity) BootstrapAddrs() []string {
	var out []string
	for _, a := range slices.Concat(i.bootstrapFlags, i.Bootstrap) {
		info, err := peer.AddrInfoFromString(a)
		if err == nil && string(info.ID) != i.NodeKey().PeerID() && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// SignInvite signs a new invite with the root key and returns its ticket.
func (i *Identity) SignInvite(addrs []string, body stmt.InviteBody) (api.Invite, error) {
	t, err := rootkey.WithInvite(i.BuildTicket(addrs), i.RootKey, body)
	if err == nil {
		err = i.CreatedInvites.Add(t.Invite)
	}
	if err != nil {
		return api.Invite{}, err
	}
	return api.Invite{Ticket: t.String(), Expires: time.Unix(body.Expires, 0).UTC()}, nil
}

// PassOnInvite returns the ticket that this node joined with. Only the root key can narrow an
// invite, so PassOnInvite fails if the invite has other roles, lasts longer than ttl, or exceeds
// quota. A zero ttl matches any invite. Empty roles match one that is public, or admits no nodes.
func (i *Identity) PassOnInvite(addrs []string, roles []stmt.Role, ttl time.Duration, quota stmt.Quota, now time.Time) (api.Invite, error) {
	refuse := func(format string, args ...any) (api.Invite, error) {
		return api.Invite{}, api.Problemf(api.ExitNotAllowed, format, args...).
			WithHint("run form net invite on a node that has the root key, or with the kit that has founded the network")
	}
	if len(i.Invite) == 0 {
		return refuse("this node has neither the network's root key nor an invite")
	}
	v, err := stmt.Verify(i.Invite, i.Network())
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
	case len(roles) > 0 && !sameRoles(roles, invite.Roles), len(roles) == 0 && !invite.Public && slices.Contains(invite.Roles, stmt.RoleNode):
		names := lists.Join(invite.Roles, ",", func(r stmt.Role) string { return string(r) })
		return refuse("this node can only pass on the invite that it joined with, which needs --role %s", names)
	case ttl > 0 && expires.After(now.Add(ttl)):
		return refuse("this node can only pass on the invite that it joined with, which lasts until %s", expires.Format(time.RFC3339))
	case !invite.Quota.Within(quota):
		return refuse("this node can only pass on the invite that it joined with, which has a larger quota than requested")
	}
	return api.Invite{Ticket: i.BuildTicket(addrs).String(), Expires: expires}, nil
}

func sameRoles(a, b []stmt.Role) bool {
	set := func(roles []stmt.Role) []stmt.Role { return slices.Compact(slices.Sorted(slices.Values(roles))) }
	return slices.Equal(set(a), set(b))
}

// nodeTicketHint is the next step after a ticket has failed to admit this node.
const nodeTicketHint = "to get a ticket for a node, run this on a node that has the root key: form net invite --role node"

// InvalidTicketHint is the next step after stmt.ErrTicket.
const InvalidTicketHint = "copy the whole ticket, or print a new one on a node that has the root key: form net invite --role node"

// ticketName names the ticket in a message, with its file if it came from one.
func ticketName(c config.Config) string {
	if c.JoinFile != "" {
		return "the ticket in " + c.JoinFile
	}
	return "the ticket"
}

// InvalidTicketProblem explains an error that wraps one of stmt.ParseTicket. It keeps the other
// errors of a configuration, which err may list too.
func InvalidTicketProblem(c config.Config, err error) error {
	text := err.Error()
	if c.JoinFile != "" {
		text = strings.Replace(text, "join: "+stmt.ErrTicket.Error(), stmt.ErrTicket.Error(), 1)
	}
	text = strings.Replace(text, stmt.ErrTicket.Error(), ticketName(c)+" is invalid", 1)
	return api.Problemf(api.ExitUsage, "%s", phrase.Cause(text)).WithHint(InvalidTicketHint)
}

// joinProblem explains why a well-formed ticket does not admit this node. err is from Ticket.Join.
func joinProblem(c config.Config, err error, public bool) error {
	why := phrase.Cause(err.Error())
	if errors.Is(err, stmt.ErrAuthority) { // ParseTicket has checked everything but the role
		why = "it is only for owners or operators"
	}
	hint := nodeTicketHint
	if public {
		hint = RenewPublicHint
	}
	if errors.Is(err, stmt.ErrExpired) {
		hint += "; if this machine's clock is wrong, set it instead: timedatectl set-ntp true"
	}
	return api.Problemf(api.ExitNotAllowed, "%s does not admit a node: %s", ticketName(c), why).WithHint(hint)
}

// refreshTimeout is how long the start of a member waits for the web server, which it does not need.
const refreshTimeout = 3 * time.Second

// RenewPublicHint is the next step after a public ticket has failed to admit this node.
const RenewPublicHint = "ask the network's founder to renew the ticket (form net invite --public), and then start formd again"

// fetchTicket gets the ticket at address. It returns c with that ticket in place of the address if the
// node needs it to be admitted, and else without either. A member only takes the ticket's addresses and
// invite, so the web server can neither stop it nor change its network or its trusted bases.
func (i *Identity) fetchTicket(c config.Config, address wellknown.Address) (config.Config, error) {
	isMember, isKnown := !i.First && !i.Awaits, i.Source == address
	timeout := wellknown.Timeout
	if isMember {
		timeout = refreshTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	t, err := wellknown.Fetch(ctx, nil, address)
	c.Join, c.JoinFile = "", ""
	failure, _ := errors.AsType[*wellknown.Error](err)
	switch isOwn := t.Network() == i.Network(); {
	case failure != nil && i.First && failure.Unreachable:
		return c, api.Problemf(api.ExitUnreachable, "%s", failure.Text).WithHint(failure.Hint)
	case failure != nil && i.First:
		return c, api.Problemf(api.ExitNotFound, "%s", failure.Text).WithHint(failure.Hint)
	case failure != nil && isMember && isKnown:
	case failure != nil:
		i.Warnings = append(i.Warnings, fmt.Sprintf("%s, so the node stays in network %s; %s", failure.Text, i.Network().Short(), failure.Hint))
	case !isOwn && isMember && isKnown:
		i.Warnings = append(i.Warnings,
			fmt.Sprintf("%s now has the ticket of another network (%s), and this node stays in its own (%s); to join the other, use another --data",
				address, t.Network().Short(), i.Network().Short()))
	case isOwn && isMember:
		i.Bootstrap = t.Bootstrap
		if isKnown {
			i.InviteSeed, i.Invite = t.InviteSeed, t.Invite
		}
	default:
		if isKnown {
			t.BasePublishers = i.Publishers
		}
		c.Join, i.Source = t.String(), address // resumeNetwork refuses another network
	}
	return c, nil
}

// HasPublicTicket reports whether this node joined with a published ticket.
func (i *Identity) HasPublicTicket() bool {
	return i.Source != "" || stmt.Ticket{Invite: i.Invite}.Public()
}
