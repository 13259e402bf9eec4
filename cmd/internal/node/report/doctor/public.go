package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// publicTicketWarning is how long before the ticket expires doctor warns.
const publicTicketWarning = 3 * 24 * time.Hour

// publicChecks returns doctor's checks for a public network.
func (d *Doctor) publicChecks() (out []api.Check) {
	v, self := d.cfg.State.View(), d.cfg.Identity.NodeKey()
	if !v.Public() {
		return nil
	}
	if older := membership.NodesBelowFloor(v); len(older) > 0 {
		out = append(out, api.Check{
			Name: "older nodes", State: "warn", Fix: "upgrade them",
			Detail: "these nodes may treat public members as invited, so those can run apps there, fill their memory and make them disagree with the others: " +
				membership.SummariseKeys(older, v.ShowNode),
		})
	}
	if budget := v.Budget(self); budget > 0 {
		c := api.Check{Name: "budget", State: "ok", Detail: fmt.Sprintf("this node takes %s of its %s of state, which is enough for %d replicas and copies",
			phrase.Bytes(d.cfg.State.Usage(self)), phrase.Bytes(budget), crdt.ClaimsWithin(budget))}
		if n, _ := v.Node(self); n.Full {
			c.State, c.Detail, c.Fix = "warn", c.Detail+"; it has that many, and takes no more", membership.RaiseBudgetHint(self, budget)
		}
		out = append(out, c)
	}
	if text := d.cfg.Ticket.Text(); text != nil {
		out = append(out, publicTicketCheck(*text, d.cfg.State.Invites(), d.cfg.Now()))
	}
	return out
}

// publicTicketCheck warns before the ticket expires or is used up.
func publicTicketCheck(ticket string, invites []crdt.InviteState, now time.Time) api.Check {
	c := api.Check{Name: "public ticket", State: "warn", Fix: "make a new one, and publish it in place of the old one: form net invite --public"}
	t, err := stmt.ParseTicket(ticket)
	body, berr := rootkey.BodyOf(t.Invite)
	if err != nil || berr != nil {
		c.Detail = "the file public-ticket in the data folder is damaged"
		return c
	}
	var used crdt.InviteState
	if at := slices.IndexFunc(invites, func(i crdt.InviteState) bool { return i.Invite == body.Invite }); at >= 0 {
		used = invites[at]
	}
	expires := time.Unix(body.Expires, 0).UTC()
	c.Detail = fmt.Sprintf("%d of %d members have joined, and it expires at %s", len(used.Members), body.Limit, expires.Format(time.RFC3339))
	switch {
	case used.Ended || len(used.Stopped) > 0:
		c.Detail = "it was revoked, so nobody can join"
	case !expires.After(now):
		c.Detail = "it expired at " + expires.Format(time.RFC3339) + ", so nobody can join"
	case used.Admissions >= int(body.Limit):
		c.Detail = fmt.Sprintf("it is used up after %d admissions, so nobody can join", used.Admissions)
	case expires.Sub(now) > publicTicketWarning && used.Admissions*10 < int(body.Limit)*9:
		c.State, c.Fix = "ok", ""
	}
	return c
}
