package overview

import (
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/client"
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

// History returns the past of the nodes, and of the apps that form ls shows.
func History(ctx context.Context, c *client.Client, r HistoryRequest) (Timeline, error) {
	s, err := Read(ctx, c)
	t := Timeline{Start: State{Nodes: []PastNode{}, Replicas: []Placement{}}, Steps: []Step{}, Names: map[string]string{}}
	for _, n := range s.Nodes {
		t.Start.Nodes, t.Names[n.Key.String()] = append(t.Start.Nodes, PastNode{n.Key, n.Live == "dead", n.Draining}), n.Name
	}
	for _, a := range s.Apps {
		t.Names[a.ID] = a.Name
		for _, r := range a.Replicas {
			t.Start.Replicas = append(t.Start.Replicas, Placement{a.ID, r.Slot, r.Node})
		}
	}
	return t, err
}
