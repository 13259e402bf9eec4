package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func newUpgradeCommand(a *app) *cobra.Command {
	var wait waitFlag
	c := &cobra.Command{
		Use: "upgrade INSTANCE", Short: "give an instance the newest kernel and agent, and keep its disk",
		Long: `Restarts an instance with the newest kernel of the bases on this machine, in the swarm and in
the release of form. Its files, its disk and its version of Debian stay. A new kernel is a release:
the nodes undo it if the instance does not become ready, and so does form rollback.

Later ships keep that kernel, but a stored pack, given by CID or name, brings its own.
To upgrade Formation on your servers, use form node upgrade.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			if err := wait.check(); err != nil {
				return err
			}
			return a.withWholeInstance(ctx, args[0], func(c *client.Client, i api.Instance) error {
				client.NoteWholeVM(ctx, i)
				isDone, err := ship.Upgrade(ctx, c, i, await.Finish{Wait: wait != "", All: wait == waitAll})
				if !isDone {
					return err
				}
				return errors.Join(a.answerInstance(ctx, c, i.ID), err)
			})
		},
	}
	wait.addDefaultFlags(c.Flags())
	return c
}
