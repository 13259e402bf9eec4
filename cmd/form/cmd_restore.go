package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

type restoreOptions struct {
	targetFlags
	scope      scopeFlags
	scheduled  scheduledFlags
	project    projectFlag
	name       string
	deleted    string // the instance to restore
	check      bool   // only verify the file
	yes        bool
	isNew      bool
	acceptLoss bool
}

// scopeFlags say how much of a checkpoint or backup returns.
type scopeFlags struct{ volumesOnly, withPack bool }

func (o *scopeFlags) addFlags(f *pflag.FlagSet) {
	f.BoolVar(&o.volumesOnly, "volumes-only", false, "restore only the volumes; disk and pack stay as they are")
	f.BoolVar(&o.withPack, "with-pack", false, "if a release has changed the files since, also return to the earlier pack")
}

func (o scopeFlags) read() (checkpoints.Scope, error) {
	switch {
	case o.volumesOnly && o.withPack:
		return 0, usererr.Errorf(api.ExitUsage, "--volumes-only and --with-pack cannot be combined").Hint("omit one of them")
	case o.volumesOnly:
		return checkpoints.ScopeVolumes, nil
	case o.withPack:
		return checkpoints.ScopeWithPack, nil
	}
	return checkpoints.ScopeUsual, nil
}

// restoredParts names what a restore replaces, for a question.
func restoredParts(disk, pack bool) string {
	switch {
	case pack:
		return "pack, disk and volumes"
	case disk:
		return "disk and volumes"
	}
	return "volumes"
}

// targetFlags change an instance that a restore or a clone creates.
type targetFlags struct {
	target      restore.Target // has the flags that need no parsing
	env, labels []string
	region      string
	secrets     secretFlags
}

func (o *targetFlags) addFlags(f *pflag.FlagSet) {
	f.StringArrayVarP(&o.env, "env", "e", nil, "change a variable of a new instance: K=V to set it, K- to remove it (repeatable)")
	f.StringArrayVar(&o.labels, "label", nil, "label that the node of a new instance must have: K=V to require it, K- to remove the requirement (repeatable)")
	f.StringVar(&o.region, "region", "", "run a new instance only on nodes in this region (empty: any region)")
	(*replicateFlag)(&o.target.Replicate).addFlag(f, "; applies to a new instance (default: as in its source)")
	(*hostsFlag)(&o.target.On).addFlag(f, "; applies to a new instance (default: as in its source, or the kit's)")
	o.secrets.addFlags(f)
	addGrantFlags(f, &o.target.Grant)
	addFenceFlags(f, &o.target.Fence)
	addReachFlags(f, &o.target.Reach)
}

// readTarget reads the flags and the secrets. words are the arguments that repeat the command.
func (a *app) readTarget(cmd *cobra.Command, o targetFlags, name string, words ...string) (to restore.Target, err error) {
	to = o.target
	to.Name, to.Command = name, phrase.CommandLine(append([]string{"form"}, words...)...)
	to.Region, to.AllVariables = ifGiven(cmd.Flags().Changed("region"), o.region), len(o.secrets.envFiles) > 0
	if to.Env, err = ship.ParseEdits("--env", o.env); err != nil {
		return to, err
	}
	if to.Labels, err = ship.ParseEdits("--label", o.labels); err != nil {
		return to, err
	}
	to.Secrets, err = a.readSecrets(o.secrets)
	return to, err
}

func newRestoreCommand(a *app) *cobra.Command {
	var o restoreOptions
	c := &cobra.Command{
		Use: "restore FILE | PLACE | --instance INSTANCE | --deleted INSTANCE", Short: "restore a backup or a deleted instance",
		Long: `Restores a file that form backups create wrote; - reads standard input. If you have no instance of that
name, the command creates it with the backup's pack, settings and secrets. Its app starts only once
it has its data. If the backup lacks secrets, the app also waits until you have set them.

An existing instance keeps its hosts, settings and secrets, and gets volumes and disk. The replica
restarts, and its previous content becomes a checkpoint. The node needs space for both. --new
refuses such an instance. If the command is interrupted, run it again.

The backup of another instance brings its site's password along, and needs --on if the target has
other hosts. Under its own name, it also adds its domains, jobs and schedule of backups.

Under another name, the instance is a clone, and has no public port. The clone of a compose service
also reaches neither its project nor the internet. --private=false, --isolated=false and --egress
open it, here or in form update.

Restoring a disk undoes later commits. Later releases stay, unless you add --with-pack.

A PLACE, which is s3://BUCKET/PATH or a folder, has the backups of form backups set. The
command restores the newest one, unless you name another with --backup. --instance without a PLACE
uses the place in that instance's schedule. --project restores all services of a compose project
from a PLACE, in the order of their dependencies.

--deleted needs no file, because nodes keep the data of a deleted instance for a week. The
instance returns with its pack, replicas, disks, volumes, settings and secrets.
For an instance that still exists, --deleted with --name takes the volumes that a lost node
has kept.`,
		Example: `  form restore db.backup
  form restore db.backup --name db-copy --label host=beta
  form restore s3://backups/db --s3-endpoint https://s3.example.com --s3-credentials s3.env
  form restore /mnt/nas/nightly --project blog
  form restore --deleted db`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("project") {
				return a.runRestoreProject(cmd, args, o)
			}
			if o.scheduled.isScheduled(args) {
				return a.runRestoreScheduled(cmd, args, o)
			}
			if o.deleted != "" {
				if o.scope.withPack {
					return usererr.Errorf(api.ExitUsage, "--with-pack needs a file: a deleted instance returns with its last release").
						Hint("{form restore --deleted %s}", o.deleted)
				}
				if len(args) > 0 {
					return usererr.Errorf(api.ExitUsage, "--deleted takes no file").Hint("{form restore --deleted %s}", o.deleted)
				}
				return a.runRestoreDeleted(cmd, o)
			}
			if o.acceptLoss {
				return usererr.Errorf(api.ExitUsage, "--accept-loss applies only with --deleted").Hint("omit it")
			}
			if len(args) == 2 {
				return errRestoreWithName(args[0], args[1])
			}
			if err := argsBetween(1, 1, "one FILE, or -")(cmd, args); err != nil {
				return err
			}
			return a.runRestore(cmd, args[0], o)
		},
	}
	c.Flags().StringVar(&o.deleted, "deleted", "", "restore this INSTANCE or INSTANCE/N, deleted within the last week")
	c.Flags().BoolVar(&o.acceptLoss, "accept-loss", false,
		"with --deleted: if the holder's data cannot be found, take a standby's copy, which may be older; an app without volumes may also start empty")
	o.addFlags(c.Flags())
	o.scope.addFlags(c.Flags())
	o.scheduled.addFlags(c.Flags())
	c.Flags().BoolVar(&o.check, "check", false, "only check that FILE is complete and undamaged")
	c.Flags().StringVar(&o.name, "name", "", "name of the instance, or NAME/N for another replica (default: as in the backup)")
	c.Flags().BoolVar(&o.isNew, "new", false, "only create an instance; fail instead of replacing the data of one that has the name")
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask before replacing data; without a terminal, form never asks")
	return o.project.addTo(c)
}

