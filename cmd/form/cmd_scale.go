package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/lifecycle"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

func newScaleCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "scale INSTANCE N", Short: "change the number of replicas", Args: argsBetween(2, 2, "an INSTANCE and a number"),
		RunE: func(cmd *cobra.Command, args []string) error {
			n, err := strconv.Atoi(args[1])
			if err != nil || n < 1 || n > crdt.MaxReplicas {
				e := usererr.Errorf(api.ExitUsage, "%q is not a number of replicas between 1 and %d", args[1], crdt.MaxReplicas)
				if _, swapped := strconv.Atoi(args[0]); swapped == nil && err != nil {
					return e.Hint("the name comes first: {form %s %s %s}", commandWords(cmd.CommandPath()), args[1], args[0])
				}
				if err == nil && n == 0 {
					return e.Hint("to run no replicas: {form stop %s}", args[0])
				}
				return e.Hint("for example: {form %s %s 3}", commandWords(cmd.CommandPath()), args[0])
			}
			return a.changeInstances(cmd.Context(), args[:1], fmt.Sprintf("scaling to %d", n), wait, false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					return lifecycle.Scale(ctx, c, i, n)
				})
		},
	}
	wait.addFlag(c.Flags())
	return c
}
