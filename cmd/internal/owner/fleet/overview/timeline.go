package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// KindUnrecorded is the kind of a step with changes that the history lacks, because the node was down,
// or has not recorded them yet. They happened at some time before that step.
const KindUnrecorded = "unrecorded"

// nodeEffects has the effects of the events about nodes, by kind.
var nodeEffects = map[string]EffectKind{
	history.KindNodeJoined: Joined, history.KindNodeLeft: Removed, history.KindNodeDead: Died, history.KindNodeAlive: Returned,
	history.KindDraining: Draining, history.KindNotDraining: Undrained,
}

func isPlacement(e history.PastEvent) bool {
	return e.Kind == history.KindReplicaStarted || e.Kind == history.KindReplicaMoved || e.Kind == history.KindReplicaLeft
}

// layout is a State that is easy to change.
type layout struct {
	nodes map[stmt.Key]PastNode
	slots map[plan.Slot][]stmt.Key
}

func layoutOf(s Swarm) layout {
	l := layout{map[stmt.Key]PastNode{}, map[plan.Slot][]stmt.Key{}}
	for _, n := range s.Nodes {
		l.nodes[n.Key] = PastNode{Key: n.Key, Dead: n.Live == "dead", Draining: n.Draining}
	}
	for _, a := range s.Apps {
		for _, r := range a.Replicas {
			if key := (plan.Slot{Instance: a.ID, Slot: r.Slot}); !slices.Contains(l.slots[key], r.Node) { // services repeat their VM
				l.slots[key] = append(l.slots[key], r.Node)
			}
		}
	}
	return l
}

func (l layout) state() State {
	s := State{Nodes: []PastNode{}, Replicas: []Placement{}}
	for _, k := range slices.SortedFunc(maps.Keys(l.nodes), stmt.Key.Compare) {
		s.Nodes = append(s.Nodes, l.nodes[k])
	}
	for _, key := range slices.SortedFunc(maps.Keys(l.slots), plan.Slot.Compare) {
		for _, k := range l.slots[key] {
			s.Replicas = append(s.Replicas, Placement{App: key.Instance, Slot: key.Slot, Node: k})
		}
	}
	return s
}

// rewind undoes events, the latest first. Whatever they do not mention stays as it is at present.
func (l layout) rewind(events []history.PastEvent) {
	for _, e := range slices.Backward(events) {
		if isPlacement(e) {
			l.slots[plan.Slot{Instance: e.Instance, Slot: e.Slot}] = e.Before
			for _, k := range slices.Concat(e.Before, e.After) {
				l.nodes[k] = PastNode{Key: k, Dead: l.nodes[k].Dead, Draining: l.nodes[k].Draining}
			}
			continue
		}
		n, kind := l.nodes[e.Node], nodeEffects[e.Kind]
		switch n.Key = e.Node; kind {
		case "":
			continue
		case Died, Returned:
			n.Dead = kind == Returned
		case Draining, Undrained:
			n.Draining = kind == Undrained
		}
		l.nodes[e.Node] = n
		if kind == Joined {
			delete(l.nodes, e.Node)
		}
	}
}

// changeNode applies an effect, and returns it unless it changes nothing.
func (l layout) changeNode(k stmt.Key, kind EffectKind) []Effect {
	was, exists := l.nodes[k]
	n := was
	switch {
	case kind == Joined && !exists:
		l.nodes[k] = PastNode{Key: k}
		return []Effect{{Kind: kind, Node: k}}
	case !exists:
		return nil
	case kind == Removed:
		delete(l.nodes, k)
		return []Effect{{Kind: kind, Node: k}}
	case kind == Died, kind == Returned:
		n.Dead = kind == Died
	case kind == Draining, kind == Undrained:
		n.Draining = kind == Draining
	}
	l.nodes[k] = n
	if n == was {
		return nil
	}
	return []Effect{{Kind: kind, Node: k}}
}

