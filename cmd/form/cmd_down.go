package main

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
)

func newDownCommand(a *app) *cobra.Command {
	var o compose.Options
	var r deploy.DownRequest
	c := &cobra.Command{
		Use: "down", Short: "stop the services of a compose file, and keep their data",
		Long: `Takes down the services that form up started, in all profiles. An instance that has volumes,
or has written files, is stopped, and form up starts it again with its data. So is one with
a password, a schedule of backups, or domains or jobs that a command has added. Other instances are deleted.

With -p and without -f, form reads no file and takes down all instances of the project.`,
		Example: "  form down\n  form down -p shop --volumes",
		Args:    noArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.runDown(cmd.Context(), o, r) },
	}
	addProjectFlags(c.Flags(), &o)
	c.Flags().BoolVarP(&r.Volumes, "volumes", "v", false, "also delete the instances that have data")
	c.Flags().BoolVar(&r.All, "remove-orphans", false, "also take down services that are no longer in the file")
	return c
}

func (a *app) runDown(ctx context.Context, o compose.Options, r deploy.DownRequest) error {
	o.Stdin, o.Environ = a.stdin, os.Environ()
	p, whole, err := deploy.LoadNames(ctx, o)
	if err != nil {
		return err
	}
	r.Project, r.All = p, r.All || whole
	return a.withSwarm(ctx, func(c *client.Client) error {
		down, err := deploy.PlanDown(ctx, c, r)
		if err != nil {
			return err
		}
		if err := down.Apply(ctx); err != nil {
			return err
		}
		return errors.Join(down.Wait(ctx), answerLines(a, down.Changes))
	})
}
