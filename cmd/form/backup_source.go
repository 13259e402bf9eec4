package main

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// s3Flags complete the address of a bucket.
type s3Flags struct{ endpoint, region, credentials string }

func (o *s3Flags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&o.endpoint, "s3-endpoint", "", "URL of the S3 server (default: Amazon's)")
	f.StringVar(&o.region, "s3-region", "", "region of the bucket (default: ask the server)")
	f.StringVar(&o.credentials, "s3-credentials", "", "file with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…")
}

// address reads the credentials. It never takes them from the environment, whose keys may allow far more.
func (o s3Flags) address(to string) (place.Address, error) {
	a := place.Address{To: to, Endpoint: o.endpoint, Region: o.region}
	if o.credentials == "" {
		return a, nil
	}
	vars, err := readEnvFile(o.credentials)
	if err != nil {
		return a, err
	}
	for _, v := range vars {
		switch v.name {
		case "AWS_ACCESS_KEY_ID":
			a.AccessKey = v.value
		case "AWS_SECRET_ACCESS_KEY":
			a.SecretKey = v.value
		case "AWS_SESSION_TOKEN":
			return a, usererr.Errorf(api.ExitUsage, "%s has temporary credentials, which would expire", o.credentials).Hint("create an access key for the bucket")
		}
	}
	if a.AccessKey == "" || a.SecretKey == "" {
		return a, usererr.Errorf(api.ExitUsage, "%s lacks AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY", o.credentials).Hint("write one NAME=VALUE per line")
	}
	return a, nil
}

// backupSourceFlags say where scheduled backups are, and whose are meant.
type backupSourceFlags struct {
	s3             s3Flags
	node, instance string
}

func (o *backupSourceFlags) addFlags(f *pflag.FlagSet) {
	o.s3.addFlags(f)
	f.StringVar(&o.node, "node", "", "read the folder of backups on this node")
	f.StringVar(&o.instance, "instance", "", "use only the backups of this NAME, NAME/N or ID in the place")
}

func looksLikePlace(arg string) bool {
	return strings.Contains(arg, "://") || strings.HasPrefix(arg, "/") || strings.HasPrefix(arg, ".")
}

// withBackups calls use with the backups of an instance or in a place. withStatus also tells how an
// instance's backups go.
func (a *app) withBackups(ctx context.Context, arg string, o backupSourceFlags, withStatus bool, use func(*backups.List) error) error {
	if looksLikePlace(arg) {
		return a.withBackupsIn(ctx, arg, o, use)
	}
	if o.s3 != (s3Flags{}) || o.instance != "" {
		return usererr.Errorf(api.ExitUsage, "--instance and the --s3 flags need a place, and %.80q names an instance", arg).
			Hint("omit them, or name the place; a folder starts with / or ./")
	}
	isInstance := false
	err := a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
		isInstance = true
		node, err := findOptionalNode(ctx, c, o.node)
		if err != nil {
			return err
		}
		if withStatus {
			defer a.noteBackups(i, backups.Statuses(ctx, c, i))
		}
		l, err := backups.ListOf(ctx, c, i, node)
		if err != nil {
			return err
		}
		defer l.Close()
		l.KeepOnly(client.Ref{Slot: h.Slot})
		if h.Name == i.ID {
			l.KeepOwn()
		}
		return use(l)
	})
	if e, ok := errors.AsType[*usererr.Error](err); ok && !isInstance && o.node != "" && client.ExitCode(err) == api.ExitNotFound {
		e.Hint("to name a folder of that node, write ./%s", arg)
	}
	return err
}

// refuseEmptyFlags fails for a flag that was given without a value, as by an unset variable of a shell.
func refuseEmptyFlags(cmd *cobra.Command) (err error) {
	cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Value.String() == "" {
			err = usererr.Errorf(api.ExitUsage, "--%s is empty; nothing was changed", f.Name).Hint("give it a value, or omit it")
		}
	})
	return err
}

func findOptionalNode(ctx context.Context, c *client.Client, word string) (stmt.Key, error) {
	if word == "" {
		return stmt.Key{}, nil
	}
	n, err := c.FindNode(ctx, word)
	return n.Key, err
}

func (a *app) withBackupsIn(ctx context.Context, to string, o backupSourceFlags, use func(*backups.List) error) (err error) {
	only := client.Ref{Slot: -1}
	if o.instance != "" {
		if only, err = client.ParseRef(o.instance); err != nil {
			return err
		}
	}
	l, err := a.listBackupsIn(ctx, to, o)
	if err != nil {
		return err
	}
	defer l.Close()
	l.KeepOnly(only)
	return use(l)
}

