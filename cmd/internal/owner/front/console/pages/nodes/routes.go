// Package nodes serves the console's pages about nodes, members and tickets.
//
// Guarantees: a drain or a refusal acts only on the node that its request names. A change that stops
// replicas or removes members is checked again when it is carried out.
package nodes

import (
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
)

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route {
	return []route.Route{
		route.Read("node.details", readDetails),
		route.Read("node.guests", readGuests),
		route.Read("node.checks", readChecks),
		route.Read("node.refusals", readRefusals),
		route.Read("node.plan-forget", planned.ShowFor(planForget)),
		route.Read("node.plan-withdrawal", planned.ShowFor(planWithdrawal)),
		route.Read("node.plan-drain", planned.Show(planDrain)),
		route.Read("node.plan-refusal", planned.ShowFor(planRefusal)),
		route.Read("node.plan-vouch", planned.Show(planVouch)),
		route.Action("node.drain", drain),
		route.Action("node.refuse", refuse),
		route.Action("node.vouch", vouch),
		route.Action("node.forget", forget),

		route.Read("members.access", readAccess),
		route.Read("members.list", listMembers),
		route.Read("members.earlier-quota", readEarlierQuota),
		route.Read("members.plan-admission", planAdmission),
		route.Read("members.plan-quota", planned.ShowFor(planQuota)),
		route.Read("members.plan-removal", planned.ShowFor(planRemoval)),
		route.Action("members.admit", admit),
		route.Action("members.set-quota", setQuota),
		route.Action("members.remove", removeMember),

		route.Read("tickets.list", listTickets),
		route.Read("tickets.plan-revocation", planned.ShowFor(planRevocation)),
		route.Action("tickets.create", createTicket),
		route.Action("tickets.revoke", revokeTicket),

		route.Read("keys.list", listKeys),
		route.Read("keys.plan-removal", planned.Show(planKeyRemoval)),
		route.Action("keys.remove", removeKey),
	}
}
