package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

func newMemberCommand(a *app) *cobra.Command {
	return newGroupCommand("member", "manage the members of the network", newMemberInviteCommand(a),
		newMemberLsCommand(a), newMemberAddCommand(a), newMemberRmCommand(a), newMemberQuotaCommand(a))
}

func newMemberLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "list nodes, owners and operators, with their quotas",
		Long: `Lists every key in the network: its roles, the ticket that admitted it and when that ticket
expires, and the resources that its instances use next to its quota. A member stays after its
ticket expires. Removed keys are listed too.`,
		Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			list, err := c.API().Members(ctx)
			if err != nil {
				return err
			}
			return a.p.PrintResult(list, func(w io.Writer) { writeMembers(ctx, c, w, list) })
		}),
	}
}

func writeMembers(ctx context.Context, c *client.Client, w io.Writer, list []api.Member) {
	header := []string{"MEMBER", "MACHINE", "ROLES", "ADMITTED BY", "INSTANCES", "REPLICAS", "CPUS", "MEMORY", "DISK"}
	if slices.ContainsFunc(list, func(m api.Member) bool { return m.Budget > 0 }) {
		header = append(header, "STATE")
	}
	cli.TableOf(w, list, header, func(m api.Member) []string {
		state := ""
		if m.State > 0 {
			state = byteUsageText(m.State, m.Budget)
		} else if m.Budget > 0 {
			state = "at most " + phrase.Bytes(m.Budget)
		}
		return []string{
			m.Key.String(), admin.MemberNodeName(ctx, c, m), rolesText(m), admittedText(m.Admissions),
			usageText(m.Usage.Instances, m.Quota.Instances), usageText(m.Usage.Replicas, m.Quota.Replicas),
			usageText(m.Usage.CPUs, m.Quota.CPUs), byteUsageText(m.Usage.Memory, m.Quota.Memory), byteUsageText(m.Usage.Disk, m.Quota.Disk), state,
		}[:len(header)]
	})
	for _, m := range list {
		if !m.Fence.IsZero() {
			progress.Note(ctx, client.KindMembers, "the fence of %s: %s", m.Key.Short(), m.Fence)
		}
	}
}

func rolesText(m api.Member) string {
	roles := strings.Join(m.Roles, ", ")
	if !m.Removed {
		return roles
	}
	return strings.TrimPrefix(roles+", removed", ", ")
}

// admittedText names the root key, or else the ticket that expires last.
func admittedText(list []api.MemberAdmission) string {
	if len(list) == 0 {
		return ""
	}
	// A change of the quota adds an admission by the root key, so a ticket tells better how the member joined.
	list = slices.DeleteFunc(slices.Clone(list), func(a api.MemberAdmission) bool { return a.Invite == nil })
	if len(list) == 0 {
		return "the root"
	}
	last := list[0]
	for _, a := range list {
		if a.Expires != nil && (last.Expires == nil || a.Expires.After(*last.Expires)) {
			last = a
		}
	}
	text := "ticket " + last.Invite.Short()
	if last.Expires != nil {
		text += " until " + last.Expires.Format("2006-01-02 15:04")
	}
	return text
}

// usageText returns "n/limit", or just n if the limit is 0.
func usageText(n, bound int) string {
	if bound == 0 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d/%d", n, bound)
}

func byteUsageText(n, bound uint64) string {
	if bound == 0 {
		return phrase.Bytes(n)
	}
	return phrase.Bytes(n) + "/" + phrase.Bytes(bound)
}

type quotaFlags struct{ api.Quota }

func (q *quotaFlags) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.IntVar(&q.Instances, "max-instances", 0, "maximum number of instances (0: no limit)")
	f.IntVar(&q.Replicas, "max-replicas", 0, "maximum number of replicas in total (0: no limit)")
	f.IntVar(&q.CPUs, "max-cpus", 0, "maximum number of virtual CPUs in total (0: no limit)")
	f.Var((*limitSize)(&q.Memory), "max-memory", "maximum memory in total, such as 8G (0: no limit)")
	f.Var((*limitSize)(&q.Disk), "max-disk", "maximum disk space in total, such as 100G (0: no limit)")
}

// change has the limits that were given as flags.
func (q *quotaFlags) change(given func(string) bool) admin.QuotaChange {
	return admin.QuotaChange{
		Instances: ifGiven(given("max-instances"), q.Instances), Replicas: ifGiven(given("max-replicas"), q.Replicas), CPUs: ifGiven(given("max-cpus"), q.CPUs),
		Memory: ifGiven(given("max-memory"), q.Memory), Disk: ifGiven(given("max-disk"), q.Disk),
	}
}

func addOwnersFenceFlags(c *cobra.Command, f *fence.Change) {
	c.Flags().Func("egress", "`list` of all that this owner's guests may connect to, as NAME,*.NAME,CIDR; or none, or any (default: as before, or any)",
		func(value string) error { return f.Set("egress", value) })
	c.Flags().BoolFunc("isolated", "keep this owner's guests off the mesh, until --isolated=false", func(value string) error { return f.Set("isolated", value) })
}

// limitSize is a byteSize that also accepts 0.
type limitSize uint64

func (b *limitSize) String() string { return (*byteSize)(b).String() }
func (b *limitSize) Type() string   { return "SIZE" }