// changeSlot gives a slot these nodes, and returns the effects of that.
func (l layout) changeSlot(key plan.Slot, nodes []stmt.Key) (effects []Effect) {
	for _, k := range l.slots[key] {
		if !slices.Contains(nodes, k) {
			effects = append(effects, Effect{Kind: Left, Node: k, App: key.Instance, Slot: key.Slot})
		}
	}
	for _, k := range nodes {
		if !slices.Contains(l.slots[key], k) {
			effects = append(effects, Effect{Kind: Arrived, Node: k, App: key.Instance, Slot: key.Slot})
		}
	}
	l.slots[key] = nodes
	return effects
}

// changeTo makes l equal to goal, and returns the effects of that.
func (l layout) changeTo(goal layout) (effects []Effect) {
	for _, n := range goal.state().Nodes {
		life, drain := Returned, Undrained
		if n.Dead {
			life = Died
		}
		if n.Draining {
			drain = Draining
		}
		for _, kind := range []EffectKind{Joined, life, drain} {
			effects = append(effects, l.changeNode(n.Key, kind)...)
		}
	}
	slots := maps.Clone(l.slots)
	maps.Copy(slots, goal.slots)
	for _, key := range slices.SortedFunc(maps.Keys(slots), plan.Slot.Compare) {
		effects = append(effects, l.changeSlot(key, goal.slots[key])...)
	}
	for _, n := range l.state().Nodes {
		if _, stays := goal.nodes[n.Key]; !stays {
			effects = append(effects, l.changeNode(n.Key, Removed)...)
		}
	}
	return effects
}

// buildTimeline returns at most limit steps that lead through events, which are sorted by time, to the present.
func buildTimeline(events []history.PastEvent, present Swarm, now time.Time, limit int) Timeline {
	for {
		events = events[max(0, len(events)-limit):]
		t := replay(events, present, now)
		if len(t.Steps) <= limit {
			return t
		}
		events = events[min(len(events), len(t.Steps)-limit):] // room for the unrecorded steps
	}
}

func replay(events []history.PastEvent, present Swarm, now time.Time) Timeline {
	l := layoutOf(present)
	l.rewind(events)
	t := Timeline{Start: l.state(), Steps: []Step{}, Names: namesIn(events, present)}
	for _, e := range events {
		step := Step{Time: e.Time, Kind: e.Kind, Text: e.Text, Reason: e.Reason, App: e.Instance, Node: e.Node, Effects: []Effect{}}
		key := (plan.Slot{Instance: e.Instance, Slot: e.Slot})
		if isPlacement(e) {
			if gap := l.changeSlot(key, e.Before); len(gap) > 0 {
				text := fmt.Sprintf("%s/%d had changed its node, and the history does not tell when", t.Names[e.Instance], e.Slot)
				t.Steps = append(t.Steps, Step{Time: e.Time, Kind: KindUnrecorded, Text: text, App: e.Instance, Effects: gap})
			}
			step.Effects = append(step.Effects, l.changeSlot(key, e.After)...)
		} else if kind, changes := nodeEffects[e.Kind]; changes {
			step.Effects = append(step.Effects, l.changeNode(e.Node, kind)...)
		}
		t.Steps = append(t.Steps, step)
	}
	if rest := l.changeTo(layoutOf(present)); len(rest) > 0 {
		if last := events[len(events)-1].Time; last.After(now) { // the node's clock is ahead
			now = last
		}
		t.Steps = append(t.Steps, Step{Time: now, Kind: KindUnrecorded, Text: "further changes, which the history does not have", Effects: rest})
	}
	return t
}

func namesIn(events []history.PastEvent, present Swarm) map[string]string {
	names := map[string]string{}
	for _, e := range events {
		if e.Instance != "" {
			names[e.Instance] = cmp.Or(e.Name, names[e.Instance], e.Instance)
		}
		for _, k := range slices.Concat(e.Before, e.After, []stmt.Key{e.Node}) {
			if !k.IsZero() {
				names[k.String()] = cmp.Or(names[k.String()], k.Short())
			}
		}
		if e.NodeName != "" {
			names[e.Node.String()] = e.NodeName
		}
	}
	for _, n := range present.Nodes {
		names[n.Key.String()] = n.Name
	}
	for _, a := range present.Apps {
		names[a.ID] = cmp.Or(a.RunsIn, a.Name)
	}
	return names
}
