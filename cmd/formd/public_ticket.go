package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/rootkey"
	"github.com/formthefog/formation/internal/protocol/wellknown"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/store/whole"
)

// publicTicketWarning is how long before the ticket expires doctor warns.
const publicTicketWarning = 3 * 24 * time.Hour

// publishedTicket is the latest public ticket that this node made. An ingress serves it.
type publishedTicket struct {
	path     string
	domains  []string // at which this node serves it
	onChange func()
	text     atomic.Pointer[string]
}

func (p *publishedTicket) load() error {
	b, err := os.ReadFile(p.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	text := strings.TrimSpace(string(b))
	p.text.Store(&text)
	return err
}

func (p *publishedTicket) replace(text string) error {
	if err := whole.Write(p.path, []byte(text+"\n"), 0o600); err != nil {
		return err
	}
	p.text.Store(&text)
	p.onChange()
	return nil
}

// servedNames returns the names for which the ingress needs certificates to serve the ticket.
func (p *publishedTicket) servedNames() []string {
	if p.text.Load() == nil {
		return nil
	}
	return p.domains
}

// serveOwn implements ingress.Config.Own.
func (p *publishedTicket) serveOwn(w http.ResponseWriter, r *http.Request, host string) bool {
	if r.URL.Path != wellknown.Path || !slices.Contains(p.servedNames(), host) {
		return false
	}
	wellknown.Serve(w, *p.text.Load())
	return true
}

// invitePublic makes the network public, and returns a new ticket to publish.
func (o *operator) invitePublic(ctx context.Context, r api.InviteRequest, body stmt.InviteBody) (api.Invite, error) {
	older := ""
	if v := o.state.View(); len(nodesWithoutBudgets(v)) > 0 {
		older = summariseKeys(nodesWithoutBudgets(v), v.ShowNode)
	}
	if err := o.rootRules().MakePublic(ctx, r, older); err != nil {
		return api.Invite{}, err
	}
	inv, err := o.id.signInvite(o.addrs(), body)
	if err != nil {
		return inv, err
	}
	inv.Budget, inv.Limit, inv.ServedAt = body.Budget, int(body.Limit), o.published.domains
	return inv, o.published.replace(inv.Ticket)
}

// raiseBudgetHint tells how a member with this budget gets twice as much.
func raiseBudgetHint(member stmt.Key, budget uint64) string {
	return fmt.Sprintf("the holder of the root key can raise the budget: form member quota %s --max-state %dK", member, min(2*budget, rootkey.MaxBudget)>>10)
}

func budgetProblem(e *crdt.BudgetError) error {
	return api.Problemf(api.ExitNotAllowed, "with this change, your instances, secrets and keys would take %s on every node, including a reserve, and this network gives your key a budget of %s",
		phrase.Bytes(e.Needed), phrase.Bytes(e.Budget)).WithHint("delete instances or secrets that you no longer need (form ls, form rm); or " + raiseBudgetHint(e.Member, e.Budget))
}

// nodesWithoutBudgets returns the nodes of older versions. It ignores public members, who can say anything.
func nodesWithoutBudgets(v *crdt.View) (keys []stmt.Key) {
	for _, n := range v.Nodes() {
		if v.Budget(n.Key) == 0 && !slices.Contains(plan.FeaturesOf(n.Labels), plan.FeatureBudgets) {
			keys = append(keys, n.Key)
		}
	}
	return keys
}

// publicChecks returns doctor's checks for a public network.
func (h *hostInfo) publicChecks() (out []api.Check) {
	v, self := h.state.View(), h.id.nodeKey()
	if !v.Public() {
		return nil
	}
	if older := nodesWithoutBudgets(v); len(older) > 0 {
		out = append(out, api.Check{
			Name: "older nodes", State: "warn", Fix: "upgrade them",
			Detail: "these nodes treat public members as invited, so those can run apps there, fill their memory and make them disagree with the others: " + summariseKeys(older, v.ShowNode),
		})
	}
	if budget := v.Budget(self); budget > 0 {
		c := api.Check{Name: "budget", State: "ok", Detail: fmt.Sprintf("this node takes %s of its %s of state, which is enough for %d replicas and copies",
			phrase.Bytes(h.state.Usage(self)), phrase.Bytes(budget), crdt.ClaimsWithin(budget))}
		if n, _ := v.Node(self); n.Full {
			c.State, c.Detail, c.Fix = "warn", c.Detail+"; it has that many, and takes no more", raiseBudgetHint(self, budget)
		}
		out = append(out, c)
	}
	if text := h.published.text.Load(); text != nil {
		out = append(out, publicTicketCheck(*text, h.state.Invites(), h.now()))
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
