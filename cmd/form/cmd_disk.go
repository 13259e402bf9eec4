package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
)

func newDiskCommand(a *app) *cobra.Command {
	return newGroupCommand("disk", "list, restore and erase the disks of an instance",
		newDiskLsCommand(a), newDiskRestoreCommand(a), newDiskRollbackCommand(a), newDiskEraseCommand(a))
}

func newDiskLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls [INSTANCE]", Short: "list the disks and volumes of one or all instances, in use or set aside",
		Long: `Lists the disks of an instance's replicas on all nodes. A disk is set aside when the owner
replaces it or its replica leaves the node. The node deletes it after a week, or earlier if
it needs the space. PACK is the last pack that ran on the disk; form disk restore
restores that pack too. A disk gets a name that starts with old- once another node has run
its replica, and is then used only if you restore it.`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: a.onEachInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			disks, err := rollback.Disks(ctx, c, i)
			if err != nil {
				return err
			}
			c.NoteSilentNodes(ctx, disks)
			return a.p.PrintResult(append([]client.NodeDisk{}, disks.Disks...), func(w io.Writer) { a.writeDisks(w, disks.Disks) })
		}),
	}
}

func (a *app) writeDisks(w io.Writer, disks []client.NodeDisk) {
	cli.TableOf(w, disks, []string{"DISK", "REPLICA", "STATE", "SIZE", "USED", "PACK", "NODE", "SINCE", "UNTIL", "REASON"}, func(d client.NodeDisk) []string {
		used := textIf(d.Used > 0, phrase.Bytes(d.Used))
		return []string{
			d.Name, strconv.Itoa(d.Slot), d.State, phrase.Bytes(d.Bytes), used, phrase.ShortCID(d.Pack),
			a.nodeName(d.Node), phrase.Time(d.Since), phrase.Time(d.Until), d.Reason,
		}
	})
}

func newDiskRestoreCommand(a *app) *cobra.Command {
	var r rollback.DiskRestoreRequest
	var wait waitFlag
	c := &cobra.Command{
		Use: "restore INSTANCE [DISK]", Short: "restore a disk that was set aside, with its pack",
		Long: `Reboots the replicas of an instance with a disk that was set aside: DISK, or else the
latest. The instance also returns to the pack that ran on that disk, and to the pack's
settings. The current disk is set aside in turn, so nothing is lost.

--keep-pack restores only the disk, under the current pack. The app's data then comes from
the disk, and all other files from the pack.`,
		Example: `  form disk restore web
  form disk restore web k2x7qm4dpa`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one DISK"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := wait.check(); err != nil {
				return err
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				r.Instance, r.Disk, r.Wait, r.All = i, argOr(args, 1, ""), wait != "", wait == waitAll
				done, err := rollback.RestoreDisk(cmd.Context(), c, r)
				return a.answerReverted(cmd.Context(), c, i, done, r.Wait, err)
			})
		},
	}
	c.Flags().BoolVar(&r.KeepPack, "keep-pack", false, "keep the current pack and restore only the disk")
	wait.addDefaultFlags(c.Flags())
	return c
}

// answerReverted prints a change that was signed, also if the wait for it has failed with err.
func (a *app) answerReverted(ctx context.Context, c *client.Client, i api.Instance, done rollback.Reverted, waited bool, err error) error {
	switch {
	case done.Pack == "":
		return err
	case done.Disk == "":
		return errors.Join(a.answerInstance(ctx, c, i.ID), err)
	case waited && err == nil:
		return a.answerChange(i, "restored disk "+done.Disk)
	}
	return errors.Join(a.answerChange(i, "restoring disk "+done.Disk), err)
}

func newDiskRollbackCommand(a *app) *cobra.Command {
	var r rollback.PackRequest
	var wait waitFlag
	c := &cobra.Command{
		Use: "rollback INSTANCE [N]", Short: "return to the previous pack with other files",
		Long: `Undoes the last release that changed the files or replaced the disks, or the last N such releases.
A second rollback undoes the first. The replicas keep their disks, unless the release had replaced
them: then the earlier disks return, and the current ones are set aside for a week. After the
rollback of a commit, the replica that was committed still has those changes on its disk.

form pack history shows where each N leads. Variables and secrets go back only from a release
that is undone or not yet ready. To return to a whole release, use form rollback.

With --volumes, the volumes and the disk return to their content at the end of that release, if
the node still has it. Their current content becomes a checkpoint.`,
		Example: `  form disk rollback web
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
	wait.addDefaultFlags(c.Flags())
	c.Flags().BoolVar(&r.KeepDisk, "keep-disk", false, "if that pack changes a file in which the app has stored data, keep the app's version instead of refusing")
	c.Flags().BoolVar(&r.Volumes, "volumes", false, "roll back the data too, in the volumes and on the disk")
	return c
}

func newDiskEraseCommand(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "erase INSTANCE[/N]", Short: "erase the data of a deleted instance now",
		Long: `Erases the disks and volumes that deleted instances of this name or ID have left, with their
checkpoints, on all nodes. Afterwards form restore --deleted cannot bring them back. An instance that
exists is never touched, even if it has the same name.

The nodes delete the files, and do not overwrite them.`,
		Example: `  form rm db
  form disk erase db`,
		Args: argsBetween(1, 1, "one deleted INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := client.ParseRef(args[0])
			if err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.eraseVolumes(cmd.Context(), c, h, yes) })
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) eraseVolumes(ctx context.Context, c *client.Client, h client.Ref, yes bool) error {
	p, err := restore.PlanErase(ctx, c, h)
	if err != nil {
		return err
	}
	describe := func(v restore.NodeVolumes) string {
		return fmt.Sprintf("%s/%d on %s (%s, ID %s)", v.Name, v.Slot, a.nodeName(v.Node), phrase.Bytes(v.Used), v.ID)
	}
	question := "Erase this data and its checkpoints for good?"
	if len(p.Volumes) == 0 {
		question = "Erase the settings and secrets of the deleted " + p.Name + " for good?"
	}
	for _, v := range p.Volumes {
		question += "\n  " + describe(v)
	}
	if ok, err := a.confirm(ctx, question, "Erase", "Keep", yes); err != nil || !ok {
		return err
	}
	erased, err := restore.Erase(ctx, c, p)
	if len(erased) == 0 && err != nil {
		return err
	}
	return errors.Join(answerEach(a, lists.OrEmpty(erased), func(v restore.NodeVolumes) string { return "erased the data of " + describe(v) }), err)
}
