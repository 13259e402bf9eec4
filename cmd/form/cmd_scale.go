package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

func newScaleCommand(a *app) *cobra.Command {
	update := newUpdateCommand(a)
	resizes := func() bool { return update.Flags().Changed("memory") || update.Flags().Changed("cpus") }
	var wait waitFlag
	resize := func(ctx context.Context, instance string) error {
		err := a.withWholeInstance(ctx, instance, func(_ *client.Client, i api.Instance) error { return lifecycle.CheckResize(i) })
		if err != nil {
			return err
		}
		if err := update.Flags().Set("wait", string(wait)); err != nil {
			return err
		}
		update.SetContext(ctx)
		return update.RunE(update, []string{instance})
	}
	c := &cobra.Command{
		Use: "scale INSTANCE [N]", Short: "change the number or the size of replicas",
		Args: func(cmd *cobra.Command, args []string) error {
			if resizes() && (len(args) != 1 || !isReplicaCount(args[0])) {
				return argsBetween(1, 2, "an INSTANCE and at most one number")(cmd, args)
			}
			return argsBetween(2, 2, "an INSTANCE and a number")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				return resize(cmd.Context(), args[0])
			}
			n, err := strconv.Atoi(args[1])
			if !isReplicaCount(args[1]) {
				e := usererr.Errorf(api.ExitUsage, "%q is not a number of replicas between 1 and %d", args[1], appspec.MaxReplicas)
				if _, swapped := strconv.Atoi(args[0]); swapped == nil && err != nil {
					return e.Hint("the name comes first: {form %s %s %s}", commandWords(cmd.CommandPath()), args[1], args[0])
				}
				if err == nil && n == 0 {
					return e.Hint("to run no replicas: {form stop %s}", args[0])
				}
				return e.Hint("for example: {form %s %s 3}", commandWords(cmd.CommandPath()), args[0])
			}
			if resizes() {
				if err := update.Flags().Set("replicas", strconv.Itoa(n)); err != nil {
					return err
				}
				return resize(cmd.Context(), args[0])
			}
			return a.changeInstances(cmd.Context(), args[:1], fmt.Sprintf("scaling to %d", n), wait, false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					separates, err := update.Flags().GetBool("separate-data")
					if err == nil {
						err = lifecycle.PlanScale(ctx, c, i, n, separates)
					}
					if err != nil {
						return err
					}
					return lifecycle.ScaleWithSeparateData(ctx, c, i, n) // the plan has checked that
				})
		},
	}
	for _, name := range []string{"memory", "cpus", "separate-data"} {
		c.Flags().AddFlag(update.Flag(name))
	}
	wait.addDefaultFlags(c.Flags())
	return c
}

func isReplicaCount(word string) bool {
	n, err := strconv.Atoi(word)
	return err == nil && n >= 1 && n <= appspec.MaxReplicas
}
