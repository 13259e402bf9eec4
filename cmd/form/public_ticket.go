package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
)

// The kit pins the ticket that an address gave first, and so its network. Commands use the pinned
// ticket, and ask the web server again only when that ticket fails.

// pinnedTicket returns the ticket that the kit has for an address, or nil.
func (a *app) pinnedTicket(address wellknown.Address) (*stmt.Ticket, error) {
	path := a.kitDir().PinnedTicket(string(address))
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	t, err := stmt.ParseTicket(string(b))
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s is damaged: %w", path, err).Hint("to get the ticket again: {form kit init --force --ticket %s}", address)
	}
	return &t, nil
}

// fetchTicket returns the ticket at an address. If pinned is not nil, the ticket must be for its network.
func fetchTicket(ctx context.Context, address wellknown.Address, pinned *stmt.Ticket) (*stmt.Ticket, error) {
	t, err := wellknown.Fetch(ctx, nil, address)
	switch failure, _ := errors.AsType[*wellknown.Error](err); {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case failure != nil && failure.Unreachable:
		return nil, usererr.Errorf(api.ExitUnreachable, "%s", failure.Text).Hint("%s", failure.Hint)
	case failure != nil:
		return nil, usererr.Errorf(api.ExitNotFound, "%s", failure.Text).Hint("%s", failure.Hint)
	case pinned != nil && t.Network() != pinned.Network():
		return nil, usererr.Errorf(api.ExitNotAllowed, "%s now has the ticket of another network (%s) than before (%s), and form does not follow it",
			address, t.Network().Short(), pinned.Network().Short()).
			Hint("if the network's founder has announced this, switch with: {form kit init --force --ticket %s}", address)
	}
	return &t, nil
}

func (a *app) pinTicket(address wellknown.Address, t *stmt.Ticket) error {
	return kit.WriteFile(a.kitDir().PinnedTicket(string(address)), []byte(t.String()+"\n"))
}

// ticketAt returns the pinned ticket of an address. At the first use, it fetches and pins one.
func (a *app) ticketAt(address wellknown.Address) (*stmt.Ticket, error) {
	t, err := a.pinnedTicket(address)
	if t != nil || err != nil {
		return t, err
	}
	if t, err = fetchTicket(context.Background(), address, nil); err != nil {
		return nil, err
	}
	if err := a.pinTicket(address, t); err != nil {
		return nil, fmt.Errorf("pin the network of %s: %w", address, err)
	}
	a.p.Note("%s is network %s; form keeps to that network from now on", address, t.Network().Short())
	return t, nil
}

// renewTicket fetches the ticket again if it came from an address, and reports whether it has changed.
// The web server cannot change whose bases form trusts.
func (a *app) renewTicket(ctx context.Context, c kit.Config) bool {
	_, text := a.ticketText(c)
	address, ok := wellknown.ParseAddress(text)
	if !ok {
		return false
	}
	pinned, err := a.pinnedTicket(address)
	if pinned == nil || err != nil {
		return false // findTicket has reported it
	}
	t, err := fetchTicket(ctx, address, pinned)
	if err == nil {
		t.BasePublishers = pinned.BasePublishers
		err = a.pinTicket(address, t)
	}
	if err != nil && ctx.Err() == nil {
		text, hints, _ := a.explainError(err)
		a.p.Warn("%s", advice.WithHints(text, hints...))
	}
	return err == nil && t.String() != pinned.String()
}

// pinForKit fetches and pins the ticket for form kit init, if text is an address. Only force lets the
// address change its network.
func (a *app) pinForKit(ctx context.Context, text string, force bool) error {
	address, ok := wellknown.ParseAddress(text)
	if !ok {
		return nil
	}
	var pinned *stmt.Ticket
	var err error
	if !force {
		if pinned, err = a.pinnedTicket(address); err != nil {
			return err
		}
	}
	t, err := fetchTicket(ctx, address, pinned)
	if e, ok := errors.AsType[*usererr.Error](err); ok && e.Code != api.ExitNotAllowed && pinned != nil {
		a.p.Warn("%s; the kit keeps the ticket that it has", e.Text)
		return nil
	}
	if err != nil {
		return err
	}
	return a.pinTicket(address, t)
}

// publicRefusalHints returns the hints for an owner that a public ticket has not admitted.
func publicRefusalHints(t *stmt.Ticket) (hints []advice.Text) {
	if _, err := inviteExpiry(t); err != nil {
		hints = append(hints, advice.Textf("the network's ticket is no longer valid (%v)", err))
	}
	return append(hints, advice.Textf("ask the network's founder to renew the ticket: {form member invite --public}"))
}
