package app

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Status is what form status tells about an app.
type Status struct {
	Instance api.Instance   `json:"instance"`
	Ready    int            `json:"ready"`
	Wanted   int            `json:"wanted"`
	Hints    []advice.Shown `json:"hints"`
	Remarks  []Remark       `json:"remarks"`
	// Unprotected is the warning about simulated processors, or empty.
	Unprotected string `json:"unprotected"`
	// Undone tells why the nodes have undone the latest release, or is empty.
	Undone string `json:"undone"`
	// HasLog is true if a replica has written a log that the owner may read.
	HasLog     bool     `json:"has_log"`
	HasVolumes bool     `json:"has_volumes"`
	HasData    bool     `json:"has_data"` // in volumes, or on a disk
	HasCopies  bool     `json:"has_copies"`
	Services   []string `json:"services"` // all that share the VM
	NoURLs     string   `json:"no_urls"`  // why there is no URL, or empty
	// Down is true if no replica serves since the death of a node. Stranded is true if a replica waits for a dead node.
	Down     bool `json:"down"`
	Stranded bool `json:"stranded"`
	// Fixable is true if the app has failed, and another release may help.
	Fixable bool `json:"fixable"`
}

// Remark is a status.Remark.
type Remark struct {
	Text string       `json:"text"`
	Hint advice.Shown `json:"hint,omitzero"`
}

func (s *serviceStates) readStatus(ctx context.Context, c *client.Client, i api.Instance, _ Request) (Status, error) {
	i = guests.WithReasons(ctx, c, s.describe(ctx, c, i))
	out := Status{Instance: i, Remarks: []Remark{}, Services: lists.OrEmpty(appinfo.ListServiceInstances(i)), Undone: appinfo.WhyUndone(i),
		HasLog: appinfo.HasLog(i) && !c.LacksLog(i), HasVolumes: appinfo.HasVolumes(i), HasData: appinfo.HasData(i), HasCopies: i.HasCopies()}
	out.Ready, out.Wanted = appinfo.Readiness(i)
	out.Down, out.Stranded, out.Fixable = appinfo.IsDown(i), appinfo.WaitsForDeadHost(i), isFixable(i)
	for _, r := range status.Remarks(i, func(k stmt.Key) string { return c.NodeName(ctx, k) }) {
		out.Remarks = append(out.Remarks, Remark{r.Text, r.Hint.Show()})
	}
	hints, err := status.Hints(ctx, c, i)
	out.Hints = advice.ShowAll(hints)
	if err != nil { // as in form status, the rest is still worth showing
		out.Remarks = append(out.Remarks, Remark{Text: err.Error()})
	}
	if hint := status.FailureHint(c, i); hint != nil {
		out.Hints = append(out.Hints, hint.Show())
	}
	if i.Simulated {
		out.Unprotected = client.Unprotected
	}
	if len(i.Public) == 0 {
		out.NoURLs = sites.ExplainNoURLs(i)
	}
	return out, nil
}

func isFixable(i api.Instance) bool {
	if appinfo.WaitsForDeadHost(i) || i.Code == codes.Refused {
		return false
	}
	return i.Status == api.StatusFailure || appinfo.WhyUndone(i) != ""
}

// serviceStates remembers the states of services that share a VM. Only the guest knows them, and its node
// records each question as an event.
type serviceStates struct {
	mu    sync.Mutex
	known map[string]serviceState // by the service and the state of its VM
}

type serviceState struct {
	asked     time.Time
	described api.Instance
}

const serviceStateLifetime = 5 * time.Minute

func (s *serviceStates) describe(ctx context.Context, c *client.Client, i api.Instance) api.Instance {
	if i.Service == "" {
		return i
	}
	key := fmt.Sprintf("%s %s %d %s %q", i.ID, i.Service, i.Generation, i.Status, i.Reason)
	for _, r := range i.Replicas {
		key += fmt.Sprintf(" %d %s %d %t %s %q", r.Slot, r.Node, r.Generation, r.Ready, r.Live, r.Reason)
	}
	s.mu.Lock()
	maps.DeleteFunc(s.known, func(_ string, state serviceState) bool { return time.Since(state.asked) > serviceStateLifetime })
	state, isKnown := s.known[key]
	s.mu.Unlock()
	if !isKnown {
		state = (serviceState{time.Now(), guests.DescribeService(ctx, c, i)})
		if ctx.Err() == nil {
			s.mu.Lock()
			s.known[key] = state
			s.mu.Unlock()
		}
	}
	was := state.described
	i.Status, i.Reason, i.Code, i.Desired, i.Replicas = was.Status, was.Reason, was.Code, was.Desired, slices.Clone(i.Replicas)
	for n, r := range was.Replicas {
		i.Replicas[n].Ready, i.Replicas[n].Reason, i.Replicas[n].Code = r.Ready, r.Reason, r.Code
	}
	return i
}

func explain(ctx context.Context, c *client.Client, i api.Instance, _ Request) (api.Explain, error) {
	return c.ExplainPlacement(ctx, i)
}

// EventsRequest may also name a deleted app.
type EventsRequest struct {
	Request
	Hours uint16 `json:"hours"`
}

const maxEvents = 200

// readEvents returns the latest events, newest first.
func readEvents(ctx context.Context, c *client.Client, r EventsRequest) ([]history.PastEvent, error) {
	if _, err := client.ParseWholeRef(r.App); err != nil { // for Events, "" means all apps
		return nil, err
	}
	events := []history.PastEvent{}
	err := logs.Events(ctx, c, logs.EventsRequest{Instance: r.App, Since: time.Duration(r.Hours) * time.Hour}, func(e history.PastEvent) error {
		events = append(events[max(0, len(events)+1-maxEvents):], e)
		return nil
	})
	slices.Reverse(events)
	return events, err
}

// UsageRequest selects a history of loads.
type UsageRequest struct {
	Request
	Minutes     uint16 `json:"minutes"`
	StepMinutes uint16 `json:"step_minutes"`
}

func readUsage(ctx context.Context, c *client.Client, r UsageRequest) (usage.Loads[usage.NodeSeries], error) {
	return usage.History(ctx, c, usage.Scope{Instance: r.App}, time.Duration(r.Minutes)*time.Minute, time.Duration(r.StepMinutes)*time.Minute)
}

func readLoad(ctx context.Context, c *client.Client, r Request) (usage.Loads[usage.NodeLoad], error) {
	return usage.Top(ctx, c, usage.Scope{Instance: r.App})
}
