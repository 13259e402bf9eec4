package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

type pastOptions struct {
	since  time.Duration
	follow bool
}

func newPast(a *app) *cobra.Command {
	var o pastOptions
	c := &cobra.Command{
		Use: "events [INSTANCE]", Short: "what has happened, and why",
		Long: `Prints what has happened to nodes and replicas, one line each, in local time: nodes
that died or came back, replicas that were taken over, machines that ended.

Each node keeps a history of its own. Without INSTANCE the node that answers prints
its history; with INSTANCE, also of an instance that was deleted, the nodes that run
it do as well. On a node's machine its socket shows everything; elsewhere you see
what is about your instances and about nodes.`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.since < 0 {
				return cli.Errorf(api.ExitUsage, "--since: %s is negative", o.since)
			}
			return a.withSwarm(cmd.Context(), func(c *swarm.Conn) error {
				name := ""
				if len(args) == 1 {
					name = args[0]
				}
				return a.runPast(cmd.Context(), c, name, o)
			})
		},
	}
	c.Flags().DurationVar(&o.since, "since", 24*time.Hour, "how far to look back (0: all that is kept)")
	c.Flags().BoolVarP(&o.follow, "follow", "f", false, "go on with what comes")
	return c
}

func (a *app) runPast(ctx context.Context, c *swarm.Conn, name string, o pastOptions) error {
	ask := api.HistoryOptions{}
	if o.since > 0 {
		ask.Since = time.Now().Add(-o.since)
	}
	p := &past{a: a, sources: []*api.Client{c.API()}, shown: map[string]bool{}}
	if name != "" {
		if _, err := wholeInstance(name); err != nil {
			return err
		}
		h, err := parseHost(name)
		if err != nil {
			return err
		}
		i, _, err := a.find(ctx, c, h)
		switch {
		case err == nil:
			ask.Instance = i.ID
			p.addHosts(ctx, c, i)
		case a.codeOf(err) == api.ExitNotFound:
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
		return cli.Errorf(api.ExitNotFound, "no instance %q among yours, and no event of that name in this time", name).
			Hint("what there is: form ls; look further back: --since 0").
			Hint("the nodes that ran it know more: form events %s on their machines", name)
	}
	if len(found) == 0 && name != "" {
		a.p.Note("the nodes that were asked have no event of %s since then; those that run or ran it keep them: form manage explain %s names them", name, name)
	}
	for _, e := range found {
		if err := p.print(e); err != nil {
			return err
		}
	}
	if !o.follow {
		return nil
	}
	return stopped(ctx, p.follow(ctx, ask))
}

// past is what several nodes have kept.
type past struct {
	a       *app
	sources []*api.Client
	deleted string          // only of this instance, by name or ID, that is there no more
	shown   map[string]bool // what was printed
	heard   map[string]time.Time
}

// sameNews is how far apart several nodes hear of one change.
const sameNews = 10 * time.Second

// repeats says whether another node has told already what this event is about: each hears
// of what the owner of an instance changes and of takeovers, and one line of it is enough.
func (p *past) repeats(e history.PastEvent) bool {
	takeover := e.Kind == string(plan.TookOver)
	if e.Instance == "" || e.Slot >= 0 && !takeover {
		return false
	}
	_, news, _ := strings.Cut(e.Text, " ") // after the name of the node
	if takeover {                          // each node has its own words for it
		news = fmt.Sprintf("%s %s/%d", e.Node, e.Instance, e.Slot)
	}
	at, known := p.heard[news]
	if known && e.Time.Sub(at).Abs() < sameNews {
		return true
	}
	if p.heard == nil {
		p.heard = map[string]time.Time{}
	}
	p.heard[news] = e.Time
	return false
}

// addHosts has the nodes asked that run an instance of the user's. One that cannot be
// reached is left out: its history can wait, and why it is away is in that of others.
func (p *past) addHosts(ctx context.Context, c *swarm.Conn, i api.Instance) {
	if p.a.mine(i) != nil {
		return
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return // the same question comes again, and its error counts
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
			p.a.p.Note("%s does not answer: its history is left out", p.a.node(r.Node))
			continue
		}
		p.sources = append(p.sources, node)
	}
}

// hostTimeout is how long a node may take that is asked beside the first.
const hostTimeout = 5 * time.Second

// read gives what there is, the oldest first.
func (p *past) read(ctx context.Context, o api.HistoryOptions) ([]history.PastEvent, error) {
	var out []history.PastEvent
	for i, s := range p.sources {
		err := s.History(ctx, o, func(e history.PastEvent) error {
			if p.deleted == "" || e.Name == p.deleted || e.Instance == p.deleted {
				out = append(out, e)
			}
			return nil
		})
		switch {
		case err == nil:
		case i > 0:
			p.a.p.Note("a node gives no history: %v", err)
		case p.a.codeOf(err) == api.ExitNotFound:
			return nil, cli.Errorf(api.ExitNotFound, "the formd that answers is of an earlier version, which keeps no history").
				Hint("upgrade it; what happens from now on: form manage events")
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

// followNode hands over what comes from one node until ctx ends. A node that restarts, as
// for an upgrade, is asked again for what came since.
func (p *past) followNode(ctx context.Context, s *api.Client, o api.HistoryOptions, event func(history.PastEvent) error) error {
	last := time.Now()
	return poll(ctx, func() (bool, error) {
		err := s.History(ctx, o, func(e history.PastEvent) error {
			last = e.Time
			return event(e)
		})
		if ctx.Err() != nil {
			return false, ctx.Err()
		}
		if err != nil && slices.Contains([]int{api.ExitUsage, api.ExitNotFound, api.ExitNotAllowed}, p.a.codeOf(err)) {
			return false, err
		}
		o.Since, o.Last = last, 0
		return false, nil
	})
}

// follow prints what comes, until ctx ends.
func (p *past) follow(ctx context.Context, o api.HistoryOptions) error {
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
				if err := p.print(e); err != nil {
					return err
				}
			}
		}
	})
	return g.Wait()
}

// print prints an event once.
func (p *past) print(e history.PastEvent) error {
	id := e.Time.String() + e.Text
	if p.shown[id] || p.repeats(e) {
		return nil
	}
	p.shown[id] = true
	return p.a.p.Event(e, pastLine(e, time.Now()))
}

// pastLine is an event for people: the time of today, else the day too.
func pastLine(e history.PastEvent, now time.Time) string {
	at, layout := e.Time.Local(), time.TimeOnly
	if at.Format(time.DateOnly) != now.Local().Format(time.DateOnly) {
		layout = time.DateTime
	}
	return at.Format(layout) + " " + e.Text
}

// lately is how many events other commands show.
const lately = 5

// lastOf are the last events of what o chooses. Nodes that keep none, or do not say,
// have none: who asks for something else gets that.
func (a *app) lastOf(ctx context.Context, c *swarm.Conn, o api.HistoryOptions) []history.PastEvent {
	o.Last = lately
	p := &past{a: a, sources: []*api.Client{c.API()}}
	found, err := p.read(ctx, o)
	if err != nil {
		a.logger().Debug("history", "err", err)
	}
	return append([]history.PastEvent{}, found...)
}

func writeLately(w io.Writer, events []history.PastEvent) {
	if len(events) == 0 {
		return
	}
	fmt.Fprintln(w, "\nlately, by the node that answers")
	for _, e := range events {
		fmt.Fprintln(w, "  "+pastLine(e, time.Now()))
	}
}

// codeOf is the exit code that an error leads to.
func (a *app) codeOf(err error) int {
	_, _, code := a.explain(err)
	return cmp.Or(code, api.ExitFailed)
}
