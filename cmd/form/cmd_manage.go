package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/admin"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/lifecycle"
	"github.com/formthefog/formation/internal/owner/sites"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

func newManageCommand(a *app) *cobra.Command {
	return newGroupCommand("manage", "inspect and change instances",
		newGroupCommand("get", "print one fact about an instance", newManageGetStatusCommand(a), newManageGetURLsCommand(a)),
		newManageLsCommand(a), newManageInspectCommand(a), newManageStopCommand(a), newManageStartCommand(a), newManageRestartCommand(a), newManageUpdateCommand(a),
		newManageDeleteCommand(a), newManageScaleCommand(a), newManageLogsCommand(a), newManageExecCommand(a), newManageExplainCommand(a),
		newManageEventsCommand(a), newManageHistoryCommand(a), newManageDelegateCommand(a), newManageDiskCommand(a), newManageRollbackCommand(a),
		newManageMoveCommand(a), newManageTakeoverCommand(a), newManageBackupsCommand(a))
}

func newManageStopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "stop INSTANCE", Short: "stop an instance's VMs and keep their disks", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstance(cmd.Context(), args[0], "stopping", "", false, lifecycle.Stop)
		},
	}
}

func newManageStartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "start INSTANCE", Short: "start a stopped instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstance(cmd.Context(), args[0], "starting", wait, true, lifecycle.Start)
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageRestartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "restart INSTANCE", Short: "reboot an instance's VMs and keep their disks", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstance(cmd.Context(), args[0], "restarting", wait, true, lifecycle.Restart)
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageScaleCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "scale INSTANCE N", Short: "change the number of replicas", Args: argsBetween(2, 2, "an INSTANCE and a number"),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := strconv.Atoi(args[1])
			if err != nil || n < 1 || n > crdt.MaxReplicas {
				e := usererr.Errorf(api.ExitUsage, "%q is not a number of replicas between 1 and %d", args[1], crdt.MaxReplicas)
				if _, swapped := strconv.Atoi(args[0]); swapped == nil && err != nil {
					return e.Hint("the name comes first: %s %s %s", cmd.CommandPath(), args[1], args[0])
				}
				if err == nil && n == 0 {
					return e.Hint("to run no replicas: form manage stop %s", args[0])
				}
				return e.Hint("for example: %s %s 3", cmd.CommandPath(), args[0])
			}
			return a.changeInstance(cmd.Context(), args[0], fmt.Sprintf("scaling to %d", n), wait, false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					return lifecycle.Scale(ctx, c, i, n)
				})
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newManageDelegateCommand(a *app) *cobra.Command {
	remove := false
	c := &cobra.Command{
		Use: "delegate INSTANCE KEY", Short: "let another key change an instance",
		Long: `Makes KEY a delegate of INSTANCE. A delegate may scale, stop, start, restart and update the
instance. It cannot delete the instance, read or set its secrets, name other delegates, or
change its partition contract or voters. The delegation lasts until you use --remove or
revoke the key with form key device rm.

A delegate that is also one of your devices (form key device add) connects by setting
FORM_KEY_FILE and FORM_OWNER.`,
		Args: argsBetween(2, 2, "an INSTANCE and a KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := parseDeviceKey(args[1])
			if err != nil {
				return err
			}
			done := "delegated"
			if remove {
				done = "delegate removed"
			}
			return a.changeInstance(cmd.Context(), args[0], done, "", false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					return admin.Delegate(ctx, c, i, key, !remove)
				})
		},
	}
	c.Flags().BoolVar(&remove, "remove", false, "remove the delegate")
	return c
}

func newManageGetURLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "urls INSTANCE", Short: "print the public URLs of an instance",
		Long: `Prints the URLs of the ports that an instance EXPOSEs as public, one per line: https, http,
tcp or udp. The URLs come from the swarm's ingress nodes. --json also lists those nodes, and
the addresses that the DNS names must point to.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(_ *client.Client, i api.Instance) error {
				if len(i.Public) == 0 {
					a.p.Note("%s", sites.ExplainNoURLs(i))
				}
				return a.p.PrintResult(i.Public, func(w io.Writer) {
					for _, u := range i.Public {
						fmt.Fprintln(w, u.URL)
					}
				})
			})
		},
	}
}

// publicPairs lists an instance's URLs with the nodes that serve them.
func (a *app) publicPairs(i api.Instance) (out [][2]string) {
	for _, u := range i.Public {
		var nodes []string
		for _, n := range u.Nodes {
			nodes = append(nodes, a.nodeName(n))
		}
		out = append(out, [2]string{"public", u.URL + " by " + strings.Join(nodes, " ")})
	}
	return out
}

func (a *app) notePublicURLs(ctx context.Context, c *client.Client, inst string) {
	i, err := c.API().Instance(ctx, inst)
	if err == nil {
		err = sites.Announce(ctx, c, i)
	}
	if err != nil {
		a.p.Warn("could not read the public URLs: %v", err)
	}
}
