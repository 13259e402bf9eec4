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
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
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
are several replicas, each line starts with the replica's name.`,
		Args: argsBetween(1, 1, "one INSTANCE or replica (name/0)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.tail < 0 {
				return cli.Errorf(api.ExitUsage, "--tail: %d is negative", o.tail)
			}
			return a.withInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance, h instanceRef) error {
				return a.runLogs(cmd.Context(), c, i, h, o)
			})
		},
	}
	c.Flags().BoolVarP(&o.follow, "follow", "f", false, "keep printing new lines")
	c.Flags().IntVarP(&o.tail, "tail", "n", 0, "print only this many lines from the end (0: all)")
	return c
}

func (a *app) runLogs(ctx context.Context, c *swarm.Conn, i api.Instance, h instanceRef, o logsOptions) error {
	if err := a.requireOwner(i); err != nil {
		return err
	}
	list, err := reachableReplicas(i, h)
	if err != nil { // a replica that has failed permanently still has a log
		list = slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Phase != "failed" || r.StartedAt == nil || h.slot >= 0 && r.Slot != h.slot
		})
	}
	if len(list) == 0 {
		return err
	}
	if h.slot >= 0 {
		list = list[:1]
	}
	slices.SortFunc(list, func(x, y api.Replica) int { return x.Slot - y.Slot })
	one := func(ctx context.Context, r api.Replica) error {
		if r.Live == "dead" {
			return cli.Errorf(api.ExitUnreachable, "the log is on node %s, which does not answer", a.nodeName(r.Node)).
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

// ignoreInterrupt turns Ctrl-C into success, for commands that run until they are interrupted.
func ignoreInterrupt(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	return err
}

func newManageExplainCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "explain INSTANCE", Short: "explain the placement of each replica", Args: argsBetween(1, 1, "one INSTANCE"),
		Long: `Explains why each replica runs where it does, or why it does not run. On a node's own
machine, INSTANCE may also name another owner's instance, unless one of yours has that name.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			a.anyOwner = true
			return a.withWholeInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				x, err := c.API().Explain(cmd.Context(), i.ID)
				if err != nil {
					return err
				}
				answer := struct {
					api.Explain
					Lately []history.PastEvent `json:"lately"`
				}{x, a.recentEvents(cmd.Context(), c, api.HistoryOptions{Instance: i.ID})}
				return a.p.Answer(answer, func(w io.Writer) {
					a.writeExplain(w, x)
					writeRecentEvents(w, answer.Lately)
				})
			})
		},
	}
}

func (a *app) writeExplain(w io.Writer, x api.Explain) {
	fmt.Fprintf(w, "%s (%s): %s\n", x.Name, x.ID, strings.TrimSpace(x.Status+" "+x.Reason))
	about := map[stmt.Key]api.ExplainNode{}
	for _, n := range append(slices.Clone(x.Eligible), x.Excluded...) {
		about[n.Node] = n
	}
	for _, s := range x.Slots {
		a.writeExplainSlot(w, s, about)
	}
	nodes := func(title string, list []api.ExplainNode) {
		if len(list) == 0 {
			return
		}
		fmt.Fprintf(w, "\n%s\n", title)
		for _, n := range list {
			line := fmt.Sprintf("  %s  %s  weight %d%s  %s", a.nodeName(n.Node), n.Live, n.Weight, domainSuffix(n), n.Reason)
			fmt.Fprintln(w, strings.TrimRight(line, " "))
		}
	}
	nodes("nodes that may run it", x.Eligible)
	nodes("nodes that may not", x.Excluded)
	b := x.Budget
	fmt.Fprintf(w, "\nthis node, last minute: %d of %d takeovers, %s of %s takeover downloads\n",
		b.Takeovers, b.Slots, cli.Bytes(uint64(b.RepairBytes)), cli.Bytes(uint64(b.Bytes)))
	if b.Window >= 0 {
		fmt.Fprintf(w, "this node, last %v: %d of %d moves\n", time.Duration(b.Window)*time.Second, b.Moves, b.MovesMost)
	}
}

func domainSuffix(n api.ExplainNode) string {
	if n.Domain == "" {
		return ""
	}
	return ", domain " + n.Domain
}

func (a *app) writeExplainSlot(w io.Writer, s api.ExplainSlot, about map[stmt.Key]api.ExplainNode) {
	fmt.Fprintf(w, "\nreplica %d\n", s.Slot)
	if len(s.Claims) == 0 {
		fmt.Fprintln(w, "  not claimed by any node")
	}
	for _, c := range s.Claims {
		line := fmt.Sprintf("  on %s: %s", a.nodeName(c.Node), c.Phase)
		if c.Reason != "" {
			line += " (" + c.Reason + ")"
		}
		if i := slices.Index(s.Rank, c.Node); i >= 0 {
			line += fmt.Sprintf(", rank %d of %d", i, len(s.Rank))
		} else {
			line += ", not in the ranking"
		}
		fmt.Fprintln(w, line)
	}
	for _, why := range s.Why {
		fmt.Fprintln(w, "  "+why)
	}
	for i, n := range s.Rank[:min(len(s.Rank), 5)] {
		fmt.Fprintf(w, "  rank %d  %s  weight %d%s\n", i, a.nodeName(n), about[n].Weight, domainSuffix(about[n]))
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
				return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error { return a.runManageEvents(cmd.Context(), c, "") })
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				return a.runManageEvents(cmd.Context(), c, i.ID)
			})
		},
	}
}

func (a *app) runManageEvents(ctx context.Context, c *swarm.Conn, instance string) error {
	owner, err := c.Owner(ctx)
	if err != nil {
		return err
	}
	return ignoreInterrupt(ctx, owner.Events(ctx, instance, func(e api.Event) error {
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
	}))
}
