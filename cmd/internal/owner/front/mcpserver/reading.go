package mcpserver

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// maxLine limits a line of a log and the text of an event, in bytes.
const maxLine = 2000

func (s *Server) readingTools() []tool {
	mayRead := func(r client.Rights) bool { return r.Read }
	return []tool{
		newTool(s, "list", reads, mayRead, "List the instances, with their status and URLs.", connectedToRead(s, s.listInstances)),
		newTool(s, "status", reads, mayRead,
			"Show one instance: PENDING, SUCCESS or FAILURE with the reason, its replicas, size and URLs, and the names of its variables.",
			connectedToRead(s, s.showStatus)),
		newTool(s, "explain", reads, mayRead, "Explain why each replica runs on its node, or why it does not run.", connectedToRead(s, s.explainPlacement)),
		newTool(s, "events", reads, mayRead,
			"List what has happened, and why: releases, crashes, takeovers, nodes that died. The latest event comes last.", connectedToRead(s, listEvents)),
		newTool(s, "logs", reads, mayRead, "Read the end of an app's output. The latest line comes last.", connectedToRead(s, s.readLogs)),
		newTool(s, "history", reads, mayRead,
			"List an instance's checkpoints and disks, also the disks of earlier releases that rollback returns to; or its numbered releases.",
			connectedToRead(s, listHistory)),
		newTool(s, "usage", reads, func(r client.Rights) bool { return r.Usage },
			"Show the CPU, memory, disk and network that replicas use.", connectedToRead(s, showUsage)),
		newTool(s, "validate", reads, func(client.Rights) bool { return true },
			"Check the Formfile or Dockerfile of a folder, without building it. Mistakes have their line and a hint. "+
				"For a new app, write an ordinary Dockerfile.",
			s.validate),
	}
}

// summary is an instance in a list.
type summary struct {
	Name   string     `json:"name"`
	ID     string     `json:"id"`
	Status string     `json:"status"`
	Reason string     `json:"reason,omitempty"`
	Code   codes.Code `json:"code"`
	Ready  string     `json:"ready"`
	Pack   string     `json:"pack"`
	URLs   []string   `json:"urls,omitempty"`
	Fence  string     `json:"fence,omitempty"` // with the sandbox's own
}

func (a AIAgent) summarise(i api.Instance) summary {
	return summary{
		Name: i.Name, ID: i.ID, Status: i.Status, Reason: a.quoteNode(i.Reason), Code: i.Code, Ready: appinfo.ReadinessText(i), Pack: i.Pack,
		URLs: lists.Map(i.Public, func(u api.PublicURL) string { return u.URL }), Fence: i.Spec.Fence.String(),
	}
}

type listInput struct {
	page
	timeLimit
}

func (s *Server) listInstances(ctx context.Context, c *client.Client, in listInput) (outcome, error) {
	owner, err := c.Owner()
	if err != nil {
		return outcome{}, err
	}
	list, err := c.API().Instances(ctx, &owner)
	if err == nil {
		err = c.VerifyInstances(ctx, list)
	}
	if err != nil {
		return outcome{}, err
	}
	if quota, _, err := admin.PreviousQuota(ctx, c, owner); err != nil {
		progress.Warn(ctx, client.KindQuota, "the quota is unknown: %v", err)
	} else if quota != (api.Quota{}) {
		progress.Note(ctx, client.KindQuota, "all instances together may have %s", admin.LimitsText(stmt.Quota(quota)))
	}
	all := lists.Map(guests.ListServices(ctx, c, list), s.cfg.AIAgent.summarise)
	slices.SortStableFunc(all, func(x, y summary) int { return strings.Compare(x.Name, y.Name) })
	part, cut := firstPage(all, in.page)
	return outcome{result: part, cut: cut}, nil
}

type statusInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	Wait     bool   `json:"wait,omitempty" jsonschema:"wait for SUCCESS or FAILURE"`
	timeLimit
}

// details is an instance alone. It omits the values of variables, because people put passwords there.
type details struct {
	summary
	Desired     api.Desired      `json:"desired"`
	Replicas    []replica        `json:"replicas"`
	CPUs        int              `json:"cpus"`
	MemoryBytes uint64           `json:"memory_bytes"`
	DiskBytes   uint64           `json:"disk_bytes"`
	Expose      []string         `json:"expose,omitempty"`
	Variables   []string         `json:"variables,omitempty"`
	Protection  []api.Protection `json:"protection,omitempty"`
	Simulated   bool             `json:"simulated,omitempty"`
	Hints       []string         `json:"hints,omitempty"`
}

