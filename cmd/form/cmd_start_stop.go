package main

import (
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/lifecycle"
)

func newStopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "stop INSTANCE...", Short: "stop an instance's VMs and keep their disks", Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstances(cmd.Context(), args, "stopping", "", false, lifecycle.Stop)
		},
	}
}

func newStartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "start INSTANCE...", Short: "start a stopped instance", Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstances(cmd.Context(), args, "starting", wait, true, lifecycle.Start)
		},
	}
	wait.addFlag(c.Flags())
	return c
}

func newRestartCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "restart INSTANCE...", Short: "reboot an instance's VMs and keep their disks", Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeInstances(cmd.Context(), args, "restarting", wait, true, lifecycle.Restart)
		},
	}
	wait.addFlag(c.Flags())
	return c
}
