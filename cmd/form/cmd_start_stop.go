package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func newStopCommand(a *app) *cobra.Command {
	var wait bool
	c := &cobra.Command{
		Use: "stop INSTANCE...", Short: "stop an instance's VMs and keep their disks", Args: argsBetween(1, -1, "one INSTANCE or more"),
		Long: "Several instances stop one after the other, unless you add --no-wait.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if wait {
				return a.changeInstances(cmd.Context(), args, "stopped", "", false, stopAndWait)
			}
			return a.changeInstances(cmd.Context(), args, "stopping", "", false, lifecycle.Stop)
		},
	}
	addWaitFlags(c.Flags(), &wait, "no VM runs")
	return c
}

func stopAndWait(ctx context.Context, c *client.Client, i api.Instance) error {
	if err := lifecycle.Stop(ctx, c, i); err != nil {
		return err
	}
	return await.Stopped(ctx, c, i)
}

func newStartCommand(a *app) *cobra.Command {
	return newStartingCommand(a, "start", "start a stopped instance", "starting", lifecycle.Start)
}

func newRestartCommand(a *app) *cobra.Command {
	return newStartingCommand(a, "restart", "reboot an instance's VMs and keep their disks", "restarting", lifecycle.Restart)
}

func newStartingCommand(a *app, name, short, doing string, verb changeVerb) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: name + " INSTANCE...", Short: short, Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstances(cmd.Context(), args, doing, wait, true, verb)
		},
	}
	wait.addDefaultFlags(c.Flags())
	return c
}