type replica struct {
	Slot     int     `json:"slot"`
	Node     string  `json:"node"`
	NodeIs   string  `json:"node_is"`
	Phase    string  `json:"phase"`
	Ready    bool    `json:"ready"`
	Reason   string  `json:"reason,omitempty"`
	ExitCode int     `json:"exit_code,omitempty"`
	Undone   string  `json:"undone,omitempty"`
	Accel    *string `json:"accel,omitempty"`
}

func (s *Server) showStatus(ctx context.Context, c *client.Client, in statusInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	if in.Wait {
		list, err := await.Status(ctx, c, in.Instance, []api.Instance{i})
		if err != nil {
			return outcome{}, err
		}
		i = list[0]
	}
	i = guests.WithReasons(ctx, c, i)
	hints, err := status.Hints(ctx, c, i)
	if err != nil {
		progress.Warn(ctx, client.KindHosts, "%v", err)
	}
	d := details{
		summary: s.cfg.AIAgent.summarise(i), Desired: i.Desired, Replicas: []replica{},
		CPUs: i.Spec.VCPU, MemoryBytes: i.Spec.MemoryBytes, DiskBytes: i.Spec.DiskBytes,
		Expose: i.Spec.Expose, Variables: slices.Sorted(maps.Keys(i.Spec.AllVariables())), Protection: i.Protection, Simulated: i.Simulated,
		Hints: advice.RenderAll(hints, s.cfg.AIAgent.kitFor),
	}
	for _, r := range i.Replicas {
		d.Replicas = append(d.Replicas, replica{
			r.Slot, c.NodeName(ctx, r.Node), r.Live, r.Phase, r.Ready, s.cfg.AIAgent.quoteNode(r.Reason), r.ExitCode, s.cfg.AIAgent.quoteNode(r.Undone), r.Accel,
		})
	}
	return outcome{result: d}, nil
}

type instanceInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	timeLimit
}

func (s *Server) explainPlacement(ctx context.Context, c *client.Client, in instanceInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	x, err := c.ExplainPlacement(ctx, i)
	if err != nil {
		return outcome{}, err
	}
	const mostNodes = 20
	var out outcome
	if len(x.Eligible) > mostNodes || len(x.Excluded) > mostNodes {
		out.cut = "Only the first 20 nodes of each list are shown; the person sees all with " + s.command("explain") + "."
	}
	x.Eligible, x.Excluded = x.Eligible[:min(len(x.Eligible), mostNodes)], x.Excluded[:min(len(x.Excluded), mostNodes)]
	for n, slot := range x.Slots {
		x.Slots[n].Rank = slot.Rank[:min(len(slot.Rank), mostNodes)]
	}
	names := map[stmt.Key]string{}
	for _, n := range slices.Concat(x.Eligible, x.Excluded) {
		names[n.Node] = c.NodeName(ctx, n.Node)
	}
	out.result = struct {
		api.Explain
		NodeNames map[stmt.Key]string `json:"node_names"`
	}{x, names}
	return out, nil
}

type eventsInput struct {
	Instance     string `json:"instance,omitempty" jsonschema:"name or ID, also of a deleted instance; default all present instances, and the nodes"`
	SinceSeconds int    `json:"since_seconds,omitempty" jsonschema:"how far to look back; default a day"`
	page
	timeLimit
}

type event struct {
	Time time.Time `json:"time"`
	Kind string    `json:"kind"`
	Text string    `json:"text"`
}

func listEvents(ctx context.Context, c *client.Client, in eventsInput) (outcome, error) {
	var all []event
	ask := logs.EventsRequest{Instance: in.Instance, AllHosts: true, Since: cmp.Or(time.Duration(in.SinceSeconds)*time.Second, 24*time.Hour)}
	err := logs.Events(ctx, c, ask, func(e history.PastEvent) error {
		all = keepLast(all, event{e.Time, e.Kind, shorten(e.Text, maxLine)}, in.Skip+in.limit()+1)
		return nil
	})
	if err != nil {
		return outcome{}, err
	}
	part, cut := lastPage(all, in.page)
	return outcome{result: part, cut: cut}, nil
}

