package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
)

func newBackupsCommand(a *app) *cobra.Command {
	return newGroupCommand("backups", "back up to a file, or let the nodes back up on a schedule",
		newBackupsCreateCommand(a), newBackupsSetCommand(a), newBackupsOffCommand(a),
		newBackupsNowCommand(a), newBackupsLsCommand(a), newBackupsVerifyCommand(a), newBackupsRmCommand(a))
}

func newBackupsSetCommand(a *app) *cobra.Command {
	var s3 s3Flags
	var to, every, keep string
	var sameDisk bool
	var project projectFlag
	c := &cobra.Command{
		Use: "set INSTANCE|--project NAME --to DIR|s3://BUCKET/PATH", Short: "set or change the schedule of backups",
		Long: `From now on, the node that runs a replica backs it up, also while you are offline. A backup has
all that form backups create writes, stores only what has changed, and only your key can read it.

The command fails unless the node can write to the place. DIR is a folder of the node, within its
backup-dir. Flags that you omit keep their values; another place needs its credentials again.
A folder on the replica's own disk needs --same-disk, unless the node's operator has set backup-dir.

--project schedules all services of a compose project, also those without data, and those that a
later form up adds.`,
		Example: `  form backups set db --to s3://backups/db --s3-endpoint https://s3.example.com --s3-credentials s3.env
  form backups set db --every 1h --keep last=24,daily=7,weekly=4,monthly=12
  form backups set --project blog --to nightly`,
		Args: project.checkArgs(0, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			r := backups.ScheduleRequest{SameDisk: sameDisk}
			if err := backups.CheckNodePlace(to); err != nil {
				return err
			}
			if err := refuseEmptyFlags(cmd); err != nil {
				return err
			}
			if r.Place, err = s3.address(to); err != nil {
				return err
			}
			if cmd.Flags().Changed("every") {
				if r.Every, err = backups.ParseEvery(every); err != nil {
					return err
				}
			}
			if cmd.Flags().Changed("keep") {
				if r.Keep, err = series.ParseKeep(keep); err != nil {
					return usererr.Errorf(api.ExitUsage, "--keep: %w", err)
				}
			}
			if project != "" {
				return a.setProjectBackups(cmd.Context(), project, r)
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				client.NoteWholeVM(cmd.Context(), i)
				set, err := backups.SetSchedule(cmd.Context(), c, i, r)
				if err != nil {
					return err
				}
				defer a.p.Note(keepWordsHint)
				return a.p.PrintLine(set, projectbackup.Scheduled{Name: i.Name, ScheduleSet: set})
			})
		},
	}
	c.Flags().StringVar(&to, "to", "", "the place: s3://BUCKET/PATH, or a folder of the node")
	c.Flags().StringVar(&every, "every", "",
		"time between two backups, such as 30m, 6h or 7d (default "+backups.EveryText(uint64(backups.DefaultEvery.Seconds()))+")")
	c.Flags().StringVar(&keep, "keep", "",
		"how many of the last backups stay, or a list of last=N, daily=N, weekly=N and monthly=N (default "+backups.DefaultKeep.String()+")")
	c.Flags().BoolVar(&sameDisk, "same-disk", false, "accept a folder on the replica's own disk, whose backups are lost with that disk")
	s3.addFlags(c.Flags())
	return project.addTo(c)
}

const keepWordsHint = "hint: keep your recovery words, the place and its credentials somewhere safe; a restore needs nothing else"

func describeEndedBackups(to string) string {
	return "no more backups; the existing ones stay in " + cmp.Or(to, "their place")
}

func newBackupsOffCommand(a *app) *cobra.Command {
	var project projectFlag
	return project.addTo(&cobra.Command{
		Use: "off INSTANCE|--project NAME", Short: "end the schedule; the backups stay", Args: project.checkArgs(0, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if project != "" {
				return a.endProjectBackups(cmd.Context(), project)
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				if err := backups.PlanEndSchedule(cmd.Context(), c, i); err != nil {
					return err
				}
				to, err := backups.EndSchedule(cmd.Context(), c, i)
				if err != nil {
					return err
				}
				return a.answerChange(i, describeEndedBackups(to))
			})
		},
	})
}

func newBackupsNowCommand(a *app) *cobra.Command {
	var full bool
	var project projectFlag
	c := &cobra.Command{
		Use: "now INSTANCE[/N]|--project NAME", Short: "make the next scheduled backup now, and wait for it", Args: project.checkArgs(0, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if project != "" {
				return a.backUpProject(cmd.Context(), project, full)
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				made, err := backups.RunNow(cmd.Context(), c, i, h.Slot, full)
				if err != nil {
					return err
				}
				defer a.noteBackups(i, made)
				return answerEach(a, made, func(s api.BackupStatus) string { return s.Requested })
			})
		},
	}
	c.Flags().BoolVar(&full, "full", false, "store everything anew, as after verify has found damage")
	return project.addTo(c)
}

