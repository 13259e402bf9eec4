package nodes

import (
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func listTickets(ctx context.Context, c *client.Client, _ route.None) ([]api.InviteInfo, error) {
	list, err := admin.Invites(ctx, c)
	for i, t := range list {
		list[i].Roles, list[i].Members = lists.OrEmpty(t.Roles), lists.OrEmpty(t.Members)
	}
	return lists.OrEmpty(list), err
}

// TicketRequest has the flags of form member invite.
type TicketRequest struct {
	Roles  []string `json:"roles"`
	TTL    string   `json:"ttl"`
	Limits Limits   `json:"limits"`
}

func createTicket(ctx context.Context, c *client.Client, r TicketRequest) (api.Invite, error) {
	var f flags
	ttl, quota := f.duration("ttl", r.TTL), f.limits(r.Limits).ApplyTo(api.Quota{})
	if f.err == nil && ttl != nil {
		f.err = admin.CheckTicketLifetime(*ttl)
	}
	if f.err != nil {
		return api.Invite{}, f.err
	}
	return admin.CreateTicket(ctx, c, api.InviteRequest{Roles: r.Roles, Seconds: int64(orZero(ttl) / time.Second), Quota: quota})
}

// RevokeRequest has the arguments of form member invite rm.
type RevokeRequest struct {
	Ticket  stmt.Key `json:"ticket"`
	Members bool     `json:"members"`
}

func planRevocation(ctx context.Context, c *client.Client, r RevokeRequest) (admin.RevocationPlan, error) {
	return admin.PlanRevocation(ctx, c, r.Ticket.String(), r.Members)
}

func revokeTicket(ctx context.Context, c *client.Client, r RevokeRequest) (api.InviteInfo, error) {
	p, err := planRevocation(ctx, c, r)
	if err != nil {
		return api.InviteInfo{}, err
	}
	return admin.ApplyRevocation(ctx, c, p)
}
