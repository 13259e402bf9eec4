package api

import (
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/lists"
)

// A status depends on the view, on probes and on time. A stream of status events glances at the first two often,
// which is cheap. It computes the statuses if either has changed, and otherwise after a pause.
const (
	glancePause = 50 * time.Millisecond
	// The pause is idleFactor times as long as the last computation took, within these limits.
	minStatusPause = 250 * time.Millisecond
	maxStatusPause = 5 * time.Second
	idleFactor     = 300
	// busyFactor does the same while the swarm keeps changing, up to minStatusPause.
	busyFactor = 4
)

// statusQuery selects what a stream of status events is about.
type statusQuery struct {
	instance string // "" means all
	nodes    bool   // also the nodes
}

// handleStatusEvents sends an event at once, and again whenever the answers about the selected
// instances change. The events have no content, so they tell a caller nothing that is not public.
func (s *server) handleStatusEvents(w http.ResponseWriter, r *http.Request) error {
	q := statusQuery{instance: r.URL.Query().Get("instance"), nodes: r.URL.Query().Get("nodes") == "true"}
	e := newEventWriter(w)
	glance := time.NewTicker(glancePause)
	defer glance.Stop()
	var (
		last       []any
		view       *crdt.View
		live       []string
		computedAt time.Time
		cost       time.Duration
		err        error
	)
	for err == nil {
		if since := time.Since(computedAt); since >= min(busyFactor*cost, minStatusPause) {
			began, v := time.Now(), s.State.View()
			probed := s.probeResults(v, q)
			if v != view || !slices.Equal(probed, live) || since >= min(max(idleFactor*cost, minStatusPause), maxStatusPause) {
				now := s.statusOf(v, q)
				changed := !reflect.DeepEqual(now, last)
				last, view, live, computedAt, cost = now, v, probed, time.Now(), time.Since(began)
				if changed {
					err = e.send("", Event{Time: s.Now().UTC(), Kind: "status.changed", Instance: q.instance})
				}
			}
		}
		if err == nil {
			_, err = awaitNext(r.Context(), e, glance.C)
		}
	}
	return nil // the peer is gone
}

// probeResults returns the states of the nodes that matter most to q.
func (s *server) probeResults(v *crdt.View, q statusQuery) []string {
	if q.instance != "" && !q.nodes {
		return lists.Map(v.Claims(q.instance), func(c crdt.Claim) string { return s.Placement.Live(c.Node) })
	}
	nodes := v.Nodes()
	out := make([]string, len(nodes))
	for i := range nodes {
		out[i] = s.Placement.Live(nodes[i].Key)
	}
	return out
}

// statusOf returns what a wait may depend on: an instance and the holders of its pack, or all
// instances. It omits the present time, which is no change.
func (s *server) statusOf(v *crdt.View, q statusQuery) []any {
	out := []any{}
	if spec, ok := v.Instance(q.instance); ok {
		out = append(out, s.convertInstance(v, spec, time.Time{}), s.holdersOf(v, spec.Pack))
	}
	if q.instance == "" {
		for _, spec := range v.Instances() {
			out = append(out, s.convertInstance(v, spec, time.Time{}))
		}
	}
	if q.nodes {
		for _, n := range v.Nodes() {
			out = append(out, summarizeNode(n, s.Placement.Live(n.Key)))
		}
	}
	return out
}

// summarizeNode omits the parts of a node's record that change often and alter no status, such as its packs.
func summarizeNode(n crdt.Node, live string) any {
	return [...]any{n.Key, live, n.Name, n.Region, n.Total, n.Draining, n.Twin, n.Version, n.Labels}
}
