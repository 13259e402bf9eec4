package copies_test

import (
	"slices"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
)

// The plan of the trial is simple and hasty. Each node decides from the nodes that it can hear, so in a
// partition several nodes want to hold. Safety must not depend on it.
const (
	planTick     = 250 * time.Millisecond
	deadAfter    = 3 * time.Second
	replaceAfter = 8 * time.Second
)

// wishes are what the owner and the faults ask of the plan.
type wishes struct {
	founded     bool
	stopped     bool
	ranking     []int      // of the nodes
	eager       *trialNode // wants to hold, whatever it hears
	from, to    *trialNode // of a hand-over
	until       time.Time  // the end of those two wishes
	forced      *trialNode
	order       rules.Override
	newestEpoch rules.Epoch // that any node has shown
	mode        rules.Mode
}

func (t *trial) isDeadFor(viewer, other int) bool { return t.silenceOf(viewer, other) >= deadAfter }

func (t *trial) silenceOf(viewer, other int) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.heardAt[viewer][other])
}

// statuses returns those of the nodes whose formd runs.
func (t *trial) statuses() map[*trialNode]copies.Status {
	all := map[*trialNode]copies.Status{}
	for _, n := range t.nodes {
		if d, _ := n.processes(); d != nil && d.service.Load() != nil {
			all[n] = d.service.Load().Statuses()[trialID]
		}
	}
	return all
}

// plan gives each running formd its Want.
func (t *trial) plan() {
	all := t.statuses()
	for _, s := range all {
		t.founded, t.newestEpoch = t.founded || !s.Record.IsZero(), max(t.newestEpoch, s.Record.Epoch)
		if t.forced != nil && s.Record.Epoch > t.order.After {
			t.forced = nil
		}
	}
	if time.Now().After(t.until) || t.to != nil && all[t.to].Holds {
		t.eager, t.from, t.to = nil, nil, nil
	}
	for n := range all {
		heard := map[*trialNode]copies.Status{}
		for other, s := range all {
			if r, _ := t.net.route(other.index, n.index); r == passes {
				heard[other] = s
				t.mu.Lock()
				t.heardAt[n.index][other.index] = time.Now()
				t.mu.Unlock()
			}
		}
		if d, _ := n.processes(); d != nil {
			want := t.wantOf(n, heard)
			d.service.Load().Set([]copies.Want{want})
			runs := want.Hold && want.HandTo.IsZero() && !t.stopped
			if before := d.runsVM.Swap(runs); !d.planned.Swap(true) || before != runs {
				d.WakeVM(trialID)
			}
		}
	}
}

func (t *trial) wantOf(n *trialNode, heard map[*trialNode]copies.Status) copies.Want {
	w := copies.Want{ID: trialID, Owner: "owner", Mode: t.mode, Found: !t.founded && n.index == 0, Hold: t.holderFor(n, heard) == n}
	for _, other := range t.nodes {
		w.Known = append(w.Known, other.key)
	}
	switch {
	case n == t.forced:
		w.Hold, w.Override = true, t.order
	case n == t.eager, n == t.to && heard[t.from].Released:
		w.Hold = true
	case n == t.from && w.Hold:
		w.HandTo = t.to.key
	}
	var others, away []stmt.Key
	for _, i := range t.ranking {
		if i != n.index && t.silenceOf(n.index, i) < replaceAfter {
			others = append(others, t.nodes[i].key)
		} else if i != n.index {
			away = append(away, t.nodes[i].key)
		}
	}
	others = append(others, away...)
	w.Standbys, w.Voters = others[:t.copies-1], []stmt.Key{n.key}
	if len(others) >= 2 {
		w.Voters = append(w.Voters, others[:2]...)
	}
	return w
}

// holderFor returns the node that should hold in the view of n, or nil.
func (t *trial) holderFor(n *trialNode, heard map[*trialNode]copies.Status) *trialNode {
	if !t.founded {
		return t.nodes[0]
	}
	var newest rules.Record
	for _, s := range heard {
		if s.Record.IsNewer(newest) {
			newest = s.Record
		}
	}
	if newest.IsZero() {
		return nil
	}
	// A cut-off holder does not hear of its successor, so it runs on.
	i := slices.IndexFunc(newest.Copies(), func(m rules.Member) bool { return !t.isDeadFor(n.index, t.nodeOf(m.Node).index) })
	if i < 0 {
		return n
	}
	return t.nodeOf(newest.Copies()[i].Node)
}

// settledHolder returns the holder if all nodes run, and its record is what the plan wants.
func (t *trial) settledHolder() (*trialNode, rules.Record) {
	all := t.statuses()
	for n, s := range all {
		want, r := t.wantOf(n, all), s.Record
		has := func(members []rules.Member, nodes []stmt.Key) bool {
			return len(members) == len(nodes) && !slices.ContainsFunc(members, func(m rules.Member) bool {
				known := all[t.nodeOf(m.Node)].Record
				return !slices.Contains(nodes, m.Node) || t.lost[m] || r.IsNewer(known) || known.IsNewer(r)
			})
		}
		lags := func(p copies.Peer) bool { return p.State != copies.InStep }
		if len(all) == len(t.nodes) && s.Holds && s.Safe && has(r.Standbys, want.Standbys) && has(r.Voters, want.Voters) &&
			len(r.Former) == 0 && !slices.ContainsFunc(s.Peers, lags) {
			return n, r
		}
	}
	return nil, rules.Record{}
}