// errRestoreWithName is for a file and an instance as arguments, in either order.
func errRestoreWithName(name, file string) error {
	if strings.ContainsAny(name, "./") && !strings.ContainsAny(file, "./") {
		name, file = file, name
	}
	return usererr.Errorf(api.ExitUsage, "form restore takes one FILE, or -; 2 given").Hint("to choose the instance: {form restore %s --name %s}", file, name)
}

// commandWords returns the arguments that repeat a restore of source, whose own name is usual.
func (o restoreOptions) commandWords(usual string, source ...string) []string {
	words := append([]string{"restore"}, source...)
	if o.name != "" && o.name != usual {
		words = append(words, "--name", o.name)
	}
	if o.isNew && o.deleted == "" {
		words = append(words, "--new")
	}
	if o.scope.volumesOnly && o.deleted == "" {
		words = append(words, "--volumes-only")
	}
	return words
}

func (a *app) runRestore(cmd *cobra.Command, file string, o restoreOptions) error {
	ctx, in := cmd.Context(), a.stdin
	scope, err := o.scope.read()
	if err != nil {
		return err
	}
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	} else if o.secrets.readsStdin() {
		return usererr.Errorf(api.ExitUsage, "standard input cannot carry both the backup and a secret").
			Hint("read the secret from a file, as in --secret token=token.txt")
	}
	key, err := a.openKeyForBackups()
	if err != nil {
		return err
	}
	if o.check {
		m, err := restore.CheckBackup(in, file, key)
		if err != nil {
			return err
		}
		return a.p.PrintResult(m, func(w io.Writer) {
			fmt.Fprintf(w, "%s is intact: %s, from %s\n", file, m.Name, m.Made.Local().Format(time.DateTime))
		})
	}
	b, err := restore.OpenBackup(in, file, key)
	if err != nil {
		return err
	}
	to, err := a.readTarget(cmd, o.targetFlags, o.name, o.commandWords(b.Manifest.Name, file)...)
	if err != nil {
		return err
	}
	to.Scope, to.New = scope, o.isNew
	return a.withSwarm(ctx, func(c *client.Client) error {
		p, err := restore.NewPlan(ctx, c, b, to)
		if err != nil {
			return err
		}
		return a.confirmAndRestore(ctx, c, p, o.yes)
	})
}

func (a *app) confirmAndRestore(ctx context.Context, c *client.Client, p *restore.Plan, yes bool) error {
	p.Describe(ctx, c)
	if p.Replaces {
		if a.asks(yes) {
			p.DescribeReplacement(ctx)
		}
		question := fmt.Sprintf("Replace the %s of %s with the backup from %s?",
			restoredParts(p.ReplacesDisk, p.ChangesPack), p.Name, p.Source.Made.Local().Format(time.DateTime))
		if p.IsLost {
			question = "No node that answers has the present data. " + question
		}
		if ok, err := a.confirm(ctx, question, "Replace", "Keep", yes); err != nil || !ok {
			return err
		}
	}
	return a.answerRestored(restore.Apply(ctx, c, p))
}

func (a *app) runRestoreDeleted(cmd *cobra.Command, o restoreOptions) error {
	h, err := client.ParseRef(o.deleted)
	if err != nil {
		return err
	}
	to, err := a.readTarget(cmd, o.targetFlags, o.name, o.commandWords(h.Name, "--deleted", o.deleted)...)
	if err != nil {
		return err
	}
	to.AcceptLoss = o.acceptLoss
	return a.withSwarm(cmd.Context(), func(c *client.Client) error {
		return a.answerRestored(restore.Deleted(cmd.Context(), c, h, to))
	})
}

// answerRestored prints the result of a restore, if it has one, and returns err.
func (a *app) answerRestored(done restore.Result, err error) error {
	switch {
	case done.Instance.ID == "":
		return err
	case done.Made.IsZero() && done.Node.IsZero():
		return errors.Join(a.answerChange(done.Instance, "restored"), err)
	case done.Made.IsZero():
		return errors.Join(a.answerChange(done.Instance, "restored, with its data on "+a.nodeName(done.Node)), err)
	}
	return errors.Join(a.answerChange(done.Instance, "restored from "+done.Made.Local().Format(time.DateTime)), err)
}
