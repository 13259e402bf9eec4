package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
)

type forgetOptions struct {
	yes, force, dropBases bool
}

func newNodeForgetCommand(a *app) *cobra.Command {
	var o forgetOptions
	c := &cobra.Command{
		Use: "forget NODE", Short: "remove a node from the network permanently",
		Long: `Revokes a node permanently. Every node drops its record and its claims, and refuses to talk to
it. To join again, the machine needs a new key (an empty --data folder) and a ticket.

You need not forget a node just because it is dead: its replicas run elsewhere, and after a
week the other nodes stop counting it. Only a replica that needs its data waits for longer.
If it has no copies, run form restore first. Otherwise it starts empty, to which you must agree
at the question, or with --yes.

NODE is a name, a peer ID or the end of one. Use the kit that has founded the network, or the
local socket of a node that has the root key. The command also works from anywhere with the key of the node's operator,
as named by formd run --operator or by the node's ticket.

Base names that the node published stay valid, because other nodes have the files. If you no
longer trust the node, add --drop-bases to withdraw those names too.`,
		Args: argsBetween(1, 1, "one NODE"),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			return a.runForget(ctx, c, args[0], o)
		}),
	}
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&o.force, "force", false, "forget the node even if it is alive")
	c.Flags().BoolVar(&o.dropBases, "drop-bases", false, "also withdraw the base names that the node published")
	return c
}

func (a *app) runForget(ctx context.Context, c *client.Client, name string, o forgetOptions) error {
	p, err := admin.PlanForget(ctx, c, admin.ForgetRequest{Node: name, Force: o.force, DropBases: o.dropBases})
	if err != nil {
		return err
	}
	question := fmt.Sprintf("Remove %s (%s) from the network permanently", p.Name, p.Node.Key)
	if len(p.Emptied) > 0 {
		question += ", and start " + strings.Join(p.Emptied, ", ") + " without data"
	}
	if ok, err := a.confirmLoss(ctx, p.Emptied, question+"?", "Forget", "Keep", o.yes); err != nil || !ok {
		return err
	}
	done, err := admin.Forget(ctx, c, p)
	if err != nil {
		return err
	}
	a.p.Note("node %s is permanently removed from the network", p.Name)
	return a.p.PrintLine(done, done.Node)
}
