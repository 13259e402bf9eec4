package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func newClone(a *app) *cobra.Command {
	var o backupOptions
	var env []string
	c := &cobra.Command{
		Use: "clone INSTANCE[/N] NEW", Short: "make another instance with the same pack and volumes",
		Long: `Makes an instance NEW that runs the same pack, and has what is in the volumes of a
replica now. It goes by an encrypted file in this user's cache, which is deleted
afterwards. Secrets are not copied: give NEW its own. Variables of form ship --env are:
where they lead to a queue or another service that only one may use, give others.`,
		Example: `  form clone db db-test
  form clone shop shop-test --env QUEUE_URL=redis://test/1 --env SMTP_HOST-`,
		Args: argsBetween(2, 2, "an INSTANCE and a NEW name"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runClone(cmd.Context(), args[0], args[1], env, o)
		},
	}
	addEnvFlag(c, &env)
	oldPauseFlag(c)
	return c
}

func (a *app) runClone(ctx context.Context, from, to string, env []string, o backupOptions) (err error) {
	if _, err := wholeInstance(to); err != nil {
		return err
	}
	if !stmt.IsLabel(to) {
		return cli.Errorf(api.ExitUsage, "%.80q cannot name an instance", to).Hint("a name has small letters, digits and hyphens, at most 63")
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	command := commandLine("form", "clone", from, to)
	var there api.Instance
	h, err := parseHost(to)
	if err == nil {
		there, _, err = a.find(ctx, c, h)
	}
	by, waits := fillerOf(there)
	if err = errors.Join(err, c.Close()); err == nil && waits && by.command == command {
		a.p.Note("%s is there without its volumes: the command was interrupted, and goes on", to)
	} else if err == nil {
		return cli.Errorf(api.ExitUsage, "there is an instance %s already", to).Hint("choose another name, or delete that one first: form rm %s", to)
	} else if a.codeOf(err) != api.ExitNotFound {
		return err
	}
	dir := filepath.Join(a.dir().Cache, "clone")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, "*.backup")
	if err != nil {
		return err
	}
	defer closing(f, &err)
	// Without a name the file goes away with this process, however that ends.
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
