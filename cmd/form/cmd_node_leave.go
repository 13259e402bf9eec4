package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/admin"
	"github.com/formthefog/formation/internal/owner/client"
)

func newNodeLeaveCommand(a *app) *cobra.Command {
	yes, force := false, false
	c := &cobra.Command{
		Use: "leave", Short: "take this machine's node out of its network permanently",
		Long: `Removes the node on this machine from its network. It needs the node's socket, but neither the
root key nor a kit. Run form node drain first, so that the replicas move to other nodes. To join
again, the machine needs an empty --data folder.`,
		Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			p, err := admin.PlanLeave(ctx, c, force)
			if err != nil {
				return err
			}
			if ok, err := a.confirm(ctx, fmt.Sprintf("Take %s out of the network permanently?", p.Name), "Leave", "Stay", yes); err != nil || !ok {
				return err
			}
			done, err := admin.Leave(ctx, c, p)
			if err != nil {
				return err
			}
			a.p.Note("node %s has left the network; you can stop formd, and the disks of its VMs stay in its data folder", p.Name)
			return a.p.PrintLine(done, done.Node)
		}),
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&force, "force", false, "leave even if the node has replicas or copies")
	return c
}
