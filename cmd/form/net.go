package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func newNetCommand(a *app) *cobra.Command {
	return newGroupCommand("net", "manage the network and the mesh",
		newNetInviteCommand(a), newNetStatusCommand(a), newNetAgentCommand(a), newNetConfigCommand(a), newNetJoinCommand(a), newNetLeaveCommand(a), newNetJoinedCommand(a))
}

// newUnavailableCommand returns a command that this version does not implement. It fails with what
// the command needs, and with instead as a hint.
func newUnavailableCommand(use, short, needs, instead string) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short + " (not in this version)", Args: cobra.ArbitraryArgs,
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true}, // accept any flag
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cli.Errorf(api.ExitFailed, "%s needs %s, which this version of Formation does not have", cmd.CommandPath(), needs).
				Hint("%s", instead)
		},
	}
}

type inviteOptions struct {
	roles []string
	ttl   time.Duration // 0 if not given
	quota api.Quota

	operators []string
}

func newNetInviteCommand(a *app) *cobra.Command {
	var o inviteOptions
	c := &cobra.Command{
		Use: "invite", Short: "print a ticket that lets others join",
		Long: `Asks the local formd for a ticket: the network's ID, addresses of nodes, and an invite that
expires after --ttl. Until then anyone who has the ticket can join, so treat it like a
password.

A node that has the root key creates a new invite. A node that joined with an invite can pass
that invite on until it expires, but refuses a request for a more restricted one. The ticket
of an open network has no invite.

--operator names the operators of the nodes that join with the ticket. An operator may remove
such a node (form node forget), and formd --accept operator runs the operator's instances.

The --max flags limit each owner that the ticket admits. Replicas over a limit do not run.
By default there are no limits.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("ttl") {
				o.ttl = 0
			} else if o.ttl < time.Minute {
				return cli.Errorf(api.ExitUsage, "--ttl: %s is less than a minute", o.ttl)
			}
			return a.runInvite(cmd.Context(), o)
		},
	}
	f := c.Flags()
	f.StringSliceVar(&o.roles, "role", nil, "roles that the ticket admits: node, operator, owner (default: node and owner)")
	f.StringSliceVar(&o.operators, "operator", nil, "key of the operator of the nodes that join with the ticket")
	f.DurationVar(&o.ttl, "ttl", 24*time.Hour, "how long the ticket is valid")
	f.IntVar(&o.quota.Instances, "max-instances", 0, "maximum number of instances per owner (0: no limit)")
	f.IntVar(&o.quota.Replicas, "max-replicas", 0, "maximum number of replicas per owner (0: no limit)")
	f.IntVar(&o.quota.CPUs, "max-cpus", 0, "maximum number of virtual CPUs per owner (0: no limit)")
	f.Var((*byteSize)(&o.quota.Memory), "max-memory", "maximum memory per owner, such as 8G")
	f.Var((*byteSize)(&o.quota.Disk), "max-disk", "maximum disk space per owner, such as 100G")
	c.AddCommand(newNetInviteLsCommand(a), newNetInviteRmCommand(a))
	return c
}

func (a *app) runInvite(ctx context.Context, o inviteOptions) (err error) {
	for _, r := range o.roles {
		if !slices.Contains([]stmt.Role{stmt.RoleNode, stmt.RoleOperator, stmt.RoleOwner}, stmt.Role(r)) {
			return cli.Errorf(api.ExitUsage, "--role: %q is not node, operator or owner", r)
		}
	}
	var operators []stmt.Key
	for _, word := range o.operators {
		k, err := stmt.ParseKey(word)
		if err != nil {
			return cli.Errorf(api.ExitUsage, "--operator: %w", err).Hint("use a peer ID, as form key show prints it")
		}
		operators = append(operators, k)
	}
	if q := o.quota; q.Instances < 0 || q.Replicas < 0 || q.CPUs < 0 {
		return cli.Errorf(api.ExitUsage, "a --max flag must not be negative")
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closeKeepingError(c, &err)
	inv, err := c.API().Invite(ctx, api.InviteRequest{Roles: o.roles, Seconds: int64(o.ttl / time.Second), Quota: o.quota, Operators: operators})
	if err != nil {
		return err
	}
	until := "at any time, because the network is open"
	if !inv.Expires.IsZero() {
		until = "until " + formatTime(&inv.Expires)
	}
	a.p.Note("anyone who has this ticket can join %s", until)
	if slices.Contains(o.roles, string(stmt.RoleOwner)) && !slices.Contains(o.roles, string(stmt.RoleNode)) {
		a.warnNoHost(ctx, c)
	}
	return a.p.Answer(inv, func(w io.Writer) { fmt.Fprintln(w, inv.Ticket) })
}

// byteSize is a flag for a size, written as a whole number and a unit.
type byteSize uint64

var byteUnits = map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40}

func (b *byteSize) String() string {
	if *b == 0 {
		return ""
	}
	return cli.Bytes(uint64(*b))
}

func (b *byteSize) Type() string { return "SIZE" }

func (b *byteSize) Set(s string) error {
	wrong := fmt.Errorf("%q is not a size; write a whole number and K, M, G or T, as in 8G", s)
	if s == "" {
		return wrong
	}
	shift, ok := byteUnits[s[len(s)-1]]
	if !ok {
		return wrong
	}
	n, err := strconv.ParseUint(s[:len(s)-1], 10, 64)
	if err != nil || n == 0 || n > 1<<62>>shift {
		return wrong
	}
	*b = byteSize(n << shift)
	return nil
}

func newNetStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "show the network and the node's connections", Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			c, err := a.connect(cmd.Context(), nil)
			if err != nil {
				return err
			}
			defer closeKeepingError(c, &err)
			self, err := c.API().Node(cmd.Context())
			if err != nil {
				return err
			}
			peers, err := c.API().Peers(cmd.Context())
			if err != nil {
				return err
			}
			mesh, err := c.API().Mesh(cmd.Context())
			if err != nil {
				return err
			}
			v := struct {
				Network api.Network `json:"network"`
				Self    stmt.Key    `json:"self"`
				HasRoot bool        `json:"has_root"`
				Addrs   []string    `json:"addrs"`
				Peers   int         `json:"peers"`
				Formnet api.Mesh    `json:"formnet"`
			}{self.Network, self.Node.Key, self.HasRoot, self.Node.Addrs, len(peers), mesh}
			return a.p.Answer(v, func(w io.Writer) {
				root := self.Network.Root.String()
				if self.Network.Open {
					root = "none: anyone may join"
				}
				cli.Pairs(w, [2]string{"network", self.Network.Name}, [2]string{"id", self.Network.ID}, [2]string{"root", root},
					[2]string{"mesh", self.Network.Prefix4 + ", " + self.Network.Zone},
					[2]string{"node", self.Node.Key.String()}, [2]string{"peers", fmt.Sprint(len(peers))},
					[2]string{"addresses", strings.Join(self.Node.Addrs, "\n            ")}, [2]string{"formnet", meshText(mesh)})
				writeMesh(w, mesh)
			})
		},
	}
}
