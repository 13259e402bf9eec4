package live

import (
	"fmt"
	"strconv"
	"time"

	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/regions"
)

// unknown lists what this tier does not observe.
var unknown = []string{record.OfEvents, record.OfSends, record.OfReplicas, record.OfFetches, record.OfDeaths}

// classes has a single class of traffic, because packets are not inspected.
var classes = []string{"packets"}

func (r *run) nowMicros() record.Micros { return record.In(r.Now() - r.beganAt) }

func (r *run) recordChanges() {
	at := r.nowMicros()
	for i, n := range r.nodes {
		r.rec.Node(at, i, r.stateNames(n)...)
	}
	r.rec.Reach(at, r.net.currentReach())
	r.rec.Traffic(at, r.sentByClass(), len(r.spread))
}

func (r *run) stateNames(n *node) (is []string) {
	switch {
	case n.up:
		is = []string{record.Up}
	case r.gone[n.i]:
		is = []string{record.Gone}
	case r.isAwaited(n.i):
		is = []string{record.Absent}
	default:
		is = []string{record.Down}
	}
	if r.fleet != nil && r.fleet.Lies(n.i) {
		is = append(is, record.Lying)
	}
	if r.net.isClogged(n.i) {
		is = append(is, record.Clogged)
	}
	return is
}

func (r *run) sentByClass() []record.Sent {
	t := r.Traffic()
	return []record.Sent{{Messages: t.Packets, Bytes: t.Bytes}}
}

func (n *network) isClogged(i int) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.clogged[i]
}

func (n *network) currentReach() record.Net {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := record.Net{Loss: n.cfg.Loss}
	for i, side := range n.side {
		for len(out.Sides) < side {
			out.Sides = append(out.Sides, []int{})
		}
		if side > 0 {
			out.Sides[side-1] = append(out.Sides[side-1], i)
		}
	}
	for l := range n.cut { // any order: the recorder sorts them
		out.Cuts = append(out.Cuts, [2]int{l.from, l.to})
	}
	return out
}

type trackedChange struct {
	instance string
	restart  uint64
	at       time.Duration
	to       map[int]int // the nodes that still lack it, and their start counts
	have     int         // nodes that have it
	record.Statement
}

func (r *run) trackChange(by int, instance string, restart uint64) {
	c := &trackedChange{instance: instance, restart: restart, at: r.Now(), to: map[int]int{}}
	c.Statement = record.Statement{Kind: "spec", By: by, Made: r.nowMicros()}
	for _, i := range r.Up() {
		c.to[i] = r.nodes[i].lives
	}
	r.spread = append(r.spread, c)
}

// hasReachedAll reports whether all nodes that have stayed up since a change have it, or a later
// one.
func (r *run) hasReachedAll(c *trackedChange) bool {
	for i, life := range c.to { // any order: entries are independent
		n := r.nodes[i]
		if !n.up || n.lives != life {
			delete(c.to, i)
		} else if s, has := n.state.View().Instance(c.instance); has && s.Restart >= c.restart {
			delete(c.to, i)
			c.have++
		}
	}
	if c.have == 0 {
		return false
	}
	took := record.In(r.Now() - c.at)
	reached := func(when *record.Micros, percent int) {
		if *when == 0 && 100*c.have >= percent*(c.have+len(c.to)) {
			*when = took
		}
	}
	reached(&c.Half, 50)
	reached(&c.Most, 99)
	reached(&c.All, 100)
	return c.All > 0
}

func (r *run) currentMetrics() record.Metrics {
	return r.rec.Metrics(r.nowMicros(), r.Nodes(), classes, r.sentByClass(), len(r.spread), func(record.Slot) bool { return false })
}

func (r *run) finishRecording() *record.Recording {
	res := r.res
	h := record.Header{
		Scenario: res.Scenario, About: r.plan.About, Tier: Tier, Seed: strconv.FormatUint(res.Seed, 10), Nodes: res.Nodes, Steps: res.Steps,
		Replay: fmt.Sprintf("form sim run %s --tier %s --nodes %d --seed %d", res.Scenario, Tier, res.Nodes, res.Seed), Classes: classes, Unknown: unknown,
	}
	if r.plan.Network.Regions {
		h.Regions = record.World()
		h.At = regions.Places(r.plan.Nodes, r.plan.Seed)
	}
	for _, c := range r.spread {
		r.rec.Add(record.Line{At: r.nowMicros(), Statement: &c.Statement})
	}
	for _, b := range res.Bad {
		r.rec.Add(record.Line{At: record.In(b.At), Broken: &record.Broken{Of: string(b.Of), What: b.What}})
	}
	return r.rec.End(h, r.nowMicros(), record.End{Cut: res.Cut, Metrics: res.Metrics})
}
