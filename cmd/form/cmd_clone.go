package main

import (
	"context"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

func newCloneCommand(a *app) *cobra.Command {
	var o backupOptions
	var env []string
	c := &cobra.Command{
		Use: "clone INSTANCE[/N] NEW", Short: "create another instance with the same pack and volumes",
		Long: `Creates the instance NEW with the same pack and a copy of one replica's volumes. The data
passes through a temporary encrypted file in your cache folder.

Secrets are not copied; set them for NEW yourself. Variables from form ship --env are
copied. If one points to a queue or another service that only one instance may use,
override it with --env.`,
		Example: `  form clone db db-test
  form clone shop shop-test --env QUEUE_URL=redis://test/1 --env SMTP_HOST-`,
		Args: argsBetween(2, 2, "an INSTANCE and a NEW name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runClone(cmd.Context(), args[0], args[1], env, o)
		},
	}
	addEnvFlag(c, &env)
	addObsoletePauseFlag(c)
	return c
}

func (a *app) runClone(ctx context.Context, from, to string, env []string, o backupOptions) (err error) {
	if _, err := client.ParseWholeRef(to); err != nil {
		return err
	}
	if !stmt.IsLabel(to) {
		return usererr.Errorf(api.ExitUsage, "%.80q is not a valid instance name", to).Hint("use at most 63 lower-case letters, digits and hyphens")
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	command := phrase.CommandLine("form", "clone", from, to)
	var there api.Instance
	h, err := client.ParseRef(to)
	if err == nil {
		there, _, err = c.Find(ctx, h)
	}
	by, waits := pendingRestoreOf(there)
	if err == nil && waits && by.command == command {
		a.p.Note("%s exists without its volumes; resuming the interrupted clone", to)
	} else if err == nil {
		return usererr.Errorf(api.ExitUsage, "instance %s already exists", to).Hint("choose another name, or delete that one first: form rm %s", to)
	} else if client.ExitCode(err) != api.ExitNotFound {
		return err
	}
	dir := filepath.Join(a.kitDir().Cache, "clone")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, "*.backup")
	if err != nil {
		return err
	}
	defer closeKeepingError(f, &err)
	// An unlinked file disappears with this process, however the process ends.
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	o.out, o.to, o.noBase = "the copy for "+to, f, true
	if err := a.runBackup(ctx, from, o); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return a.restoreFrom(ctx, f, o.out, restoreOptions{name: to, env: env, yes: true, command: command})
}
