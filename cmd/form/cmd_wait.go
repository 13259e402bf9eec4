package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newWaitCommand(a *app) *cobra.Command {
	goal := ""
	c := &cobra.Command{
		Use: "wait INSTANCE", Short: "wait until an instance is ready",
		Long: `Waits until every replica of the current release is ready, and exits with 0. It exits with 1 if
the instance fails, is stopped or gets another release, with 3 if it does not exist, and with 6
after --timeout.`,
		Example: "  form wait web --timeout 5m\n  form stop web && form wait web --for stopped",
		Args:    argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains([]string{waitAll, waitReady, "stopped"}, goal) {
				return usererr.Errorf(api.ExitUsage, "--for: %q is not all, ready or stopped", goal)
			}
			ctx := cmd.Context()
			return a.withWholeInstance(ctx, args[0], func(c *client.Client, i api.Instance) (err error) {
				if goal == "stopped" {
					err = await.Stopped(ctx, c, i)
				} else {
					err = await.Running(ctx, c, i, goal == waitAll)
				}
				if err == nil {
					service := i.Service
					i, err = c.API().Instance(ctx, i.ID)
					i = guests.DescribeService(ctx, c, appinfo.AsService(i, service))
				}
				if err != nil {
					return err
				}
				if goal == "stopped" {
					return a.p.PrintLine(i, i.Name+": stopped")
				}
				return a.p.PrintLine(i, fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, appinfo.ReadinessText(i)))
			})
		},
	}
	c.Flags().StringVar(&goal, "for", waitAll, "all: every replica is ready; ready: as for form ship; stopped: no VM runs")
	return c
}
