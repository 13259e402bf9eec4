package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/admin"
	"github.com/formthefog/formation/internal/owner/client"
)

func newNodeDrainCommand(a *app, on bool) *cobra.Command {
	var wait bool
	c := &cobra.Command{
		Use: "drain", Short: "move the local node's replicas elsewhere, and accept no new ones", Args: noArgs(),
		Long: `Moves the local node's replicas to other nodes, one at a time. Each replica serves here until
its replacement is ready; one with copies stops first, and takes its data along. A replica
that fits nowhere else keeps running here. The node accepts no new replicas until
form node undrain, even after a restart.

--wait returns when no replica runs here any more; stopped replicas do not count. Replicas
with volumes move only if they have copies. If only others are left, --wait names them and fails.`,
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			return a.runDrain(ctx, c, on, wait)
		}),
	}
	if on {
		c.Flags().BoolVar(&wait, "wait", false, "wait until no replica runs on this node")
		return c
	}
	c.Use, c.Short, c.Long = "undrain", "let the local node accept replicas again", ""
	return c
}

func (a *app) runDrain(ctx context.Context, c *client.Client, on, wait bool) error {
	left, err := admin.Drain(ctx, c, on, wait)
	if err != nil {
		return err
	}
	v := struct {
		Draining bool `json:"draining"`
		Left     int  `json:"left"` // replicas that still run here
	}{on, left}
	switch {
	case !on:
		return a.p.PrintLine(v, "not draining")
	case left == 0:
		return a.p.PrintLine(v, "drained")
	}
	return a.p.PrintLine(v, "draining")
}
