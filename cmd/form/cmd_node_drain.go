package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/servers"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

type drainOptions struct {
	loginOptions
	on, wait bool
	server   string
}

func newNodeDrainCommand(a *app, on bool) *cobra.Command {
	o := drainOptions{on: on}
	c := &cobra.Command{
		Use: "drain [NODE]", Short: "move a node's replicas elsewhere, and accept no new ones", Args: argsBetween(0, 1, "at most one NODE"),
		Long: `Moves a node's replicas to other nodes, one at a time. Each replica serves there until
its replacement is ready; one with copies takes its data along, and moves live if it can. A
replica that fits nowhere else keeps running there. The node accepts no new replicas until
form node undrain, even after a restart.

The default is the node on this machine. For another NODE, the command logs in to its server by ssh.

The command returns when no replica runs there any more; stopped replicas do not count. Replicas
with data or volumes move only if they have copies. If only others are left, it names them and fails.`,
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			left, err := a.drainNode(ctx, c, args, o)
			if err != nil {
				return err
			}
			return a.answerDrain(on, left)
		}),
	}
	o.addLoginFlags(c.Flags())
	c.Flags().StringVar(&o.server, "ssh", "", sshFlagUsage)
	if on {
		addWaitFlags(c.Flags(), &o.wait, "no replica runs on the node")
		return c
	}
	c.Use, c.Short, c.Long = "undrain [NODE]", "let a node accept replicas again", ""
	return c
}

func (a *app) drainNode(ctx context.Context, c *client.Client, args []string, o drainOptions) (left int, err error) {
	if len(args) == 0 && o.server != "" {
		return 0, usererr.Errorf(api.ExitUsage, "--ssh needs a NODE").Hint("to list the nodes: {form node ls}")
	} else if len(args) == 0 {
		return drainLocalNode(ctx, c, o)
	}
	n, err := c.FindNode(ctx, args[0])
	if err != nil {
		return 0, err
	} else if n.Self && c.IsLocal() && o.server == "" {
		return drainLocalNode(ctx, c, o)
	}
	target, err := o.target(o.server)
	if err == nil {
		target, err = servers.Book(a.kitDir().Servers()).FindServer(n.Key, target)
	}
	if err != nil {
		return 0, err
	} else if target.Host == "" {
		return 0, usererr.Errorf(api.ExitNotAllowed, "this kit does not know the server of %s; nothing was changed", args[0]).
			Hint("run the command on the host of %s, or add --ssh USER@HOST", args[0])
	}
	laptop, err := a.laptop(o.loginOptions, target)
	if err == nil && o.on {
		err = admin.PlanDrain(ctx, c, n.Key)
	}
	if err == nil {
		err = laptop.SetDraining(ctx, target, n.Key, o.on)
	}
	if err == nil && o.on {
		err = admin.AwaitDrainNews(ctx, c, n.Key, admin.NewsLimit)
	}
	if err != nil {
		return 0, err
	}
	return admin.FollowDrain(ctx, c, n.Key, o.wait)
}

func drainLocalNode(ctx context.Context, c *client.Client, o drainOptions) (left int, err error) {
	if o.on && c.IsLocal() { // otherwise the node refuses the drain
		self, err := c.API().Node(ctx)
		if err == nil {
			err = admin.PlanDrain(ctx, c, self.Node.Key)
		}
		if err != nil {
			return 0, err
		}
	}
	return admin.Drain(ctx, c, o.on, o.wait)
}

func (a *app) answerDrain(on bool, left int) error {
	v := struct {
		Draining bool `json:"draining"`
		Left     int  `json:"left"` // replicas that still run there
	}{on, left}
	switch {
	case !on:
		return a.p.PrintLine(v, "not draining")
	case left == 0:
		return a.p.PrintLine(v, "drained")
	}
	return a.p.PrintLine(v, "draining")
}
