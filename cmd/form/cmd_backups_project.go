package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
)

// projectFlag names a compose project in place of an instance.
type projectFlag string

func (o *projectFlag) addTo(c *cobra.Command) *cobra.Command {
	c.Flags().StringVar((*string)(o), "project", "", "apply to all services of this compose project")
	return c
}

// checkArgs requires one argument, or with the flag at most beside.
func (o *projectFlag) checkArgs(beside int, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("project") {
			return argsBetween(1, 1, what)(cmd, args)
		}
		if len(args) > beside {
			return usererr.Errorf(api.ExitUsage, "--project and %.80q cannot be combined", args[beside]).Hint("omit one of them")
		}
		return refuseEmptyFlags(cmd)
	}
}

func (a *app) setProjectBackups(ctx context.Context, project projectFlag, r backups.ScheduleRequest) error {
	return a.withSwarm(ctx, func(c *client.Client) error {
		p, err := projectbackup.Load(ctx, c, string(project))
		if err != nil {
			return err
		}
		done, err := p.Set(ctx, r)
		if err != nil {
			return err
		}
		defer a.p.Note(keepWordsHint)
		return answerLines(a, done)
	})
}

// forScheduled collects what use returns for each instance of a project that has a schedule, and prints it. One
// instance's error does not keep the others from their turn.
func forScheduled[T any](
	ctx context.Context, a *app, project projectFlag, show func(*app, []T) error, use func(*client.Client, api.Instance) ([]T, error),
) error {
	return a.withSwarm(ctx, func(c *client.Client) error {
		p, err := projectbackup.Load(ctx, c, string(project))
		if err != nil {
			return err
		}
		list, err := p.ListScheduled(ctx)
		if err != nil {
			return err
		}
		all := []T{}
		for _, i := range list {
			if more, useErr := use(c, i); useErr != nil {
				err = errors.Join(err, useErr)
			} else {
				all = append(all, more...)
			}
		}
		return errors.Join(show(a, all), err)
	})
}

func (a *app) endProjectBackups(ctx context.Context, project projectFlag) error {
	return forScheduled(ctx, a, project, answerLines, func(c *client.Client, i api.Instance) ([]change, error) {
		to, err := backups.EndSchedule(ctx, c, i)
		return []change{{i.ID, i.Name, describeEndedBackups(to), i.Simulated}}, err
	})
}

type madeBackup struct {
	Name string `json:"name"`
	api.BackupStatus
}

func (b madeBackup) String() string { return fmt.Sprintf("%s/%d: %s", b.Name, b.Slot, b.Requested) }

func (a *app) backUpProject(ctx context.Context, project projectFlag, full bool) error {
	return forScheduled(ctx, a, project, answerLines, func(c *client.Client, i api.Instance) ([]madeBackup, error) {
		made, err := backups.RunNow(ctx, c, i, -1, full)
		a.noteBackups(i, made)
		return lists.Map(made, func(s api.BackupStatus) madeBackup { return madeBackup{i.Name, s} }), err
	})
}

func (a *app) listProjectBackups(ctx context.Context, project projectFlag, from backupSourceFlags) error {
	show := func(a *app, list []backups.Listed) error { return a.printBackups(list, "") }
	return forScheduled(ctx, a, project, show, func(_ *client.Client, i api.Instance) (list []backups.Listed, err error) {
		err = a.withBackups(ctx, i.Name, from, true, func(l *backups.List) error {
			list = l.Backups
			return nil
		})
		return list, err
	})
}

func (a *app) runRestoreProject(cmd *cobra.Command, args []string, o restoreOptions) error {
	for _, flag := range []string{"name", "instance", "deleted", "check", "accept-loss", "env", "env-file", "secret", "secret-env", "site-password"} {
		if cmd.Flags().Changed(flag) {
			return usererr.Errorf(api.ExitUsage, "--%s applies to one instance, and cannot be combined with --project", flag).Hint("omit one of them")
		}
	}
	if o.project == "" {
		return refuseEmptyFlags(cmd)
	}
	scope, err := o.scope.read()
	if err = cmp.Or(err, argsBetween(1, 1, "the PLACE of the project's backups")(cmd, args)); err != nil {
		return err
	}
	ctx, from := cmd.Context(), o.scheduled
	r := projectbackup.RestoreRequest{Project: string(o.project), Backups: strings.FieldsFunc(from.id, func(r rune) bool { return r == ',' })}
	words := append(from.commandWords(args, from.id), "--project", r.Project)
	if r.Target, err = a.readTarget(cmd, o.targetFlags, "", o.commandWords("", words...)...); err != nil {
		return err
	}
	r.Target.Scope, r.Target.New = scope, o.isNew
	if r.From, err = a.listBackupsIn(ctx, args[0], from.backupSourceFlags); err != nil {
		return err
	}
	defer r.From.Close()
	return a.withSwarm(ctx, func(c *client.Client) (err error) {
		p, err := projectbackup.PlanRestore(ctx, c, r)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.Close()) }()
		if len(p.Replaces) > 0 {
			question := fmt.Sprintf("Replace the data of %s with the backups?", strings.Join(p.Replaces, ", "))
			if ok, err := a.confirm(ctx, question, "Replace", "Keep", o.yes); err != nil || !ok {
				return err
			}
		}
		done, err := p.Apply(ctx)
		return errors.Join(answerLines(a, done), err)
	})
}
