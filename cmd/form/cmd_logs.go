package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

type logsOptions struct {
	follow bool
	tail   int
}

func newManageLogsCommand(a *app) *cobra.Command {
	var o logsOptions
	c := &cobra.Command{
		Use: "logs INSTANCE[/N]", Short: "print an instance's output",
		Long: `Prints the output of an instance's entrypoint: of all replicas, or with /N of one. If there
are several replicas, each line starts with the replica's name.

A replica's node keeps the last 4 to 8 MiB, across restarts. The log starts empty whenever the
replica gets a new disk, as after a release with other files or a move to another node.`,
		Args: argsBetween(1, 1, "one INSTANCE or replica (name/0)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.tail < 0 {
				return usererr.Errorf(api.ExitUsage, "--tail: %d is negative", o.tail)
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				return a.runLogs(cmd.Context(), c, i, h, o)
			})
		},
	}
	c.Flags().BoolVarP(&o.follow, "follow", "f", false, "keep printing new lines")
	c.Flags().IntVarP(&o.tail, "tail", "n", 0, "print only this many lines from the end (0: all)")
	return c
}

func (a *app) runLogs(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, o logsOptions) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	list, err := client.ReachableReplicas(i, h)
	if err != nil { // a replica that has failed permanently still has a log
		list = slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Phase != "failed" || r.StartedAt == nil || h.Slot >= 0 && r.Slot != h.Slot
		})
	}
	if len(list) == 0 {
		return err
	}
	if h.Slot >= 0 {
		list = list[:1]
	}
	slices.SortFunc(list, func(x, y api.Replica) int { return x.Slot - y.Slot })
	one := func(ctx context.Context, r api.Replica) error {
		if r.Live == "dead" {
			return usererr.Errorf(api.ExitUnreachable, "the log is on node %s, which does not answer", a.nodeName(r.Node)).
				Hint("start that node again; to check the instance: form status %s", i.Name)
		}
		node, err := c.APIOf(ctx, r.Node)
		if err != nil {
			return err
		}
		opts := api.LogOptions{Slot: r.Slot, Follow: o.follow, Tail: o.tail}
		return node.Logs(ctx, i.ID, opts, func(l api.LogLine) error {
			text := l.Text
			if len(list) > 1 {
				text = fmt.Sprintf("%s/%d | %s", i.Name, l.Slot, l.Text)
			}
			return a.p.Event(l, text)
		})
	}
	if o.follow {
		g, gctx := errgroup.WithContext(ctx)
		for _, r := range list {
			g.Go(func() error { return one(gctx, r) })
		}
		return ignoreInterrupt(ctx, g.Wait())
	}
	var errs []error
	for _, r := range list {
		if err := one(ctx, r); err != nil {
			if ctx.Err() != nil {
				return err
			}
			errs = append(errs, fmt.Errorf("%s/%d: %w", i.Name, r.Slot, err))
		}
	}
	if len(errs) == len(list) {
		return errors.Join(errs...)
	}
	for _, err := range errs {
		a.p.Warn("%v", err)
	}
	return nil
}
