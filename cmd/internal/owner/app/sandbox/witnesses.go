package sandbox

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// watchGap is the longest pause between two sweeps that still counts as watching.
	watchGap = time.Minute
	// gossipLimit is ample time for a live node's statements to reach the connected node.
	gossipLimit = 2 * time.Minute
)

// nodeWatch has what the sweeps of one connection have seen of the other entry nodes. It tells which of them are a
// sandbox's witnesses: nodes that may know a change of it that the connected node lacks.
type nodeWatch struct {
	mu    sync.Mutex
	at    time.Time // of the last sweep
	nodes map[stmt.Key]watchedNode
	dead  []stmt.Key // sorted
	// These two begin anew whenever a node dies or returns. A node that returns may have met one that is still dead.
	created   map[string]time.Time // the sandboxes of this connection, by ID; no dead node has heard of them
	hasWarned bool
}

// watchedNode is the connected node's verdict on another.
type watchedNode struct {
	live  string
	since time.Time
}

func (w *nodeWatch) record(now time.Time, entries []api.Node, all []Sandbox) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now = now.Round(0) // the wall clock also counts a laptop's sleep
	before, hasGap := w.nodes, now.Sub(w.at) > watchGap
	w.at, w.nodes = now, map[stmt.Key]watchedNode{}
	var dead []stmt.Key
	for _, n := range entries {
		w.nodes[n.Key] = before[n.Key]
		if hasGap || before[n.Key].live != n.Live {
			w.nodes[n.Key] = watchedNode{n.Live, now}
		}
		if n.Live == "dead" {
			dead = append(dead, n.Key)
		}
	}
	if dead = appinfo.SortedKeys(dead); hasGap || !slices.Equal(dead, w.dead) {
		w.dead, w.created, w.hasWarned = dead, map[string]time.Time{}, false
	}
	maps.DeleteFunc(w.created, func(id string, at time.Time) bool { // all may be older than the youngest
		return now.Sub(at) > watchGap && !slices.ContainsFunc(all, func(s Sandbox) bool { return s.ID == id })
	})
}

// recordCreation must come before the change that gives a sandbox to a program.
func (w *nodeWatch) recordCreation(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.dead) > 0 {
		w.created[id] = time.Now()
	}
}

// listWitnesses leaves out a node that has long been alive since the sandbox's end, because this machine may be unable to
// reach it.
func (w *nodeWatch) listWitnesses(s Sandbox) (live, dead []stmt.Key) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, isCreatedHere := w.created[s.ID]
	for _, key := range appinfo.SortedKeys(slices.Collect(maps.Keys(w.nodes)), appinfo.PresentHosts(s.instance)) {
		switch n := w.nodes[key]; {
		case n.live == "dead":
			if !isCreatedHere {
				dead = append(dead, key)
			}
		case n.live != "alive" || min(w.at.Sub(n.since), w.at.Sub(s.End())) < gossipLimit:
			live = append(live, key)
		}
	}
	return live, dead
}

// isFirstDelay is true once in each outage.
func (w *nodeWatch) isFirstDelay() (isFirst bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isFirst, w.hasWarned = !w.hasWarned, true
	return isFirst
}
