package main

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func newNetInviteLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "list tickets, and how many members joined with each",
		Long: `Lists the tickets that this node created, those that members joined with, and those that
were revoked. Each ticket is identified by the key of its invite.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error {
				list, err := c.API().Invites(cmd.Context())
				if err != nil {
					return err
				}
				return a.p.Answer(list, func(w io.Writer) {
					var rows [][]string
					for _, i := range list {
						state := ""
						if i.Revoked {
							state = "revoked"
						}
						rows = append(rows, []string{i.Invite.String(), strings.Join(i.Roles, ", "), formatTime(i.Expires), fmt.Sprint(len(i.Members)), state})
					}
					cli.Table(w, []string{"TICKET", "ROLES", "ENDS", "JOINED", ""}, rows)
				})
			})
		},
	}
}

func newNetInviteRmCommand(a *app) *cobra.Command {
	members, yes := false, false
	c := &cobra.Command{
		Use: "rm TICKET", Aliases: []string{"remove", "revoke"}, Short: "revoke a ticket, so that nobody else can join with it",
		Long: `Revokes a ticket. Members that joined with it stay, unless you add --members: then their nodes
leave the network and their instances stop, as with form member rm. TICKET is the ticket
itself, its key, or the end of the key. Run this command on a node that has the root key,
through its local socket.

Nodes of the first version ignore a plain revocation, and admit newcomers until the ticket
expires. They do obey a revocation with --members.`,
		Args: argsBetween(1, 1, "one TICKET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error { return a.runInviteRm(cmd.Context(), c, args[0], members, yes) })
		},
	}
	c.Flags().BoolVar(&members, "members", false, "also remove the members that joined with the ticket")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) runInviteRm(ctx context.Context, c *swarm.Conn, name string, members, yes bool) error {
	inv, err := a.findInvite(ctx, c, name)
	if err != nil {
		return err
	}
	if members && len(inv.Members) > 0 {
		var keys []string
		for _, k := range inv.Members {
			keys = append(keys, k.Short())
		}
		a.p.Note("%s joined with this ticket: %s", countText(len(keys), "member"), strings.Join(keys, ", "))
		if ok, err := a.confirm(ctx, fmt.Sprintf("Revoke the ticket, and remove %s?", countText(len(keys), "member")), "Revoke", "Keep", yes); err != nil || !ok {
			return err
		}
	}
	done, err := c.API().RevokeInvite(ctx, inv.Invite, members)
	if err != nil {
		return err
	}
	if !members && len(inv.Members) > 0 {
		a.p.Note("%s joined with it and will stay; to remove them too: form net invite rm --members %s", countText(len(inv.Members), "member"), inv.Invite)
	}
	return a.p.Answer(done, func(w io.Writer) { fmt.Fprintln(w, done.Invite) })
}

// findInvite resolves name, which is a ticket, an invite's key or the end of that key. The node
// need not know a ticket or a whole key.
func (a *app) findInvite(ctx context.Context, c *swarm.Conn, name string) (api.InviteInfo, error) {
	list, err := c.API().Invites(ctx)
	if err != nil {
		return api.InviteInfo{}, err
	}
	if strings.HasPrefix(name, "form1") {
		t, err := stmt.ParseTicket(name)
		if err != nil {
			return api.InviteInfo{}, cli.Errorf(api.ExitUsage, "%w", err)
		}
		if len(t.InviteSeed) == 0 {
			return api.InviteInfo{}, cli.Errorf(api.ExitUsage, "the ticket has no invite, because its network is open")
		}
		if network, err := c.Network(ctx); err != nil || network != t.Network() {
			return api.InviteInfo{}, cli.Errorf(api.ExitUsage, "the ticket is for another network, %q", t.Name)
		}
		name = stmt.KeyOf(ed25519.NewKeyFromSeed(t.InviteSeed)).String()
	}
	var found []api.InviteInfo
	for _, i := range list {
		if id := i.Invite.String(); id == name || len(name) >= 4 && strings.HasSuffix(id, strings.TrimPrefix(name, "…")) {
			found = append(found, i)
		}
	}
	if len(found) == 1 {
		return found[0], nil
	}
	if len(found) > 1 {
		return api.InviteInfo{}, cli.Errorf(api.ExitUsage, "%q matches %d tickets", name, len(found)).Hint("use the whole key: form net invite ls")
	}
	key, err := stmt.ParseKey(name)
	if err != nil {
		return api.InviteInfo{}, cli.Errorf(api.ExitNotFound, "this node knows no ticket %q", name).Hint("to list the tickets: form net invite ls").Hint("or pass the whole ticket")
	}
	return api.InviteInfo{Invite: key}, nil
}