type logsInput struct {
	Instance     string `json:"instance" jsonschema:"name or ID; NAME/0 for one replica"`
	SinceSeconds int    `json:"since_seconds,omitempty" jsonschema:"only lines of this last time"`
	Contains     string `json:"contains,omitempty" jsonschema:"only lines with this text, in any case"`
	page
	timeLimit
}

func (s *Server) readLogs(ctx context.Context, c *client.Client, in logsInput) (outcome, error) {
	i, h, err := findReplica(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	needed := in.Skip + in.limit() + 1 // one more tells that the result is cut
	ask := logs.Request{ByTime: true}
	if in.Contains == "" {
		ask.Tail = needed
	}
	if in.SinceSeconds > 0 {
		ask.Since = time.Now().Add(-time.Duration(in.SinceSeconds) * time.Second)
	}
	var all []api.LogLine
	wanted := strings.ToLower(in.Contains)
	err = logs.Read(ctx, c, i, h, ask, func(l api.LogLine, _ bool) error {
		if text := plainText(l.Text); strings.Contains(strings.ToLower(text), wanted) {
			l.Text = shorten(text, maxLine)
			all = keepLast(all, l, needed)
		}
		return nil
	})
	if err != nil {
		return outcome{}, err
	}
	part, cut := lastPage(all, in.page)
	if slices.ContainsFunc(part, func(l api.LogLine) bool { return len(l.Text) > maxLine }) {
		cut = strings.TrimSpace(cut + " Long lines are shortened where they end with …; the person sees them whole with " + s.command("logs") + ".")
	}
	return outcome{result: part, cut: cut}, nil
}

type historyInput struct {
	Instance string `json:"instance" jsonschema:"name or ID"`
	Releases bool   `json:"releases,omitempty" jsonschema:"list the last releases instead, newest first, with number, author and changes"`
	page
	timeLimit
}

func listHistory(ctx context.Context, c *client.Client, in historyInput) (outcome, error) {
	i, err := findInstance(ctx, c, in.Instance)
	if err != nil {
		return outcome{}, err
	}
	if in.Releases {
		list, err := edit.ListReleases(ctx, c, i)
		if err != nil {
			return outcome{}, err
		}
		for _, r := range list {
			for n, change := range r.Changes {
				if change.Kind == release.KindVariable { // an AI agent sees only the names of variables
					r.Changes[n].From, r.Changes[n].To = "", ""
				}
			}
		}
		part, cut := firstPage(list, in.page)
		return outcome{result: part, cut: cut}, nil
	}
	survey, err := rollback.Disks(ctx, c, i)
	if err != nil {
		return outcome{}, err
	}
	c.NoteSilentNodes(ctx, survey)
	part, cut := firstPage(survey.Disks, in.page)
	return outcome{result: part, cut: cut}, nil
}

type usageInput struct {
	Instance       string `json:"instance,omitempty" jsonschema:"name or ID; default all instances"`
	HistorySeconds int    `json:"history_seconds,omitempty" jsonschema:"return averages over this last time, instead of the present load"`
	page
	timeLimit
}

func showUsage(ctx context.Context, c *client.Client, in usageInput) (outcome, error) {
	scope := usage.Scope{Instance: in.Instance}
	if in.HistorySeconds > 0 {
		loads, err := usage.History(ctx, c, scope, time.Duration(in.HistorySeconds)*time.Second, 0)
		return pageOfLoads(loads, in.page, err)
	}
	loads, err := usage.Top(ctx, c, scope)
	return pageOfLoads(loads, in.page, err)
}

func pageOfLoads[T any](loads usage.Loads[T], p page, err error) (outcome, error) {
	if err != nil {
		return outcome{}, err
	}
	part, cut := firstPage(loads.Replicas, p)
	return outcome{result: part, cut: cut}, usage.Incomplete(loads.Problems)
}

type validateInput struct {
	Path string `json:"path,omitempty" jsonschema:"the folder, within the server's folder; default ."`
	timeLimit
}

func (s *Server) validate(ctx context.Context, in validateInput) (outcome, error) {
	dir, err := s.findSource(ctx, in.Path)
	if err != nil {
		return outcome{}, err
	}
	v, err := packer.Validate(dir, "")
	if err != nil {
		return outcome{}, err
	}
	return outcome{result: v}, nil
}

func (s *Server) findSource(ctx context.Context, path string) (string, error) {
	f, err := openFolder(s.cfg.Folder, s.cfg.Private)
	if err != nil {
		return "", err
	}
	return f.source(ctx, cmp.Or(path, "."))
}
