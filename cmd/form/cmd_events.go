package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

type eventsOptions struct {
	since  time.Duration
	follow bool
}

func newEventsCommand(a *app) *cobra.Command {
	var o eventsOptions
	c := &cobra.Command{
		Use: "events [INSTANCE]", Short: "show what has happened, and why",
		Long: `Prints past events, one per line and in local time: nodes that died or came back, replicas
that were taken over, VMs that stopped.

Each node keeps its own history. Without INSTANCE, form prints the history of the node that
it is connected to. With INSTANCE, it also asks the nodes that run the instance. INSTANCE
may be one that was deleted. A node's local socket shows all events; from elsewhere you see
the events of your instances and of nodes.`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.since < 0 {
				return usererr.Errorf(api.ExitUsage, "--since: %s is negative", o.since)
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				name := argOr(args, 0, "")
				return a.runEvents(cmd.Context(), c, name, o)
			})
		},
	}
	c.Flags().DurationVar(&o.since, "since", 24*time.Hour, "how far to look back (0: no limit)")
	c.Flags().BoolVarP(&o.follow, "follow", "f", false, "keep printing new events")
	return c
}

func (a *app) runEvents(ctx context.Context, c *client.Client, name string, o eventsOptions) error {
	ask := api.HistoryOptions{}
	if o.since > 0 {
		ask.Since = time.Now().Add(-o.since)
	}
	p := &eventReader{a: a, sources: []*api.Client{c.API()}, shown: map[string]bool{}}
	if name != "" {
		if _, err := client.ParseWholeRef(name); err != nil {
			return err
		}
		h, err := client.ParseRef(name)
		if err != nil {
			return err
		}
		i, _, err := c.Find(ctx, h)
		switch {
		case err == nil:
			ask.Instance = i.ID
			p.addHosts(ctx, c, i)
		case client.ExitCode(err) == api.ExitNotFound:
			p.deleted = name
		default:
			return err
		}
	}
	found, err := p.read(ctx, ask)
	if err != nil {
		return err
	}
	if len(found) == 0 && p.deleted != "" {
		return usererr.Errorf(api.ExitNotFound, "you have no instance %q, and no event in this period names it", name).
			Hint("to list your instances: form ls; to look further back, add --since 0").
			Hint("the nodes that ran it may know more; run this on them: form events %s", name)
	}
	if len(found) == 0 && name != "" {
		a.p.Note("the nodes that answered have no event of %s in this period; to see which nodes run it and keep its events: form manage explain %s", name, name)
	}
	for _, e := range found {
		if err := p.printOnce(e); err != nil {
			return err
		}
	}
	if !o.follow {
		return nil
	}
	return ignoreInterrupt(ctx, p.follow(ctx, ask))
}

// eventReader merges the histories of several nodes.
type eventReader struct {
	a          *app
	sources    []*api.Client
	deleted    string          // if set, the name or ID of a deleted instance; other events are skipped
	shown      map[string]bool // events that were printed
	reportedAt map[string]time.Time
}

// duplicateWindow is the longest time between two nodes' reports of the same change.
const duplicateWindow = 10 * time.Second

// isDuplicate reports whether another node has already reported the event. Every node records
// takeovers and an owner's changes, and one line for each is enough.
func (p *eventReader) isDuplicate(e history.PastEvent) bool {
	takeover := e.Kind == string(plan.TookOver)
	if e.Instance == "" || e.Slot >= 0 && !takeover {
		return false
	}
	_, news, _ := strings.Cut(e.Text, " ") // without the node's name
	if takeover {                          // each node words a takeover differently
		news = fmt.Sprintf("%s %s/%d", e.Node, e.Instance, e.Slot)
	}
	at, known := p.reportedAt[news]
	if known && e.Time.Sub(at).Abs() < duplicateWindow {
		return true
	}
	if p.reportedAt == nil {
		p.reportedAt = map[string]time.Time{}
	}
	p.reportedAt[news] = e.Time
	return false
}

// addHosts adds the nodes that run one of the user's instances as sources. It skips unreachable
// nodes: the histories of the others show why they are down.
func (p *eventReader) addHosts(ctx context.Context, c *client.Client, i api.Instance) {
	if c.RequireOwner(i) != nil {
		return
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return // the next request fails too, and reports the error
	}
	asked := map[stmt.Key]bool{self.Node.Key: true}
	for _, r := range i.Replicas {
		if asked[r.Node] {
			continue
		}
		asked[r.Node] = true
		ctx, cancel := context.WithTimeout(ctx, hostTimeout)
		node, err := c.APIOf(ctx, r.Node)
		cancel()
		if err != nil {
			p.a.p.Note("%s does not answer, so its history is missing", p.a.nodeName(r.Node))
			continue
		}
		p.sources = append(p.sources, node)
	}
}

