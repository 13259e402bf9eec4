package record

import (
	"cmp"
	"slices"
)

// Slot is one replica of an instance.
type Slot struct {
	Instance string
	Slot     int
}

// Sent is the total traffic of one class so far.
type Sent struct{ Messages, Bytes uint64 }

// Looker records and measures a swarm from reports of its current state. It ignores reports that
// change nothing. The zero value is ready to use. Times are those of the run, and must not go back,
// except in calls of Replica.
type Looker struct {
	Recorder
	nodes   map[int][]string
	net     *Net
	running map[running]bool
	measurements

	began, before []Sent // at the start of the run, and at the last traffic line
	sampled       Micros // time of that line
	done          int    // statements that finished spreading since then
	slowest       Micros // of those
}

type running struct {
	Slot
	node int
}

// Node records the states of a node, given in the order of States.
func (l *Looker) Node(at Micros, n int, is ...string) {
	if was, known := l.nodes[n]; known && slices.Equal(was, is) {
		return
	}
	if l.nodes == nil {
		l.nodes = map[int][]string{}
	}
	l.nodes[n] = is
	l.notePossibleDeath(at, n, is)
	l.Add(Line{At: at, Node: &Node{N: n, Is: is}})
}

// Reach records which nodes reach each other. It sorts n.Cuts.
func (l *Looker) Reach(at Micros, n Net) {
	slices.SortFunc(n.Cuts, func(a, b [2]int) int { return cmp.Or(cmp.Compare(a[0], b[0]), cmp.Compare(a[1], b[1])) })
	if w := l.net; w != nil && slices.EqualFunc(w.Sides, n.Sides, slices.Equal) && slices.Equal(w.Cuts, n.Cuts) && w.CutsMore == n.CutsMore && w.Loss == n.Loss {
		return
	}
	l.net = &n
	l.Add(Line{At: at, Net: &n})
}

// Replica records that a replica runs on a node, or no longer does. fetched is the number of bytes
// that the node fetched for it.
func (l *Looker) Replica(at Micros, r Replica, fetched uint64) {
	key := running{Slot{r.Instance, r.Slot}, r.Node}
	if l.running[key] == r.Runs {
		return
	}
	if l.running == nil {
		l.running = map[running]bool{}
	}
	l.running[key] = r.Runs
	if !r.Runs {
		delete(l.running, key)
	}
	l.noteReplica(at, key.Slot, r, fetched)
	l.Add(Line{At: at, Replica: &r})
}

// Running returns the replicas that run on a node.
func (l *Looker) Running(node int) (out []Slot) {
	for r := range l.running { // any order: sorted below
		if r.node == node {
			out = append(out, r.Slot)
		}
	}
	slices.SortFunc(out, Slot.compare)
	return out
}

// Spread records a statement that has reached all nodes, or that a later one has overtaken.
func (l *Looker) Spread(at Micros, s Statement, overtaken bool) {
	if overtaken {
		l.overtaken++
	} else {
		l.took = append(l.took, s.All)
	}
	l.done++
	l.slowest = max(l.slowest, s.All)
	l.Add(Line{At: at, Statement: &s})
}

// Begin sets the traffic of each class at the start of the run. The default is zero.
func (l *Looker) Begin(total []Sent) { l.began, l.before = total, total }

// Traffic reports the total traffic of each class, and how many statements are still spreading. At
// most one line a second is recorded.
func (l *Looker) Traffic(at Micros, total []Sent, open int) {
	if at-l.sampled < second {
		return
	}
	t := &Traffic{Done: l.done, Slowest: l.slowest, Open: open}
	for c, is := range total {
		was := sentInClass(l.before, c)
		t.Messages, t.Bytes = append(t.Messages, is.Messages-was.Messages), append(t.Bytes, is.Bytes-was.Bytes)
	}
	l.Add(Line{At: at, Traffic: t})
	l.sampled, l.before, l.done, l.slowest = at, total, 0, 0
}

const second = 1_000_000

func sentInClass(total []Sent, class int) Sent {
	if total == nil {
		return Sent{}
	}
	return total[class]
}
