package admin

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// RevocationPlan is the revocation of a ticket.
type RevocationPlan struct {
	Removes     int      // how many members would be removed
	Emptied     []string // as in ForgetPlan
	invite      api.InviteInfo
	withMembers bool
}

// PlanRevocation finds a ticket; see findInvite. It tells who would be removed, who would stay, and why.
func PlanRevocation(ctx context.Context, c *client.Client, name string, withMembers bool) (RevocationPlan, error) {
	inv, err := findInvite(ctx, c, name)
	p := RevocationPlan{invite: inv, withMembers: withMembers}
	if err != nil {
		return p, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return p, err
	}
	if self.Network.AnyOwner && admitsOwners(inv) {
		progress.Warn(ctx, client.KindMembers, "this network admits any owner, because of --accept any, and does not record an owner's ticket; "+
			"so the revocation removes no owner who has joined that way, and keeps none out\n"+
			"hint: to remove an owner, use {form member rm} with its key; to list the keys: {form member ls}\n"+
			"hint: to admit owners only by tickets, start the node that has the root key with --accept members")
	}
	switch {
	case len(inv.Members) == 0 && !withMembers:
	case len(inv.Members) == 0:
		progress.Note(ctx, client.KindMembers, "the network knows no member that has joined with this ticket, so nobody will be removed")
	case !withMembers:
		progress.Note(ctx, client.KindMembers, "%s joined with it and will stay; to remove them too: {form member invite rm --members %s}",
			phrase.Count(len(inv.Members), "member"), inv.Invite)
	default:
		err = p.describeRemovals(ctx, c)
	}
	return p, err
}

// admitsOwners is true also for a ticket whose roles are unknown.
func admitsOwners(inv api.InviteInfo) bool {
	return !slices.Equal(inv.Roles, []string{string(stmt.RoleNode)})
}

// describeRemovals tells what becomes of the members of a ticket, and counts those that go.
func (p *RevocationPlan) describeRemovals(ctx context.Context, c *client.Client) error {
	inv := p.invite
	members, err := c.API().Members(ctx)
	if err != nil {
		return err
	}
	var going, staying, nodes []stmt.Key
	for _, m := range members {
		switch {
		case !slices.Contains(inv.Members, m.Key):
		case outlastsTicket(m, inv):
			staying = append(staying, m.Key)
		case slices.Contains(m.Roles, string(stmt.RoleNode)):
			going, nodes = append(going, m.Key), append(nodes, m.Key)
		default:
			going = append(going, m.Key)
		}
	}
	list := func(keys []stmt.Key) string { return listNames(lists.Map(keys, stmt.Key.Short)) }
	progress.Note(ctx, client.KindMembers, "%s joined with this ticket: %s", phrase.Count(len(inv.Members), "member"), list(inv.Members))
	if len(staying) > 0 {
		progress.Warn(ctx, client.KindMembers, "%s will stay, because the root key or another ticket has admitted them too\n"+
			"hint: to remove the first: {form member rm %s}", list(staying), staying[0])
	}
	if owners := len(going) - len(nodes); owners > 0 && inv.Public {
		progress.Warn(ctx, client.KindMembers, "the network drops their instances for good; to keep a member, first run: {form member quota KEY --max-state 256K}")
	} else if owners > 0 {
		progress.Note(ctx, client.KindMembers, "the instances of %s will stop, and nodes keep their disks for seven days", phrase.Count(owners, "owner"))
	}
	for _, node := range nodes {
		progress.Note(ctx, client.KindMembers, "the node %s will leave the network for good", c.NodeName(ctx, node))
		emptied, err := warnLostData(ctx, c, node)
		if err != nil {
			return err
		}
		p.Emptied = append(p.Emptied, emptied...)
	}
	p.Removes = len(going)
	return warnOwnRemoval(ctx, c, going...)
}

// outlastsTicket follows statesync.Replica.RevokeInvite: another admission keeps a node, or any member of a public ticket.
func outlastsTicket(m api.Member, inv api.InviteInfo) bool {
	return len(m.Roles) > 0 && slices.ContainsFunc(m.Admissions, func(a api.MemberAdmission) bool {
		return (a.Invite == nil || *a.Invite != inv.Invite) && (inv.Public || a.Role == string(stmt.RoleNode))
	})
}

// ApplyRevocation revokes the ticket, and tells how many members have gone with it.
func ApplyRevocation(ctx context.Context, c *client.Client, p RevocationPlan) (api.InviteInfo, error) {
	done, err := RevokeInvite(ctx, c, p.invite.Invite, p.withMembers)
	if err != nil {
		return done, err
	}
	progress.Note(ctx, client.KindMembers, "the ticket is revoked; nobody else can join with it")
	if p.Removes > 0 {
		progress.Note(ctx, client.KindMembers, "removed %s that joined with it", phrase.Count(p.Removes, "member"))
	}
	return done, nil
}
