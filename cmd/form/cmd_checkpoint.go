package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
)

func newCheckpointCommand(a *app) *cobra.Command {
	return newGroupCommand("checkpoint", "save and restore the volumes of an instance on its nodes", newCheckpointCreateCommand(a), newCheckpointLsCommand(a), newCheckpointRestoreCommand(a), newCheckpointRmCommand(a))
}

func newCheckpointCreateCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "create INSTANCE[/N] [CHECKPOINT]", Short: "save the current content of the volumes",
		Long: `Saves the volumes of every replica, or of replica N, on the node that runs it. The app
keeps running: a database looks as it would after a power cut, and recovers when the
checkpoint is restored. A checkpoint needs only the space of the changes since the
previous one.

A checkpoint is lost if its node's disk is lost. To get a file, use form backup.`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := argOr(args, 1, time.Now().Format("2006-01-02-150405"))
			return a.withVolumeReplicas(cmd.Context(), args[0], true, func(c *client.Client, i api.Instance, slots []api.Replica) error {
				if err := c.CreateCheckpoint(cmd.Context(), i, slots, name); err != nil {
					return err
				}
				return a.p.PrintResult(map[string]string{"checkpoint": name}, func(w io.Writer) { fmt.Fprintln(w, name) })
			})
		},
	}
}

func newCheckpointLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls INSTANCE", Aliases: []string{"list"}, Short: "list the checkpoints of an instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				if err := c.RequireOwner(i); err != nil {
					return err
				}
				all, err := c.SurveyDisks(cmd.Context(), i, false, client.SurveyTimeout)
				if err != nil {
					return err
				}
				c.NoteSilentNodes(cmd.Context(), all)
				list := slices.DeleteFunc(all.Disks, func(d client.NodeDisk) bool { return d.State != api.DiskCheckpoint })
				return a.p.PrintResult(append([]client.NodeDisk{}, list...), func(w io.Writer) {
					rows := [][]string{}
					for _, d := range list {
						rows = append(rows, []string{d.Name, strconv.Itoa(d.Slot), phrase.Time(d.Since), phrase.Bytes(d.Used), a.nodeName(d.Node), d.Reason})
					}
					cli.Table(w, []string{"CHECKPOINT", "REPLICA", "MADE", "USED", "NODE", "WHY"}, rows)
				})
			})
		},
	}
}

func newCheckpointRestoreCommand(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "restore INSTANCE[/N] CHECKPOINT", Short: "restart with the volumes of a checkpoint",
		Long: `Restarts every replica that has the checkpoint, or replica N, with the saved volumes. The
current content of the volumes becomes a checkpoint too, so nothing is lost. The pack does
not change; to return to an earlier pack, use form manage rollback.`,
		Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withVolumeReplicas(cmd.Context(), args[0], false, func(c *client.Client, i api.Instance, slots []api.Replica) error {
				return a.restoreCheckpoint(cmd.Context(), c, i, slots, args[1], yes)
			})
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func newCheckpointRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE[/N] CHECKPOINT", Short: "delete a checkpoint", Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withVolumeReplicas(cmd.Context(), args[0], true, func(c *client.Client, i api.Instance, slots []api.Replica) error {
				if err := c.DeleteCheckpoint(cmd.Context(), i, slots, args[1]); err != nil {
					return err
				}
				return a.answerChange(i, "checkpoint "+args[1]+" is deleted")
			})
		},
	}
}

// withVolumeReplicas calls f with the replicas that arg names; see client.VolumeReplicas.
func (a *app) withVolumeReplicas(ctx context.Context, arg string, stopped bool, f func(*client.Client, api.Instance, []api.Replica) error) error {
	return a.withInstance(ctx, arg, func(c *client.Client, i api.Instance, h client.Ref) error {
		slots, err := c.VolumeReplicas(i, h, stopped)
		if err != nil {
			return err
		}
		return f(c, i, slots)
	})
}

func (a *app) restoreCheckpoint(ctx context.Context, c *client.Client, i api.Instance, slots []api.Replica, name string, yes bool) error {
	ok, err := a.confirm(ctx, fmt.Sprintf("Start %s with the volumes of checkpoint %s?", i.Name, name), "Restore", "Keep", yes)
	if err != nil || !ok {
		return err
	}
	restored, err := c.RestoreCheckpoint(ctx, i, slots, name)
	if !restored {
		return err
	}
	return errors.Join(a.answerChange(i, "restored checkpoint "+name), err)
}
