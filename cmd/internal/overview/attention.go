package overview

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// Severity tells how grave a Concern is.
type Severity string

// The severities, gravest first.
const (
	Critical Severity = "critical" // an app does not serve, or data is in danger now
	Warning  Severity = "warning"  // something has failed or is missing, but the apps serve
	Notice   Severity = "notice"   // a risk that the owner may have chosen
)

var severities = []Severity{Critical, Warning, Notice}

// Concern is something that needs attention. It is about an app or a node.
type Concern struct {
	Severity Severity `json:"severity"`
	Kind     string   `json:"kind"`          // a fixed word for programs, such as crash-loop
	App      string   `json:"app,omitempty"` // an ID
	Node     stmt.Key `json:"node,omitzero"`
	Name     string   `json:"name"` // of the app or node
	Text     string   `json:"text"` // one sentence, which contains the name
	Remedies []Remedy `json:"remedies"`
}

// Remedy is a next step.
type Remedy = client.Remedy

func findConcerns(c *client.Client, self api.Self, nodes []api.Node, names crdt.NodeNames, list []api.Instance) []Concern {
	out := []Concern{}
	for _, i := range list {
		if i.Status == api.StatusFailure {
			out = append(out, Concern{Severity: Critical, Kind: "failed", App: i.ID, Name: i.Name, Text: i.Name + " has failed: " + i.Reason,
				Remedies: []Remedy{{Text: "to see why", Command: "form manage explain " + i.ID}}})
		}
	}
	for _, n := range nodes {
		if name := names.Show(n.Key); n.Live == "dead" {
			out = append(out, Concern{Severity: Warning, Kind: "node-dead", Node: n.Key, Name: name, Text: name + " does not answer",
				Remedies: []Remedy{{Text: "start formd on its host"}}})
		}
	}
	slices.SortStableFunc(out, func(a, b Concern) int {
		return cmp.Compare(slices.Index(severities, a.Severity), slices.Index(severities, b.Severity))
	})
	return out
}
