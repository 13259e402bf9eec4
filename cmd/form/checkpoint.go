package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
)

func newCheckpoint(a *app) *cobra.Command {
	return group("checkpoint", "what the volumes of an instance had at a moment", newCheckpointCreate(a), newCheckpointLs(a), newCheckpointRestore(a), newCheckpointRm(a))
}

func newCheckpointCreate(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "create INSTANCE[/N] [CHECKPOINT]", Short: "copy the volumes as they are now, while everything runs on",
		Long: `Keeps what the volumes of each replica have now, or those of replica N, on the node that
runs it. The programs run on: a database is in it as after a power cut, and recovers when
the checkpoint is restored. It takes as much room as has changed since the one before it.

A checkpoint is lost with the disk of its node: form backup writes a file.`,
		Args: argsBetween(1, 2, "an INSTANCE and at most one CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := time.Now().Format("2006-01-02-150405")
			if len(args) == 2 {
				name = args[1]
			}
			return a.onVolumes(cmd.Context(), args[0], true, func(c *swarm.Conn, i api.Instance, slots []api.Replica) error {
				for _, r := range slots {
					if err := a.checkpoint(cmd.Context(), c, i, r, api.CheckpointRequest{Verb: api.CheckpointTake, Name: name, Why: "form checkpoint create"}); err != nil {
						return err
					}
				}
				return a.p.Answer(map[string]string{"checkpoint": name}, func(w io.Writer) { fmt.Fprintln(w, name) })
			})
		},
	}
}

func newCheckpointLs(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls INSTANCE", Aliases: []string{"list"}, Short: "checkpoints of an instance", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWhole(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				if err := a.mine(i); err != nil {
					return err
				}
				all, err := a.surveyDisks(cmd.Context(), c, i, false, surveyTime)
				if err != nil {
					return err
				}
				a.noteSilent(all)
				list := slices.DeleteFunc(all.disks, func(d nodeDisk) bool { return d.State != api.DiskCheckpoint })
				return a.p.Answer(append([]nodeDisk{}, list...), func(w io.Writer) {
					rows := [][]string{}
					for _, d := range list {
						rows = append(rows, []string{d.Name, strconv.Itoa(d.Slot), since(d.Since), cli.Bytes(d.Used), a.node(d.Node), d.Reason})
					}
					cli.Table(w, []string{"CHECKPOINT", "REPLICA", "MADE", "TAKES", "NODE", "WHY"}, rows)
				})
			})
		},
	}
}

func newCheckpointRestore(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "restore INSTANCE[/N] CHECKPOINT", Short: "start again with the volumes of a checkpoint",
		Long: `Starts each replica that has the checkpoint, or replica N, with the volumes as they were
then. The pack stays: form manage rollback goes back to another one. The present content
of the volumes becomes a checkpoint too, so nothing is lost.`,
		Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.onVolumes(cmd.Context(), args[0], false, func(c *swarm.Conn, i api.Instance, slots []api.Replica) error {
				return a.returnToCheckpoint(cmd.Context(), c, i, slots, args[1], yes)
			})
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	return c
}

func newCheckpointRm(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE[/N] CHECKPOINT", Short: "delete a checkpoint", Args: argsBetween(2, 2, "an INSTANCE and a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.onVolumes(cmd.Context(), args[0], true, func(c *swarm.Conn, i api.Instance, slots []api.Replica) error {
				if _, err := a.eachCheckpoint(cmd.Context(), c, i, slots, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: args[1]}); err != nil {
					return err
				}
				return a.changed(i, "checkpoint "+args[1]+" is deleted")
			})
		},
	}
}

// onVolumes gives f the replicas of an instance of the user's that arg names: one, or all.
// stopped ones have volumes too.
func (a *app) onVolumes(ctx context.Context, arg string, stopped bool, f func(*swarm.Conn, api.Instance, []api.Replica) error) error {
	return a.withInstance(ctx, arg, func(c *swarm.Conn, i api.Instance, h host) error {
		if err := a.mine(i); err != nil {
			return err
		}
		slots, err := replicas(i, h)
		if err != nil && stopped {
			slots = slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
				return r.Phase != string(crdt.ClaimStopped) || r.Live == "dead" || h.slot >= 0 && r.Slot != h.slot
			})
		}
		if len(slots) == 0 {
			return err
		}
		return f(c, i, slots)
	})
}

// checkpoint asks the node of a replica.
func (a *app) checkpoint(ctx context.Context, c *swarm.Conn, i api.Instance, r api.Replica, req api.CheckpointRequest) error {
	node, err := c.APIOf(ctx, r.Node)
	if err == nil {
		req.Slot = r.Slot
		err = node.Checkpoint(ctx, i.ID, req)
	}
	switch {
	case err == nil:
		return nil
	case strings.Contains(err.Error(), "QEMU is gone"), strings.Contains(err.Error(), "it ended meanwhile"):
		return cli.Errorf(api.ExitFailed, "the machine of %s/%d ended while its volumes were copied", i.Name, r.Slot).
			Hint("run the command again; why it ended: form events %s", i.Name)
	case strings.Contains(err.Error(), "no such endpoint"):
		return cli.Errorf(api.ExitFailed, "node %s runs an older version of formd, which makes no checkpoints", a.node(r.Node)).Hint("upgrade formd there")
	}
	return cli.Errorf(a.codeOf(err), "%s/%d on %s: %w", i.Name, r.Slot, a.node(r.Node), err).
		Hint("what there is: form checkpoint ls %s", i.Name).Hint("delete one: form checkpoint rm %s CHECKPOINT", i.Name)
}

// eachCheckpoint asks for all replicas. Some may not have the checkpoint; none having it is
// an error. It returns those that do.
func (a *app) eachCheckpoint(ctx context.Context, c *swarm.Conn, i api.Instance, slots []api.Replica, req api.CheckpointRequest) (done []api.Replica, err error) {
	var missing error
	for _, r := range slots {
		switch err := a.checkpoint(ctx, c, i, r, req); {
		case err == nil:
			done = append(done, r)
		case a.codeOf(err) == api.ExitNotFound:
			missing = err
		default:
			return done, err
		}
	}
	if len(done) == 0 {
		return nil, cli.Errorf(api.ExitNotFound, "%w", missing).Hint("what there is: form checkpoint ls %s", i.Name)
	}
	return done, nil
}

func (a *app) returnToCheckpoint(ctx context.Context, c *swarm.Conn, i api.Instance, slots []api.Replica, name string, yes bool) error {
	ok, err := a.confirm(ctx, fmt.Sprintf("Start %s with the volumes of checkpoint %s?", i.Name, name), "Restore", "Keep", yes)
	if err != nil || !ok {
		return err
	}
	short, cancel := unbroken(ctx)
	defer cancel()
	done, err := a.eachCheckpoint(short, c, i, slots, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: name})
	if err == nil {
		err = a.sign(short, c, i, func(s *crdt.Spec) { s.Restart++ })
	}
	if err != nil && len(done) > 0 {
		// Nobody must find the old data after a start that comes some day.
		_, undone := a.eachCheckpoint(short, c, i, done, api.CheckpointRequest{Verb: api.CheckpointReturn})
		err = errors.Join(err, undone)
	}
	if err != nil {
		return err
	}
	err = a.waitFor(ctx, c, i.ID, i.Pack, true)
	if left := a.goesOn(ctx, i, err); left {
		return err
	}
	for _, r := range done {
		a.p.Note("what the volumes of %s/%d had until now is a checkpoint too: form checkpoint ls %s", i.Name, r.Slot, i.Name)
	}
	return errors.Join(a.changed(i, "restored checkpoint "+name), err)
}
