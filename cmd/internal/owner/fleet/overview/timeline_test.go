package overview

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/stmt"
)

// A history may have any gaps. A script that applies the effects must still never meet a contradiction.
func TestTimelineLeadsToThePresent(t *testing.T) {
	node := rapid.Custom(func(t *rapid.T) stmt.Key { return stmt.Key{rapid.ByteRange(1, 4).Draw(t, "node")} })
	nodes, apps := rapid.SliceOfNDistinct(node, 0, 3, rapid.ID), []string{"a", "b"}
	kinds := append(slices.Sorted(maps.Keys(nodeEffects)), history.KindReplicaMoved, history.KindReplicaLeft, "exec")
	rapid.Check(t, func(t *rapid.T) {
		var present Swarm
		wantNodes, wantReplicas := map[stmt.Key]PastNode{}, map[Placement]bool{}
		for _, k := range nodes.Draw(t, "nodes") {
			n := Node{Key: k, Name: "n", Live: rapid.SampledFrom([]string{"alive", "dead"}).Draw(t, "live"), Draining: rapid.Bool().Draw(t, "draining")}
			present.Nodes, wantNodes[k] = append(present.Nodes, n), PastNode{k, n.Live == "dead", n.Draining}
		}
		for _, id := range apps {
			a := App{ID: id, Name: id}
			for _, k := range nodes.Draw(t, "hosts") {
				a.Replicas, wantReplicas[Placement{id, 0, k}] = append(a.Replicas, Replica{Node: k}), true
			}
			present.Apps = append(present.Apps, a, a) // two services of one VM
		}
		var events []history.PastEvent
		for n := range rapid.IntRange(0, 12).Draw(t, "events") {
			e := history.PastEvent{Time: time.Unix(int64(n), 0), Kind: rapid.SampledFrom(kinds).Draw(t, "kind"), Node: node.Draw(t, "node")}
			if isPlacement(e) {
				e.Instance, e.Before, e.After = rapid.SampledFrom(append(apps, "deleted")).Draw(t, "app"), nodes.Draw(t, "before"), nodes.Draw(t, "after")
			}
			events = append(events, e)
		}
		limit := rapid.IntRange(1, 14).Draw(t, "limit")
		timeline := buildTimeline(events, present, time.Unix(5, 0), limit)
		if len(timeline.Steps) > limit || !slices.IsSortedFunc(timeline.Steps, func(a, b Step) int { return a.Time.Compare(b.Time) }) {
			t.Fatalf("the steps are too many, or out of order: %v", timeline.Steps)
		}
		gotNodes, gotReplicas := applyEffects(t, timeline)
		if !maps.Equal(gotNodes, wantNodes) || !maps.Equal(gotReplicas, wantReplicas) {
			t.Fatalf("the last step has %v and %v, want %v and %v", gotNodes, gotReplicas, wantNodes, wantReplicas)
		}
	})
}

// applyEffects does what a script does, and fails at an effect that changes nothing.
func applyEffects(t *rapid.T, timeline Timeline) (map[stmt.Key]PastNode, map[Placement]bool) {
	nodes, replicas := map[stmt.Key]PastNode{}, map[Placement]bool{}
	for _, n := range timeline.Start.Nodes {
		nodes[n.Key] = n
	}
	for _, p := range timeline.Start.Replicas {
		replicas[p] = true
	}
	for _, step := range timeline.Steps {
		for _, e := range step.Effects {
			n, exists := nodes[e.Node]
			p, isValid := Placement{e.App, e.Slot, e.Node}, exists
			switch e.Kind {
			case Arrived:
				isValid, replicas[p] = !replicas[p], true
			case Left:
				isValid = replicas[p]
				delete(replicas, p)
			case Joined:
				isValid, nodes[e.Node] = !exists, PastNode{Key: e.Node}
			case Removed:
				delete(nodes, e.Node)
			case Died, Returned:
				isValid, nodes[e.Node] = exists && n.Dead == (e.Kind == Returned), PastNode{e.Node, e.Kind == Died, n.Draining}
			case Draining, Undrained:
				isValid, nodes[e.Node] = exists && n.Draining == (e.Kind == Undrained), PastNode{e.Node, n.Dead, e.Kind == Draining}
			}
			if !isValid || e.App != "" && timeline.Names[e.App] == "" {
				t.Fatalf("the effect %+v does not fit the state before it", e)
			}
		}
	}
	return nodes, replicas
}
