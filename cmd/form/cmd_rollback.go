package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newRollbackCommand(a *app) *cobra.Command {
	var r rollback.ReleaseRequest
	var wait waitFlag
	c := &cobra.Command{
		Use: "rollback INSTANCE", Short: "return to an earlier release: its files, variables and secrets",
		Long: `Returns to the last release that served before the latest one, also if only a variable
differs. The result is a new release, so a second rollback undoes the first. If the nodes have
undone the latest release, the command keeps the one that serves. They also undo a rollback
that does not become ready, unless earlier data returns with it or the instance is confidential.

These stay as they are: a secret that you have changed with form secret since then, the site's
password, hosts, copies, backups, and the jobs and domains that you added by command.

The data does not change, unless you add --volumes. Volumes and disk then return to their last
checkpoint of that release, and their present content becomes a checkpoint. After the rollback
of a commit, the replica that was committed still has those changes on its disk.`,
		Example: `  form rollback web
  form rollback web --release 3
  form rollback db --volumes`,
		Args: argsBetween(1, 1, "one INSTANCE; --release takes the number"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("release") && r.Release < 1 {
				return usererr.Errorf(api.ExitUsage, "--release: %d is not the number of a release", r.Release).Hint("to list them: {form releases %s}", args[0])
			}
			if err := wait.check(); err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				client.NoteWholeVM(cmd.Context(), i)
				r.Instance, r.Wait, r.All = i, wait != "", wait == waitAll
				signed, err := rollback.ToRelease(cmd.Context(), c, r)
				if signed == nil {
					return err
				}
				return errors.Join(a.answerInstance(cmd.Context(), c, i.ID), err)
			})
		},
	}
	wait.addDefaultFlags(c.Flags())
	c.Flags().IntVar(&r.Release, "release", 0, "the release's number in form releases (default: the previous one)")
	c.Flags().BoolVar(&r.KeepDisk, "keep-disk", false,
		"keep the present disk instead of refusing, if its data hides a file of that release, or the earlier disk is on another node")
	c.Flags().BoolVar(&r.Volumes, "volumes", false, "roll back the data too, in the volumes and on the disk")
	return c
}
