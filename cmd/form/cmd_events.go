package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newEventsCommand(a *app) *cobra.Command {
	var r logs.EventsRequest
	var raw bool
	c := &cobra.Command{
		Use: "events [INSTANCE]", Short: "show what has happened, and why",
		Long: `Prints past events, one per line and in local time: nodes that died or came back, replicas
that were taken over, VMs that stopped.

Each node keeps its own history. Without INSTANCE, form prints the history of the node that
it is connected to. With INSTANCE, it also asks the nodes that run the instance or keep a
copy. A former host keeps its own events: add it with --node. INSTANCE may be one that was
deleted. A node's local socket shows all events; from elsewhere you see the events of your
instances and of nodes.

If the connected node stops answering, --follow warns and goes on through another. --raw
ends with an error instead, because no node can repeat the raw events that it would miss.`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if raw {
				return newManageEventsCommand(a).RunE(cmd, args)
			}
			if r.Since < 0 {
				return usererr.Errorf(api.ExitUsage, "--since: %s is negative", r.Since)
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				r.Instance = argOr(args, 0, "")
				err := a.withFollower(func(swarm *client.Redialer) error {
					r.Swarm = swarm
					return logs.Events(cmd.Context(), c, r, func(e history.PastEvent) error { return a.p.Event(e, formatEvent(e, time.Now())) })
				})
				if r.Follow {
					return ignoreInterrupt(cmd.Context(), err)
				}
				return err
			})
		},
	}
	c.Flags().DurationVar(&r.Since, "since", 24*time.Hour, "how far to look back (0: no limit)")
	c.Flags().StringSliceVar(&r.Nodes, "node", nil, "also ask these nodes, such as former hosts")
	c.Flags().BoolVarP(&r.Follow, "follow", "f", false, "keep printing new events")
	c.Flags().BoolVar(&raw, "raw", false, "follow only the new events of your instances, in a raw form that suits programs")
	c.MarkFlagsMutuallyExclusive("raw", "since")
	c.MarkFlagsMutuallyExclusive("raw", "node")
	return c
}

// formatEvent prefixes an event with its time, and with its date unless that is today.
func formatEvent(e history.PastEvent, now time.Time) string {
	at, layout := e.Time.Local(), time.TimeOnly
	if at.Format(time.DateOnly) != now.Local().Format(time.DateOnly) {
		layout = time.DateTime
	}
	return at.Format(layout) + " " + e.Text
}

func writeRecentEvents(w io.Writer, events []history.PastEvent) {
	if len(events) == 0 {
		return
	}
	fmt.Fprintln(w, "\nrecent events, from the connected node")
	for _, e := range events {
		fmt.Fprintln(w, "  "+formatEvent(e, time.Now()))
	}
}

func newManageEventsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "events [INSTANCE]", Short: "follow the live events of your instances",
		Long: `Prints the events of your instances as they happen, in a raw form that suits programs. For
past events and their reasons, use form events.`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.followRawEvents(cmd.Context(), c, "") })
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				return a.followRawEvents(cmd.Context(), c, i.ID)
			})
		},
	}
}

func (a *app) followRawEvents(ctx context.Context, c *client.Client, instance string) error {
	owner, err := c.OwnerAPI(ctx)
	if err != nil {
		return err
	}
	err = owner.Events(ctx, instance, func(e api.Event) error {
		line := fmt.Sprintf("%s  %-18s %s", e.Time.UTC().Format(time.RFC3339), e.Kind, e.Instance)
		if e.Node != "" {
			line += "/" + strconv.Itoa(e.Slot) + " on " + e.Node
		}
		for _, s := range []string{e.Phase, e.Detail} {
			if s != "" {
				line += "  " + s
			}
		}
		return a.p.Event(e, line)
	})
	if ctx.Err() == nil && (err == nil || client.ExitCode(err) == api.ExitUnreachable) {
		return usererr.Errorf(api.ExitUnreachable, "the connection to the node has ended, so later events are missing").
			Hint("run the command again; to follow events without a gap, also when a node dies: {form events -f --json}")
	}
	return ignoreInterrupt(ctx, err)
}
