package logs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// EventsRequest selects events from the histories of nodes.
type EventsRequest struct {
	Instance string        // a reference, or the name of a deleted instance; "" means all that the connected node has
	Since    time.Duration // how far to look back; 0 means no limit
	Nodes    []string      // further nodes to ask about Instance, such as its former hosts
	AllHosts bool          // without Instance: also ask the nodes that run the caller's instances about those
	Follow   bool          // also deliver new events, until the context ends
	// Swarm, if not nil, lets Follow go on through another node.
	Swarm client.Follower
}

// Events calls event for each past event, oldest first. For an instance, it also asks the nodes that
// run it, and delivers an event that several have recorded only once.
func Events(ctx context.Context, c *client.Client, o EventsRequest, event func(history.PastEvent) error) error {
	name, ask := o.Instance, api.HistoryOptions{}
	if o.Since > 0 {
		ask.Since = time.Now().Add(-o.Since)
	}
	p := &eventReader{deliver: event, sources: []*api.Client{c.API()}, shown: map[string]bool{}}
	f := &eventFollower{reader: p, begun: time.Now(), asked: map[stmt.Key]time.Time{}}
	var hosts []stmt.Key
	if name != "" {
		h, err := client.ParseWholeRef(name)
		if err != nil {
			return err
		}
		i, _, err := c.Find(ctx, h)
		switch {
		case err == nil:
			if err := c.RequireReader(ctx, cmp.Or(i.RunsIn, i.Name)); err != nil {
				return err
			}
			ask.Instance = i.ID
			if f.asksHosts = c.RequireOwner(i) == nil; f.asksHosts {
				hosts = appinfo.PresentHosts(i)
			}
		case client.ExitCode(err) == api.ExitNotFound:
			p.deleted = name
		default:
			return err
		}
	} else if o.AllHosts {
		var err error
		if hosts, err = listOwnHosts(ctx, c); err != nil {
			return err
		}
		p.onlyInstances = true
	}
	if err := p.addSources(ctx, c, hosts, o.Nodes); err != nil {
		return err
	}
	found, err := p.read(ctx, ask)
	if err != nil {
		return err
	}
	if len(found) == 0 && p.deleted != "" {
		if err := c.RequireReader(ctx, name); err != nil {
			return err
		}
		return usererr.Errorf(api.ExitNotFound, "you have no instance %q, and no event in this period names it", name).
			Hint("to list your instances: {form ls}; to look further back, add --since 0").
			Hint("the nodes that ran it may know more: {form events %s --node NODE}", name)
	}
	if len(found) == 0 && name != "" {
		progress.Note(ctx, client.KindNoEvents,
			"the nodes that answered have no event of %s in this period; to see which nodes run it and keep its events: {form explain %s}", name, name)
	}
	for _, e := range found {
		if err := p.deliverOnce(e); err != nil {
			return err
		}
	}
	if !o.Follow {
		return nil
	}
	return f.run(ctx, c, cmp.Or[client.Follower](o.Swarm, c), ask)
}

// listOwnHosts returns at most client.MaxSurveyNodes of the nodes that run the caller's instances.
func listOwnHosts(ctx context.Context, c *client.Client) (hosts []stmt.Key, err error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	mine, err := c.API().Instances(ctx, &owner)
	for _, i := range mine {
		hosts = append(hosts, appinfo.PresentHosts(i)...)
	}
	if hosts = appinfo.SortedKeys(hosts); len(hosts) > client.MaxSurveyNodes {
		progress.Note(ctx, client.KindSilent, "only %d of %d hosts are asked; to get all events of an instance, name it", client.MaxSurveyNodes, len(hosts))
	}
	return hosts[:min(len(hosts), client.MaxSurveyNodes)], err
}

// eventReader merges the histories of several nodes.
type eventReader struct {
	deliver    func(history.PastEvent) error
	sources    []*api.Client   // the connected node, and the others that answer
	named      []stmt.Key      // the hosts, and the nodes that the user names
	deleted    string          // if set, the name or ID of a deleted instance; other events are skipped
	shown      map[string]bool // events that were delivered
	reportedAt map[string]time.Time
	// onlyInstances takes the events about nodes from the first source alone, because every node records them.
	onlyInstances bool
}

// wants reports whether an event of the connected node, or of another, is delivered.
func (p *eventReader) wants(isConnected bool, e history.PastEvent) bool {
	if p.onlyInstances && !isConnected && e.Instance == "" {
		return false
	}
	return p.deleted == "" || e.Name == p.deleted || e.Instance == p.deleted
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

// addSources adds an instance's hosts, and the nodes that the user names. It skips unreachable hosts: the
// histories of the others show why they are down. No other node is asked, because a stranger's could invent
// events.
func (p *eventReader) addSources(ctx context.Context, c *client.Client, hosts []stmt.Key, named []string) error {
	if len(hosts)+len(named) == 0 {
		return nil
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return err
	}
	var required []stmt.Key
	for _, word := range named {
		n, err := c.FindNode(ctx, word)
		if err != nil {
			return err
		}
		required = append(required, n.Key)
	}
	p.named = appinfo.SortedKeys(required, hosts)
	keys := slices.DeleteFunc(slices.Clone(p.named), func(k stmt.Key) bool { return k == self.Node.Key })
	nodes, errs := make([]*api.Client, len(keys)), make([]error, len(keys))
	dial, cancel := context.WithTimeout(ctx, client.HostTimeout)
	defer cancel()
	var dialing sync.WaitGroup
	for n, key := range keys {
		dialing.Go(func() { nodes[n], errs[n] = c.APIOf(dial, key) })
	}
	dialing.Wait()
	for n, key := range keys {
		switch err := errs[n]; {
		case err == nil:
			p.sources = append(p.sources, nodes[n])
		case slices.Contains(required, key):
			return fmt.Errorf("ask %s: %w", c.NodeName(ctx, key), err)
		case client.ExitCode(err) == api.ExitNotAllowed: // such as a key that cannot be opened
			progress.Note(ctx, client.KindSilent, "the history of %s is missing: %v", c.NodeName(ctx, key), err)
		default:
			progress.Note(ctx, client.KindSilent, "%s does not answer, so its history is missing", c.NodeName(ctx, key))
		}
	}
	return nil
}

// read returns the recorded events, oldest first.
func (p *eventReader) read(ctx context.Context, o api.HistoryOptions) ([]history.PastEvent, error) {
	var out []history.PastEvent
	for i, s := range p.sources {
		err := s.History(ctx, o, func(e history.PastEvent) error {
			if p.wants(i == 0, e) {
				out = append(out, e)
			}
			return nil
		})
		switch {
		case err == nil:
		case i > 0:
			progress.Note(ctx, client.KindSilent, "could not read a node's history: %v", err)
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

func (p *eventReader) deliverOnce(e history.PastEvent) error {
	id := e.Time.String() + e.Text
	if p.shown[id] || p.isDuplicate(e) {
		return nil
	}
	p.shown[id] = true
	return p.deliver(e)
}

// recentEventCount is the number of events that other commands show.
const recentEventCount = 5

// RecentEvents returns the latest events that match o. It ignores errors, because the events are
// only an addition to another command's output.
func RecentEvents(ctx context.Context, c *client.Client, o api.HistoryOptions) []history.PastEvent {
	o.Last = recentEventCount
	p := &eventReader{sources: []*api.Client{c.API()}}
	found, err := p.read(ctx, o)
	if err != nil {
		c.Logger().Debug("history", "err", err)
	}
	return append([]history.PastEvent{}, found...)
}