// hostTimeout limits the time to connect to each additional node.
const hostTimeout = 5 * time.Second

// read returns the recorded events, oldest first.
func (p *eventReader) read(ctx context.Context, o api.HistoryOptions) ([]history.PastEvent, error) {
	var out []history.PastEvent
	for i, s := range p.sources {
		if i == 0 {
			if has, err := s.Supports(ctx, plan.FeatureHistory); err != nil {
				return nil, err
			} else if !has {
				return nil, usererr.Errorf(api.ExitNotFound, "this node runs an older version of formd, which keeps no history").
					Hint("upgrade formd; to follow new events until then: form manage events")
			}
		}
		err := s.History(ctx, o, func(e history.PastEvent) error {
			if p.deleted == "" || e.Name == p.deleted || e.Instance == p.deleted {
				out = append(out, e)
			}
			return nil
		})
		switch {
		case err == nil:
		case i > 0:
			p.a.p.Note("could not read a node's history: %v", err)
		default:
			return nil, err
		}
	}
	slices.SortStableFunc(out, func(x, y history.PastEvent) int { return x.Time.Compare(y.Time) })
	if o.Last > 0 && len(out) > o.Last {
		out = out[len(out)-o.Last:]
	}
	return out, nil
}

// followNode passes one node's events to event until ctx ends. If the node restarts, for example
// for an upgrade, followNode asks again from the last event.
func (p *eventReader) followNode(ctx context.Context, s *api.Client, o api.HistoryOptions, event func(history.PastEvent) error) error {
	last := time.Now()
	return poll(ctx, func() (bool, error) {
		err := s.History(ctx, o, func(e history.PastEvent) error {
			last = e.Time
			return event(e)
		})
		if ctx.Err() != nil {
			return false, ctx.Err()
		}
		if err != nil && slices.Contains([]int{api.ExitUsage, api.ExitNotFound, api.ExitNotAllowed}, client.ExitCode(err)) {
			return false, err
		}
		o.Since, o.Last = last, 0
		return false, nil
	})
}

// follow prints new events until ctx ends.
func (p *eventReader) follow(ctx context.Context, o api.HistoryOptions) error {
	o.Follow = true
	events := make(chan history.PastEvent)
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range p.sources {
		g.Go(func() error {
			return p.followNode(ctx, s, o, func(e history.PastEvent) error {
				select {
				case events <- e:
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			})
		})
	}
	g.Go(func() error {
		for {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case e := <-events:
				if p.deleted != "" && e.Name != p.deleted && e.Instance != p.deleted {
					continue
				}
				if err := p.printOnce(e); err != nil {
					return err
				}
			}
		}
	})
	return g.Wait()
}

func (p *eventReader) printOnce(e history.PastEvent) error {
	id := e.Time.String() + e.Text
	if p.shown[id] || p.isDuplicate(e) {
		return nil
	}
	p.shown[id] = true
	return p.a.p.Event(e, formatEvent(e, time.Now()))
}

// formatEvent prefixes an event with its time, and with its date unless that is today.
func formatEvent(e history.PastEvent, now time.Time) string {
	at, layout := e.Time.Local(), time.TimeOnly
	if at.Format(time.DateOnly) != now.Local().Format(time.DateOnly) {
		layout = time.DateTime
	}
	return at.Format(layout) + " " + e.Text
}

// recentEventCount is the number of events that other commands show.
const recentEventCount = 5

// recentEvents returns the latest events that match o. It ignores errors, because the events are
// only an addition to another command's output.
func (a *app) recentEvents(ctx context.Context, c *client.Client, o api.HistoryOptions) []history.PastEvent {
	o.Last = recentEventCount
	p := &eventReader{a: a, sources: []*api.Client{c.API()}}
	found, err := p.read(ctx, o)
	if err != nil {
		a.logger().Debug("history", "err", err)
	}
	return append([]history.PastEvent{}, found...)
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
				return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.runManageEvents(cmd.Context(), c, "") })
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				return a.runManageEvents(cmd.Context(), c, i.ID)
			})
		},
	}
}

func (a *app) runManageEvents(ctx context.Context, c *client.Client, instance string) error {
	owner, err := c.OwnerAPI(ctx)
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
