package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt/stmt"
)

func newMemberInviteLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "list tickets, and how many members joined with each",
		Long: `Lists the tickets that this node or this kit created, those that members joined with, and those that
were revoked. Each ticket is identified by the key of its invite.`,
		Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			list, err := admin.Invites(ctx, c)
			if err != nil {
				return err
			}
			return answerTable(a, list, []string{"TICKET", "ROLES", "ENDS", "JOINED", ""}, func(i api.InviteInfo) []string {
				state := ""
				if i.Revoked {
					state = "revoked"
				} else if i.Public {
					state = fmt.Sprintf("public, for %d", i.Limit)
				}
				return []string{i.Invite.String(), strings.Join(i.Roles, ", "), phrase.Time(i.Expires), fmt.Sprint(len(i.Members)), state}
			})
		}),
	}
}

func newMemberInviteRmCommand(a *app) *cobra.Command {
	members, yes := false, false
	c := &cobra.Command{
		Use: "rm TICKET", Aliases: []string{"revoke"}, Short: "revoke a ticket, so that nobody else can join with it",
		Long: `Revokes a ticket. Members that joined with it stay, unless you add --members: then their nodes
leave the network and their instances stop, as with form member rm. TICKET is the ticket
itself, its key, or the end of the key.

This command needs the root key: use the kit that has founded the network, or the local socket
of a node that has the key.`,
		Args: argsBetween(1, 1, "one TICKET"),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			return a.runInviteRm(ctx, c, args[0], members, yes)
		}),
	}
	c.Flags().BoolVar(&members, "members", false, "also remove the members that joined with the ticket")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) runInviteRm(ctx context.Context, c *client.Client, name string, members, yes bool) error {
	p, err := admin.PlanRevocation(ctx, c, name, members)
	if err != nil {
		return err
	}
	if p.Removes > 0 {
		question := fmt.Sprintf("Revoke the ticket, and remove %s?", phrase.Count(p.Removes, "member"))
		if ok, err := a.confirmLoss(ctx, p.Emptied, question, "Revoke", "Keep", yes); err != nil || !ok {
			return err
		}
	}
	done, err := admin.ApplyRevocation(ctx, c, p)
	if err != nil {
		return err
	}
	return a.p.PrintLine(done, done.Invite)
}

type inviteOptions struct {
	request   api.InviteRequest
	ttl       time.Duration // 0 if not given
	operators []string
}

