package des

import (
	"cmp"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// Watcher observes a run. It must change nothing, and does not affect the hash. A change between
// two events is reported with the next event, or at the end of Run.
type Watcher interface {
	// Node reports a node's new condition. At first a node has none.
	Node(at time.Duration, i int, is Condition)
	// Network reports which nodes reach each other from now on.
	Network(at time.Duration, net Reach)
	// Replica reports that a replica starts or stops running on a node.
	Replica(at time.Duration, i int, r Replica)
	// Spread reports that a statement has finished spreading.
	Spread(at time.Duration, s Spread)
}

// Condition is the set of states that a node is in.
type Condition uint8

// The conditions. A node that is only temporarily down has none of Up, Absent and Gone.
const (
	Up Condition = 1 << iota
	Asleep
	Stalled
	Absent
	Gone
	Drains
	Lies
	ClogHolds
)

// Reach describes which nodes reach each other. The watcher may keep its slices.
type Reach struct {
	Side []int32    // the side of each node; nil without a partition
	Cut  [][2]int32 // from, to: nothing gets through
	Loss float64
}

// Replica describes a replica that starts or stops running.
type Replica struct {
	Slot plan.Slot
	Runs bool
	// Fetched is the size of the pack, if the node had to fetch it and this is the first replica to
	// use it there.
	Fetched uint64
}

// Spread describes how a statement reached the nodes that were up and awake when it was published,
// and still are.
type Spread struct {
	Kind stmt.Kind
	By   int           // the node that published it first
	Made time.Duration // when it was published
	// Half, Most and All are the times until 50 %, 99 % and all of the nodes had it.
	Half, Most, All time.Duration
	// Open is true if not all nodes have it: a later statement overtook it, or it is still
	// spreading (see Sim.Spreading).
	Open bool
	// Nodes is the number of nodes that had it in the end.
	Nodes int
}

type watchState struct {
	Watcher
	is   []Condition
	runs [][]plan.Slot // on each node, sorted
	now  []plan.Slot   // scratch
	net  uint64
	loss float64

	awake     bitset              // the nodes that are up and not asleep
	lent      bool                // a tracked statement shares awake; copy it before a change
	spreading []*trackedStatement // the oldest first
	byID      map[stmt.ID]*trackedStatement
}

func newWatchState(w Watcher) *watchState {
	if w == nil {
		return nil
	}
	return &watchState{Watcher: w, byID: map[stmt.ID]*trackedStatement{}}
}

func (s *Sim) reportChanges() {
	w := s.watch
	if w == nil {
		return
	}
	for len(w.is) < len(s.nodes) {
		w.is, w.runs = append(w.is, 0), append(w.runs, nil)
	}
	for _, n := range s.nodes {
		s.reportNodeChanges(n)
	}
	if w.net != s.net.ver || w.loss != s.net.Loss {
		w.net, w.loss = s.net.ver, s.net.Loss
		w.Network(s.now, s.net.currentReach())
	}
}

func (s *Sim) reportNodeChanges(n *node) {
	w := s.watch
	if w == nil || int(n.i) >= len(w.is) {
		return
	}
	if is := n.currentCondition(); is != w.is[n.i] {
		w.is[n.i] = is
		w.setAwake(int(n.i), is&(Up|Asleep) == Up)
		w.Node(s.now, int(n.i), is)
	}
	if len(n.vms) == 0 && len(w.runs[n.i]) == 0 {
		return
	}
	now := w.now[:0]
	for _, v := range n.vms { // any order: sorted below
		if v.run && v.goneAt == 0 && v.upAt <= s.now && n.isExecuting(v) {
			now = append(now, v.Slot)
		}
	}
	w.now = now
	slices.SortFunc(now, plan.Slot.Compare)
	was := w.runs[n.i]
	if slices.Equal(now, was) {
		return
	}
	w.runs[n.i] = slices.Clone(now)
	for _, slot := range was {
		if _, still := slices.BinarySearchFunc(now, slot, plan.Slot.Compare); !still {
			w.Replica(s.now, int(n.i), Replica{Slot: slot})
		}
	}
	for _, slot := range now {
		if _, before := slices.BinarySearchFunc(was, slot, plan.Slot.Compare); !before {
			fetched := n.takeFetchedBytes(n.vms[appspec.VMID(slot.Instance, slot.Slot)].Pack)
			w.Replica(s.now, int(n.i), Replica{Slot: slot, Runs: true, Fetched: fetched})
		}
	}
}

func (n *node) currentCondition() (is Condition) {
	now := n.sim.now
	for _, c := range []struct {
		holds bool
		is    Condition
	}{
		{n.isUp, Up}, {n.isAsleep(now), Asleep}, {n.isUp && n.resumesAt > now && !n.pauseIsSleep, Stalled}, {n.isAbsent, Absent}, {n.isGone, Gone},
		{n.isDraining, Drains}, {n.isLiar, Lies}, {slices.Contains(n.sim.clogs.nodes, n.i), ClogHolds},
	} {
		if c.holds {
			is |= c.is
		}
	}
	return is
}

func (n *network) currentReach() Reach {
	r := Reach{Loss: n.Loss}
	if n.sides > 1 {
		r.Side = slices.Clone(n.side)
	}
	for p := range n.cut { // any order: sorted below
		r.Cut = append(r.Cut, [2]int32{p.from, p.to})
	}
	slices.SortFunc(r.Cut, func(a, b [2]int32) int { return cmp.Or(cmp.Compare(a[0], b[0]), cmp.Compare(a[1], b[1])) })
	return r
}
