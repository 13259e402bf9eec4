package identity

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/wellknown"
)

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
		i.Warnings = append(i.Warnings, fmt.Sprintf("%s now has the ticket of another network (%s), and this node stays in its own (%s); to join the other, use another --data",
			address, t.Network().Short(), i.Network().Short()))
	case isOwn && isMember:
		if i.Bootstrap = t.Bootstrap; isKnown {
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
