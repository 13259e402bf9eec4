// Package nodes serves the console's pages about nodes, members and tickets.
//
// Guarantees: a drain or a refusal acts only on the node that its request names. A change that stops
// replicas or removes members is checked again when it is carried out.
package nodes

import (
	"context"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/console/route"
	"github.com/formthefog/formation/internal/text/progress"
)

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route {
	return []route.Route{
		route.Read("node.details", readDetails),
		route.Read("node.guests", readGuests),
		route.Read("node.checks", readChecks),
		route.Read("node.refusals", readRefusals),
		route.Read("node.plan-forget", showPlan(planForget)),
		route.Read("node.plan-withdrawal", showPlan(planWithdrawal)),
		route.Action("node.drain", drain),
		route.Action("node.refuse", refuse),
		route.Action("node.vouch", vouch),
		route.Action("node.forget", forget),

		route.Read("members.access", readAccess),
		route.Read("members.list", listMembers),
		route.Read("members.earlier-quota", readEarlierQuota),
		route.Read("members.plan-admission", planAdmission),
		route.Read("members.plan-quota", showPlan(planQuota)),
		route.Read("members.plan-removal", showPlan(planRemoval)),
		route.Action("members.admit", admit),
		route.Action("members.set-quota", setQuota),
		route.Action("members.remove", removeMember),

		route.Read("tickets.list", listTickets),
		route.Read("tickets.plan-revocation", showPlan(planRevocation)),
		route.Action("tickets.create", createTicket),
		route.Action("tickets.revoke", revokeTicket),

		route.Read("keys.list", listKeys),
		route.Action("keys.remove", removeKey),
	}
}

// Plan has what the command line prints before it asks.
type Plan struct {
	Notes    []string `json:"notes"`
	Warnings []string `json:"warnings"`
}

// showPlan turns a verb that only plans into a call that returns its notes and warnings.
func showPlan[In, Out any](verb func(context.Context, *client.Client, In) (Out, error)) func(context.Context, *client.Client, In) (Plan, error) {
	return func(ctx context.Context, c *client.Client, in In) (Plan, error) {
		return collectPlan(ctx, func(ctx context.Context) error {
			_, err := verb(ctx, c, in)
			return err
		})
	}
}

// collectPlan returns the notes and warnings of a verb that only plans.
func collectPlan(ctx context.Context, verb func(context.Context) error) (Plan, error) {
	p := Plan{Notes: []string{}, Warnings: []string{}}
	err := verb(progress.WithObserver(ctx, func(e progress.Event) {
		switch e.Type {
		case progress.TypeNote:
			p.Notes = append(p.Notes, e.Text)
		case progress.TypeWarning:
			p.Warnings = append(p.Warnings, e.Text)
		}
	}))
	return p, err
}