func (a *app) listBackupsIn(ctx context.Context, to string, o backupSourceFlags) (*backups.List, error) {
	address, err := o.s3.address(to)
	if err != nil {
		return nil, err
	}
	if o.node == "" {
		if _, err := os.Stat(to); err != nil && !strings.Contains(to, "://") {
			return nil, usererr.Errorf(client.ExitCode(err), "%w", err).Hint("if the folder is on a node, name that node with --node")
		}
		key, err := a.openKeyForBackups()
		if err != nil {
			return nil, err
		}
		return backups.ListIn(ctx, address, key, "")
	}
	if address.IsS3() || o.s3 != (s3Flags{}) {
		return nil, usererr.Errorf(api.ExitUsage, "--node is for folders: form reads a bucket by itself").Hint("omit --node")
	}
	c, err := a.connect(ctx)
	if err != nil {
		return nil, err
	}
	node, err := findOptionalNode(ctx, c, o.node)
	if err != nil {
		return nil, err
	}
	return backups.ListOn(ctx, c, []stmt.Key{node}, to, "")
}

// scheduledFlags choose the scheduled backup that form restore reads.
type scheduledFlags struct {
	backupSourceFlags
	id string
}

func (o *scheduledFlags) addFlags(f *pflag.FlagSet) {
	o.backupSourceFlags.addFlags(f)
	f.Lookup("instance").Usage = "restore a scheduled backup of this NAME, NAME/N or ID; without a PLACE, from the place of its schedule"
	f.StringVar(&o.id, "backup", "", "restore this scheduled backup; with --project, a list with commas (default: the newest)")
}

// isScheduled reports whether the arguments of form restore name scheduled backups instead of a file.
func (o scheduledFlags) isScheduled(args []string) bool {
	if o != (scheduledFlags{}) || len(args) != 1 {
		return o != scheduledFlags{}
	}
	info, err := os.Stat(args[0])
	return err == nil && info.IsDir() || err != nil && strings.Contains(args[0], "://")
}

// commandWords returns the arguments that name a backup again.
func (o scheduledFlags) commandWords(args []string, id string) []string {
	words := slices.Clone(args)
	if id != "" {
		words = append(words, "--backup", id)
	}
	if len(args) == 0 {
		words = append(words, "--instance", o.instance)
	}
	for _, flag := range [][2]string{{"--node", o.node}, {"--s3-endpoint", o.s3.endpoint}, {"--s3-region", o.s3.region}, {"--s3-credentials", o.s3.credentials}} {
		if flag[1] != "" {
			words = append(words, flag[:]...)
		}
	}
	return words
}

func (a *app) runRestoreScheduled(cmd *cobra.Command, args []string, o restoreOptions) error {
	ctx, from := cmd.Context(), o.scheduled
	scope, err := o.scope.read()
	switch {
	case err != nil:
		return err
	case o.deleted != "" || o.check:
		return usererr.Errorf(api.ExitUsage, "--deleted and --check do not apply to scheduled backups").Hint("to check those, use {form backups verify}")
	case len(args) > 1 || len(args) == 0 && from.instance == "":
		return argsBetween(1, 1, "one PLACE, or --instance")(cmd, args)
	}
	restore := func(l *backups.List) (err error) {
		b, err := l.Newest(from.id)
		if err != nil {
			return err
		}
		to, err := a.readTarget(cmd, o.targetFlags, o.name, o.commandWords(b.Name, from.commandWords(args, b.ID)...)...)
		if err != nil {
			return err
		}
		d, err := l.Download(ctx, b, a.packStore())
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, d.Close()) }()
		to.Scope, to.New = scope, o.isNew
		return a.withSwarm(ctx, func(c *client.Client) error {
			p, err := restore.PlanScheduled(ctx, c, d, to)
			if err != nil {
				return err
			}
			a.p.Note("backup %s of %s was made by node %s", b.ID, b.Replica(), a.nodeName(b.Node))
			return a.confirmAndRestore(ctx, c, p, o.yes)
		})
	}
	if len(args) == 1 {
		return a.withBackupsIn(ctx, args[0], from.backupSourceFlags, restore)
	}
	return a.withBackups(ctx, from.instance, backupSourceFlags{s3: from.s3, node: from.node}, false, restore)
}
