package main

import (
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/rollback"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

func newDiskRollbackCommand(a *app) *cobra.Command {
	var r rollback.PackRequest
	var wait waitFlag
	c := &cobra.Command{
		Use: "rollback INSTANCE [N]", Short: "return to the previous disk and the pack that ran on it",
		Long: `Undoes the last release that replaced the disks, or the last N such releases. The replicas get
their earlier disks back, with the last pack that ran on them. The current disks are set aside
for a week, so a second rollback undoes the first. Rolling back a commit uses empty disks,
because the old disks contain the committed changes.

form pack history shows where each N leads. Variables and secrets go back only from a release
that is undone or not yet ready. To return to a whole release, use form rollback.

Volumes do not change, unless you add --volumes. They then return to their content at the end
of that release, if the node still has it. Their current content becomes a checkpoint.`,
		Example: `  form disk rollback web --wait
  form disk rollback web 2
  form disk rollback db --volumes`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one N"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				n, err := strconv.Atoi(args[1])
				if err != nil || n < 1 {
					return usererr.Errorf(api.ExitUsage, "%q is not a valid number of releases", args[1]).Hint("to go back one release: {form disk rollback %s}", args[0])
				}
				r.Back = n
			}
			if err := wait.check(); err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				client.NoteWholeVM(cmd.Context(), i)
				r.Instance, r.Wait, r.All = i, wait != "", wait == waitAll
				done, err := rollback.ToPack(cmd.Context(), c, r)
				return a.answerReverted(cmd.Context(), c, i, done, r.Wait, err)
			})
		},
	}
	wait.addFlag(c.Flags())
	c.Flags().BoolVar(&r.Volumes, "volumes", false, "roll back the volumes too")
	return c
}
