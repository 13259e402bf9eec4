package main

import (
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
)

func newCloneCommand(a *app) *cobra.Command {
	var o targetFlags
	var noSecrets, volumesOnly bool
	c := &cobra.Command{
		Use: "clone INSTANCE[/N] NEW", Short: "create another instance with the same pack, settings and data",
		Long: `Creates the instance NEW with the same pack, settings and secrets, and with a copy of one
replica's volumes. The clone also gets that replica's disk, as in a backup, but not its SSH
host key or machine ID. The original keeps running. If the command is interrupted, run it again.

The clone has the same variables and passwords, so it has no public port. The clone of a compose
service also reaches neither its project nor the internet. --private=false, --isolated=false and
--egress open it, here or in form update. If a variable points to a service that only one
instance may use, override it with --env or --secret-env.`,
		Example: `  form clone db db-test
  form clone shop shop-test --env QUEUE_URL=redis://test/1 --env SMTP_HOST-
  form clone db db-test --no-secrets --secret DB_PASSWORD=test-password.txt`,
		Args: argsBetween(2, 2, "an INSTANCE and a NEW name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			from, err := client.ParseRef(args[0])
			if err != nil {
				return err
			}
			if _, err := client.ParseWholeRef(args[1]); err != nil {
				return err
			}
			to, err := a.readTarget(cmd, o, args[1], "clone", args[0], args[1])
			if err != nil {
				return err
			}
			if volumesOnly {
				to.Scope = checkpoints.ScopeVolumes
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				return a.answerRestored(restore.Clone(cmd.Context(), c, from, to, noSecrets))
			})
		},
	}
	o.addFlags(c.Flags())
	c.Flags().BoolVar(&noSecrets, "no-secrets", false, "do not copy the secrets; the app starts once you have set its own")
	c.Flags().BoolVar(&volumesOnly, "volumes-only", false, omitDiskUsage)
	addObsoletePauseFlag(c)
	return c
}
