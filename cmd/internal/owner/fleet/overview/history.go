package overview

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// HistoryRequest limits a Timeline.
type HistoryRequest struct {
	Since time.Duration `json:"since"` // how far to look back; 0 means no limit
	Steps int           `json:"steps"` // only this many of the latest; 0 means DefaultSteps, and at most MaxSteps count
}

// The limits of HistoryRequest.Steps.
const (
	DefaultSteps = 500
	MaxSteps     = 5000
)

// Timeline is the recorded past. To get the state after a step, apply to Start the effects of all steps up to it.
// The state after the last step is the present.
type Timeline struct {
	Start State  `json:"start"`
	Steps []Step `json:"steps"` // oldest first
	// Names has the name of each node and app that appears, by key or ID. Some may no longer exist.
	Names map[string]string `json:"names"`
	// Missing has a sentence for each part of the past that the steps lack.
	Missing []string `json:"missing"`
}

// State is the placement at one time.
type State struct {
	Nodes    []PastNode  `json:"nodes"`
	Replicas []Placement `json:"replicas"` // the same as App.Replicas, so a dead node keeps one until its takeover
}

// PastNode is a node of a State.
type PastNode struct {
	Key      stmt.Key `json:"key"`
	Dead     bool     `json:"dead"`
	Draining bool     `json:"draining"`
}

// Placement says that a node has a replica.
type Placement struct {
	App  string   `json:"app"` // an ID
	Slot int      `json:"slot"`
	Node stmt.Key `json:"node"`
}

// Step is one event.
type Step struct {
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`
	Text    string    `json:"text"`
	Reason  string    `json:"reason"`        // why a replica has moved or was taken over; otherwise it may be empty
	App     string    `json:"app,omitempty"` // the ID of the app that the step is about
	Node    stmt.Key  `json:"node,omitzero"` // the node that the step is about
	Effects []Effect  `json:"effects"`       // may be empty
}

// Effect is one change of a State. App and Slot belong to Arrived and Left.
type Effect struct {
	Kind EffectKind `json:"kind"`
	Node stmt.Key   `json:"node"`
	App  string     `json:"app,omitempty"`
	Slot int        `json:"slot"`
}

// EffectKind tells how an Effect changes a State.
type EffectKind string

// The kinds of effects.
const (
	Arrived   EffectKind = "arrived"   // add the Placement
	Left      EffectKind = "left"      // remove the Placement
	Joined    EffectKind = "joined"    // add the node, alive and not draining
	Removed   EffectKind = "removed"   // remove the node; its replicas leave by their own effects
	Died      EffectKind = "died"      // set Dead
	Returned  EffectKind = "returned"  // clear Dead
	Draining  EffectKind = "draining"  // set Draining
	Undrained EffectKind = "undrained" // clear Draining
)

// History returns the past of the nodes, and of the apps that form ls shows. It asks the connected node, which records
// the moves of all replicas while it runs, and other nodes about the times when it did not.
func History(ctx context.Context, c *client.Client, r HistoryRequest) (Timeline, error) {
	if r.Steps < 0 || r.Since < 0 {
		return Timeline{}, usererr.Errorf(api.ExitUsage, "the number of steps and the time to look back must not be negative")
	}
	owner, err := c.OwnerFilter()
	if err != nil {
		return Timeline{}, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return Timeline{}, err
	}
	ask := api.HistoryOptions{Last: history.DefaultLimits.Events}
	if r.Since > 0 {
		ask.Since = time.Now().Add(-r.Since)
	}
	own, err := readRecord(ctx, c.API(), ask, owner)
	if err != nil {
		return Timeline{}, err
	}
	downtimes := own.findDowntimes()
	if owner != nil { // only a key can ask other nodes
		if downtimes, err = own.fillFromWitnesses(ctx, c, self.Network, downtimes, owner); err != nil {
			return Timeline{}, err
		}
	}
	lacksMoves := slices.ContainsFunc(downtimes, own.hasMissedMoves)
	present, err := Read(ctx, c) // last, so that no event is newer
	if err != nil {
		return Timeline{}, err
	}
	t := buildTimeline(mergeEvents(own.events, own.placements), present, time.Now().UTC(), min(cmp.Or(r.Steps, DefaultSteps), MaxSteps))
	t.Missing = []string{}
	name := cmp.Or(t.Names[self.Node.Key.String()], self.Node.Key.Short())
	if lacksMoves {
		t.Missing = append(t.Missing,
			"Replicas moved while "+name+" was down, and no other node could be asked about that. Those moves are missing, or have the time of its return.")
	}
	return t, nil
}

// record is the history of one node. Both lists are oldest first.
type record struct{ events, placements []history.PastEvent }

func readRecord(ctx context.Context, from *api.Client, ask api.HistoryOptions, owner *stmt.Key) (r record, err error) {
	r.events, err = readEvents(ctx, from, ask, owner)
	if err == nil {
		ask.Placement = true
		r.placements, err = readEvents(ctx, from, ask, owner)
		r.placements = slices.DeleteFunc(r.placements, func(e history.PastEvent) bool { return !isPlacement(e) }) // about standbys
	}
	return r, err
}

// readEvents returns the events about nodes, and about the instances of owner. nil means all owners.
func readEvents(ctx context.Context, from *api.Client, ask api.HistoryOptions, owner *stmt.Key) (out []history.PastEvent, err error) {
	left := ask.Last
	err = from.History(ctx, ask, func(e history.PastEvent) error {
		if left--; left < 0 || len(e.Text)+len(e.Reason)+len(e.Name)+len(e.Instance) > maxEventText || len(e.Before)+len(e.After) > maxEventNodes {
			return usererr.Errorf(api.ExitFailed, "the connected node sends a larger history than any node keeps").Hint("choose another node with --peer")
		}
		if e.Instance == "" || owner == nil || e.Owner == *owner {
			out = append(out, e)
		}
		return nil
	})
	return out, err
}

// The limits of one event are far above those of an honest node.
const (
	maxEventText  = 8 << 10
	maxEventNodes = 2048
)

// ownMoves are the kinds of a node's events about the arrival and departure of its own replicas.
var ownMoves = []plan.Change{plan.Started, plan.TookOver, plan.Moved, plan.TookBack, plan.GaveBack, plan.HandedOver, plan.Trimmed, plan.Released}

// mergeEvents sorts both lists into one. It leaves out the events that the placements tell too. A node records a
// placement up to a second after its own decision.
func mergeEvents(events, placements []history.PastEvent) []history.PastEvent {
	if len(placements) > 0 {
		since := placements[0].Time.Add(-5 * time.Second)
		events = slices.DeleteFunc(events, func(e history.PastEvent) bool {
			return slices.Contains(ownMoves, plan.Change(e.Kind)) && e.Time.After(since)
		})
	}
	all := slices.Concat(events, placements)
	slices.SortStableFunc(all, compareTimes)
	return all
}

func compareTimes(a, b history.PastEvent) int { return a.Time.Compare(b.Time) }