func newMemberInviteCommand(a *app) *cobra.Command {
	var o inviteOptions
	r := &o.request
	c := &cobra.Command{
		Use: "invite", Short: "print a ticket that lets others join",
		Long: `Prints a ticket: the network's ID, addresses of nodes, and an invite that
expires after --ttl. Until then anyone who has the ticket can join, so treat it like a
password.

The ticket admits owners, who ship apps. To admit nodes, add --role node. A node can read the disks
and secrets of every app that names no hosts.

The kit that has founded the network with form node add signs a new invite itself. Other kits ask
the local formd. A node that has the root key creates a new invite. A node that joined with an invite can pass
that invite on until it expires, but refuses a request for a more restricted one. The ticket
of an open network has no invite.

--operator names the operators of the nodes that join with the ticket. An operator may remove
such a node (form node forget), and formd --accept operator runs the operator's instances.

The --max flags limit each owner that the ticket admits. Replicas over a limit do not run.
By default there are no limits.

--public makes the network public for good, and prints a ticket to publish at
https://DOMAIN/.well-known/formation. An ingress with the root key serves it at its
--ingress-domain. By default it lasts 30 days and admits 1000 members, each with 256K of state,
4 instances, 8 replicas, 16 CPUs, 16G of memory and 200G of disk. To renew it, run the command
again. See docs/how-to/admit-members.md.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("ttl") {
				o.ttl = 0
			} else if err := admin.CheckTicketLifetime(o.ttl); err != nil {
				return err
			}
			if r.Public {
				r.Quota = (&quotaFlags{r.Quota}).change(cmd.Flags().Changed).ApplyTo(admin.PublicQuota)
			}
			if cmd.Flags().Changed("max-members") && r.Limit < 1 {
				return usererr.Errorf(api.ExitUsage, "--max-members: %d is less than 1", r.Limit)
			}
			return a.runInvite(cmd.Context(), o)
		},
	}
	f := c.Flags()
	f.StringSliceVar(&r.Roles, "role", nil, "roles that the ticket admits: node, operator, owner (default: owner, and with --public or --operator also node)")
	f.StringSliceVar(&o.operators, "operator", nil, "key of the operator of the nodes that join with the ticket")
	f.DurationVar(&o.ttl, "ttl", 24*time.Hour, "how long the ticket is valid")
	f.IntVar(&r.Quota.Instances, "max-instances", 0, "maximum number of instances per owner (0: no limit)")
	f.IntVar(&r.Quota.Replicas, "max-replicas", 0, "maximum number of replicas per owner (0: no limit)")
	f.IntVar(&r.Quota.CPUs, "max-cpus", 0, "maximum number of virtual CPUs per owner (0: no limit)")
	f.Var((*limitSize)(&r.Quota.Memory), "max-memory", "maximum memory per owner, such as 8G")
	f.Var((*limitSize)(&r.Quota.Disk), "max-disk", "maximum disk space per owner, such as 100G")
	f.BoolVar(&r.Public, "public", false, "make a ticket that anybody may use, and the network public")
	f.Var((*byteSize)(&r.Budget), "max-state", "with --public: the budget of state per member (default 256K)")
	f.IntVar(&r.Limit, "max-members", 0, "with --public: how many nodes and owners may join (default 1000)")
	c.AddCommand(newMemberInviteLsCommand(a), newMemberInviteRmCommand(a))
	return c
}

func (a *app) runInvite(ctx context.Context, o inviteOptions) (err error) {
	r := o.request
	for _, role := range r.Roles {
		if !slices.Contains([]stmt.Role{stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner}, stmt.Role(role)) {
			return usererr.Errorf(api.ExitUsage, "--role: %q is not node, operator or owner", role)
		}
	}
	for _, word := range o.operators {
		k, err := stmt.ParseKey(word)
		if err != nil {
			return usererr.Errorf(api.ExitUsage, "--operator: %w", err).Hint("use a peer ID, as {form key show} prints it")
		}
		r.Operators = append(r.Operators, k)
	}
	if q := r.Quota; q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0 {
		return usererr.Errorf(api.ExitUsage, "a --max flag must not be negative")
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	r.Seconds = int64(o.ttl / time.Second)
	if r.Public {
		return a.runPublicInvite(ctx, c, r)
	}
	inv, err := admin.CreateTicket(ctx, c, r)
	if err != nil {
		return err
	}
	if len(r.Roles) == 0 || slices.Contains(r.Roles, string(stmt.RoleOwner)) {
		admin.NoteClosedNodes(ctx, c)
	}
	return a.p.PrintLine(inv, inv.Ticket)
}

func (a *app) runPublicInvite(ctx context.Context, c *client.Client, r api.InviteRequest) error {
	inv, err := admin.InvitePublic(ctx, c, r)
	if err != nil {
		return err
	}
	a.p.Note("the network is public: %s can join with this ticket until %s, each with %s of state",
		phrase.Count(inv.Limit, "member"), phrase.Time(&inv.Expires), phrase.Bytes(inv.Budget))
	if len(inv.ServedAt) > 0 {
		a.p.Note("this node serves the ticket at %s; others join with: formd run --join %s, or {form kit init --ticket %[2]s}",
			wellknown.Address(inv.ServedAt[0]).URL(), inv.ServedAt[0])
	} else {
		a.p.Note("publish it on a web server as %s; others then join with: formd run --join example.org, or {form kit init --ticket example.org}",
			wellknown.Address("example.org").URL())
	}
	return a.p.PrintLine(inv, inv.Ticket)
}

// byteSize is a flag for a size, written as a whole number and a unit.
type byteSize uint64

func (b *byteSize) String() string {
	if *b == 0 {
		return ""
	}
	return phrase.Bytes(uint64(*b))
}

func (b *byteSize) Type() string { return "SIZE" }

func (b *byteSize) Set(s string) error {
	n, err := phrase.ParseSize(s)
	*b = byteSize(n)
	return err
}