// noteBackups tells how the scheduled backups of an instance go.
func (a *app) noteBackups(i api.Instance, list []api.BackupStatus) {
	if a.p.JSON {
		return
	}
	for _, s := range list {
		name, last := fmt.Sprintf("%s/%d", i.Name, s.Slot), "its node knows no backup yet"
		if s.LastMade != nil {
			last = "its last backup is " + phrase.Age(*s.LastMade) + " old"
		} else if s.Running {
			last = "its node is looking for earlier backups, or making the first"
		}
		switch {
		case s.Overdue:
			a.p.Warn("the backup of %s is overdue; %s: %s", name, last, cmp.Or(s.Trouble, s.Failure, s.Waits, "the next one has not finished"))
		case s.Trouble != "":
			a.p.Warn("the backup of %s waits for its store; %s: %s", name, last, s.Trouble)
		case s.Failure != "":
			a.p.Warn("the backup of %s has failed; %s: %s", name, last, s.Failure)
		case s.Waits != "":
			a.p.Warn("the backups of %s wait; %s: %s", name, last, s.Waits)
		default:
			a.p.Note("%s is backed up every %s; %s", name, backups.EveryText(cmp.Or(s.Follows, i.Spec.Backups).EverySeconds), last)
			if s.SameDisk {
				a.p.Note("the backups of %s are on its own disk, and would be lost with that disk", name)
			}
		}
		if s.Lacks != "" {
			a.p.Warn("the last backup of %s lacks %s", name, s.Lacks)
		}
		if s.Damaged > 0 {
			a.p.Warn("%s has %s; to see why: {form backups ls %s}", name, phrase.Count(s.Damaged, "damaged backup"), i.Name)
		}
	}
}

// askBackupStatuses returns the states of the backups of instances, by ID. It causes no password prompt.
func (a *app) askBackupStatuses(ctx context.Context, c *client.Client, list []api.Instance) map[string][]api.BackupStatus {
	all := map[string][]api.BackupStatus{}
	for _, i := range list {
		switch {
		case i.Spec.Backups == api.BackupSchedule{}:
		case c.MayAskNodes(i):
			all[i.ID] = backups.Statuses(ctx, c, i)
		default:
			a.p.Note("hint: the state of the backups of %s needs its owner's key: {form backups ls %[1]s}", i.Name)
		}
	}
	return all
}

const backupsSourceHelp = `

Name an INSTANCE to use the place of its schedule. Or name the PLACE itself, which needs no swarm:
s3://BUCKET/PATH, or a folder that starts with / or a dot. The folder is on this machine, unless you add --node.`

func newBackupsLsCommand(a *app) *cobra.Command {
	var from backupSourceFlags
	var project projectFlag
	c := &cobra.Command{
		Use: "ls INSTANCE[/N]|PLACE|--project NAME", Short: "list scheduled backups", Args: project.checkArgs(1, "one INSTANCE or PLACE"),
		Long: "Lists the backups of each replica, oldest first. SIZE is what a restore downloads, and ADDED what the backup has stored." + backupsSourceHelp,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return a.listProjectBackups(cmd.Context(), project, from)
			}
			return a.withBackups(cmd.Context(), args[0], from, true, func(l *backups.List) error {
				if project != "" {
					projectbackup.KeepOnly(l, string(project))
				}
				if len(l.Backups) == 0 {
					a.p.Note("%s has no such backups for your key", l.Place)
				}
				return a.printBackups(l.Backups, "")
			})
		},
	}
	from.addFlags(c.Flags())
	return project.addTo(c)
}

// printBackups prints a table, in which fine stands for the state of a backup without a problem.
func (a *app) printBackups(list []backups.Listed, fine string) error {
	instanceOf, sharedNames := map[string]string{}, map[string]bool{}
	for _, b := range list {
		if other, seen := instanceOf[b.Name]; seen && other != b.Instance && b.Name != "" {
			sharedNames[b.Name] = true
		}
		instanceOf[b.Name] = b.Instance
	}
	return answerTable(a, lists.OrEmpty(list), []string{"BACKUP", "REPLICA", "MADE", "BY", "SIZE", "ADDED", "STATE"}, func(b backups.Listed) []string {
		node := ""
		if !b.Node.IsZero() {
			node = a.nodeName(b.Node)
		}
		replica := b.Replica()
		if sharedNames[b.Name] {
			replica += " (" + b.Instance + ")"
		}
		return []string{b.ID, replica, phrase.Time(&b.Made), node, phrase.Bytes(uint64(b.Bytes)), phrase.Bytes(uint64(b.StoredBytes)), cmp.Or(b.Problem, fine)}
	})
}

