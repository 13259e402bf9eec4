package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/internal/lists"
)

func newCheckpointCommand(a *app) *cobra.Command {
	return newGroupCommand("checkpoint", "save and restore the data of an instance on its nodes",
		newCheckpointCreateCommand(a), newCheckpointLsCommand(a), newCheckpointRestoreCommand(a), newCheckpointRmCommand(a))
}

func newCheckpointCreateCommand(a *app) *cobra.Command {
	var volumesOnly bool
	c := &cobra.Command{
		Use: "create INSTANCE[/N] [CHECKPOINT]", Short: "save the current content of the volumes and the disk",
		Long: `Saves the volumes of every replica, or of replica N, on the node that runs it. Their disks
are saved too, as by form backups create. The app keeps running: a database looks
as it would after a power cut, and recovers when the checkpoint is restored. A checkpoint
needs only the space of the changes since the previous one.

The replica's node keeps a checkpoint, and so do its standbys. To get a file, use form backups create.`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := argOr(args, 1, time.Now().Format("2006-01-02-150405"))
			return a.withVolumeReplicas(cmd.Context(), args[0], func(c *client.Client, i api.Instance, slots []api.Replica) error {
				checkpoints.DescribeCreate(cmd.Context(), c, i, slots)
				if err := checkpoints.Create(cmd.Context(), c, i, slots, name, volumesOnly); err != nil {
					return err
				}
				return a.p.PrintLine(map[string]string{"checkpoint": name}, name)
			})
		},
	}
	c.Flags().BoolVar(&volumesOnly, "volumes-only", false, omitDiskUsage)
	return c
}

// partsOf names the content of a checkpoint.
func partsOf(d api.Disk) string {
	switch {
	case d.DiskBytes == 0:
		return "volumes"
	case d.Bytes == 0:
		return "disk"
	}
	return "disk,volumes"
}

func newCheckpointLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls [INSTANCE]", Short: "list the checkpoints of one or all instances", Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: a.onEachInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			if err := c.RequireOwner(i); err != nil {
				return err
			}
			if err := c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil {
				return err
			}
			all, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
			if err != nil {
				return err
			}
			c.NoteSilentNodes(ctx, all)
			if err := checkpoints.NoteAbsentHosts(ctx, c, i, all); err != nil {
				return err
			}
			list := slices.DeleteFunc(all.Disks, func(d client.NodeDisk) bool { return d.State != api.DiskCheckpoint })
			return answerTable(a, lists.OrEmpty(list), []string{"CHECKPOINT", "REPLICA", "MADE", "USED", "NODE", "HAS", "WHY"}, func(d client.NodeDisk) []string {
				why := textIf(d.Damaged, "DAMAGED; ") + checkpoints.DescribeReason(i, d)
				return []string{d.Name, strconv.Itoa(d.Slot), phrase.Time(d.Since), phrase.Bytes(d.Used), a.nodeName(d.Node), partsOf(d.Disk), why}
			})
		}),
	}
}

func newCheckpointRestoreCommand(a *app) *cobra.Command {
	var yes bool
	var flags scopeFlags
	c := &cobra.Command{
		Use: "restore INSTANCE[/N] CHECKPOINT", Short: "restart with the data of a checkpoint",
		Long: `Restarts every replica that has the checkpoint, or replica N, with the saved volumes and
disk. Their current content becomes a checkpoint too, so nothing is lost. A stopped instance starts.

Restoring a disk undoes later commits. Later releases stay, unless you add --with-pack.`,
		Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			scope, err := flags.read()
			if err != nil {
				return err
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				client.NoteWholeVM(cmd.Context(), i)
				slots, err := checkpoints.RestorableReplicas(c, i, h)
				if err != nil {
					return err
				}
				return a.restoreCheckpoint(cmd.Context(), c, i, slots, args[1], scope, yes)
			})
		},
	}
	flags.addFlags(c.Flags())
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func newCheckpointRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE[/N] CHECKPOINT", Short: "delete a checkpoint", Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withVolumeReplicas(cmd.Context(), args[0], func(c *client.Client, i api.Instance, slots []api.Replica) error {
				if err := checkpoints.PlanDelete(cmd.Context(), c, i, slots, args[1]); err != nil {
					return err
				}
				if err := checkpoints.Delete(cmd.Context(), c, i, slots, args[1]); err != nil {
					return err
				}
				return a.answerChange(i, "checkpoint "+args[1]+" is deleted")
			})
		},
	}
}

// withVolumeReplicas calls f with the replicas that arg names; see checkpoints.VolumeReplicas.
func (a *app) withVolumeReplicas(ctx context.Context, arg string, f func(*client.Client, api.Instance, []api.Replica) error) error {
	return a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
		client.NoteWholeVM(ctx, i)
		slots, err := checkpoints.VolumeReplicas(c, i, h)
		if err != nil {
			return err
		}
		return f(c, i, slots)
	})
}

func (a *app) restoreCheckpoint(
	ctx context.Context, c *client.Client, i api.Instance, slots []api.Replica, name string, scope checkpoints.Scope, yes bool,
) error {
	p, err := checkpoints.PlanRestore(ctx, c, i, slots, name, scope)
	if err != nil {
		return err
	}
	if a.asks(yes) {
		p.Describe(ctx)
	}
	ok, err := a.confirm(ctx,
		fmt.Sprintf("Start %s with the %s of checkpoint %s?", i.Name, restoredParts(p.ReplacesDisk, p.ChangesPack), name), "Restore", "Keep", yes)
	if err != nil || !ok {
		return err
	}
	restored, err := checkpoints.Restore(ctx, c, p)
	if !restored {
		return err
	}
	return errors.Join(a.answerChange(i, "restored checkpoint "+name), err)
}