func (b *limitSize) Set(s string) error {
	n, err := phrase.ParseSizeLimit(s)
	*b = limitSize(n)
	return err
}

func newMemberAddCommand(a *app) *cobra.Command {
	var q quotaFlags
	var fenced fence.Change
	role := ""
	c := &cobra.Command{
		Use: "add KEY", Short: "admit an owner, or readmit a removed one",
		Long: `Admits an owner with the root key, without a ticket. KEY is a peer ID, as form key show
prints it.

This command needs the root key: use the kit that has founded the network, or the local socket
of a node that has the key.

A removed owner gets its instances back. Within seven days of the removal, it also gets their
disks back, on the nodes that ran them. Without a --max flag, the owner keeps its limits:
the current ones, or after a removal those of its ticket.

--egress and --isolated fence in all of the owner's guests. Only these flags change that fence.`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := admin.ParseOwnerKey(args[0])
			if err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				m, err := admin.AddMember(cmd.Context(), c, key, role, q.change(cmd.Flags().Changed), fenced)
				if err != nil {
					return err
				}
				return a.printMember(cmd.Context(), c, m)
			})
		},
	}
	q.addFlags(c)
	addOwnersFenceFlags(c, &fenced)
	c.Flags().StringVar(&role, "role", string(stmt.RoleOwner), "owner or operator")
	return c
}

func newMemberQuotaCommand(a *app) *cobra.Command {
	var q quotaFlags
	var budget limitSize
	var yes bool
	c := &cobra.Command{
		Use: "quota KEY --max-…", Short: "change an owner's limits",
		Long: `Changes the limits that you pass, and keeps the others. These limits override those of the
owner's ticket. Replicas over a limit do not run; those that already run have priority.

--max-state changes the budget of state of an owner or a node in a public network. With 0, the
member has no budget, and counts as invited.

KEY is a peer ID or the end of one.

This command needs the root key: use the kit that has founded the network, or the local socket
of a node that has the key.`,
		Example: `  form member quota 12D3Koo... --max-replicas 20 --max-memory 32G
  form member quota 12D3Koo... --max-replicas 0`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			r := admin.QuotaRequest{Member: args[0], Limits: q.change(given), Budget: ifGiven(given("max-state"), uint64(budget))}
			if r.Limits.IsZero() && r.Budget == nil {
				return usererr.Errorf(api.ExitUsage, "no limit was given").
					Hint("{form member quota %s --max-replicas 20}", args[0]).Hint("to see the current limits: {form member ls}")
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				p, err := admin.PlanQuota(cmd.Context(), c, r)
				if err != nil {
					return err
				}
				if p.StopsReplicas {
					if ok, err := a.confirm(cmd.Context(), "Lower the limits, and stop the replicas over them?", "Lower", "Keep", yes); err != nil || !ok {
						return err
					}
				}
				m, err := admin.ApplyQuota(cmd.Context(), c, p)
				if err != nil {
					return err
				}
				return a.printMember(cmd.Context(), c, m)
			})
		},
	}
	q.addFlags(c)
	c.Flags().Var(&budget, "max-state", "budget of state in a public network, such as 1M (0: no budget)")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before stopping replicas; without a terminal, form never asks")
	return c
}

func (a *app) printMember(ctx context.Context, c *client.Client, m api.Member) error {
	return a.p.PrintResult(m, func(w io.Writer) { writeMembers(ctx, c, w, []api.Member{m}) })
}

func newMemberRmCommand(a *app) *cobra.Command {
	var o forgetOptions
	c := &cobra.Command{
		Use: "rm KEY", Short: "remove a member from the network",
		Long: `Removes an owner, an operator or a node. An owner's instances stop on all nodes, and no ticket
admits that key again. Their disks are set aside for seven days. form member add brings the
instances back: with their disks within that time, and without them later.

Removing a node is permanent, as with form node forget.

KEY is a peer ID or the end of one.

This command needs the root key: use the kit that has founded the network, or the local socket
of a node that has the key.`,
		Args: argsBetween(1, 1, "one KEY"),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			return a.runMemberRm(ctx, c, args[0], o)
		}),
	}
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&o.force, "force", false, "remove a node even if it is alive")
	return c
}

func (a *app) runMemberRm(ctx context.Context, c *client.Client, name string, o forgetOptions) error {
	m, err := admin.FindMember(ctx, c, name)
	if err != nil {
		return err
	}
	if slices.Contains(m.Roles, string(stmt.RoleNode)) {
		if err := a.runForget(ctx, c, m.Key.String(), o); err != nil || len(m.Roles) == 1 {
			return err
		}
	}
	if len(m.Roles) == 0 {
		a.p.Note("%s is already removed", m.Key)
		return a.p.PrintLine(m, m.Key)
	}
	p, err := admin.PlanRemoval(ctx, c, m)
	if err != nil {
		return err
	}
	title := fmt.Sprintf("Remove %s from the network?", m.Key)
	if p.Instances > 0 {
		title = fmt.Sprintf("Remove %s from the network, and stop %s?", m.Key, phrase.Count(p.Instances, "instance"))
	}
	if ok, err := a.confirm(ctx, title, "Remove", "Keep", o.yes); err != nil || !ok {
		return err
	}
	done, err := admin.ApplyRemoval(ctx, c, p)
	if err != nil {
		return err
	}
	return a.p.PrintLine(done, done.Key)
}