func newBackupsVerifyCommand(a *app) *cobra.Command {
	var from backupSourceFlags
	c := &cobra.Command{
		Use: "verify INSTANCE[/N]|PLACE [BACKUP...]", Short: "check that scheduled backups can be restored", Args: argsBetween(1, -1, "an INSTANCE or a PLACE"),
		Long: `Restores all backups, or the named ones, without keeping the result: it downloads and decrypts
them, rebuilds their disks and packs, and checks every hash. It exits 1 if any is damaged, or
if a node with a copy may have others. This machine needs room for the download.` + backupsSourceHelp,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withBackups(cmd.Context(), args[0], from, false, func(l *backups.List) error {
				if len(args) == 1 {
					l.KeepOwn()
				}
				list, err := l.Select(args[1:]...)
				if err == nil {
					list, err = l.Verify(cmd.Context(), list, a.packStore())
				}
				if err == nil {
					err = a.printBackups(list, "intact")
				}
				if err != nil {
					return err
				}
				if err := backups.RequireIntact(list); err != nil || len(args) > 1 {
					return err
				}
				return l.RequireComplete()
			})
		},
	}
	from.addFlags(c.Flags())
	return c
}

func newBackupsRmCommand(a *app) *cobra.Command {
	var from backupSourceFlags
	var all, yes bool
	c := &cobra.Command{
		Use: "rm INSTANCE[/N]|PLACE BACKUP... | --all", Short: "delete scheduled backups for good", Args: argsBetween(1, -1, "an INSTANCE or a PLACE"),
		Long: `Deletes the named backups, or all of one instance. The other backups stay complete. The schedule
goes on; form backups off ends it.` + backupsSourceHelp,
		RunE: func(cmd *cobra.Command, args []string) error {
			if all == (len(args) > 1) {
				return usererr.Errorf(api.ExitUsage, "name the backups to delete, or add --all, but not both").
					Hint("to list them: {form backups ls %s}", args[0]).Hint("to end a schedule and keep its backups, use {form backups off}")
			}
			return a.withBackups(cmd.Context(), args[0], from, false, func(l *backups.List) error {
				return a.removeBackups(cmd.Context(), l, args[1:], yes)
			})
		},
	}
	from.addFlags(c.Flags())
	c.Flags().BoolVar(&all, "all", false, "delete all backups of the instance")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation; without a terminal, form never asks")
	return c
}

func (a *app) removeBackups(ctx context.Context, l *backups.List, ids []string, yes bool) error {
	if len(ids) == 0 {
		l.KeepOwn()
	}
	list, err := l.Select(ids...)
	if err != nil && len(ids) == 0 {
		return cmp.Or(l.Remove(ctx, nil), err) // an earlier removal may have left unused data
	} else if err != nil {
		return err
	}
	first := list[0]
	if at := slices.IndexFunc(list, func(b backups.Listed) bool { return b.Instance != first.Instance }); at >= 0 {
		return usererr.Errorf(api.ExitUsage, "these backups belong to several instances, such as %s (%s) and %s (%s); nothing was deleted",
			first.Name, first.Instance, list[at].Name, list[at].Instance).
			Hint("choose one: add --instance %s", first.Instance)
	}
	what := fmt.Sprintf("%s of %s in %s", phrase.Count(len(list), "backup"), cmp.Or(first.Name, first.Instance), l.Place)
	left := len(slices.DeleteFunc(slices.Clone(l.Backups), func(b backups.Listed) bool { return b.Instance != first.Instance })) - len(list)
	question := fmt.Sprintf("Delete %s for good, and leave %s?", what, phrase.Count(left, "other"))
	if ok, err := a.confirm(ctx, question, "Delete", "Keep", yes); err != nil || !ok {
		return err
	}
	if err := l.Remove(ctx, list); err != nil {
		return err
	}
	if left == 0 && first.Name != "" {
		defer a.p.Note("hint: if %s still has a schedule, its next backup comes when it is due; to make one at once: {form backups now %[1]s}", first.Name)
	}
	defer a.p.Note("deleted %s, and left %s", what, phrase.Count(left, "other"))
	return a.printBackups(list, "deleted")
}
