package reconcile

import (
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// linkProbes is how many of the last direct probes of a node a Link counts, and linkAge
	// the greatest age of one.
	linkProbes = 16
	linkAge    = 3 * time.Minute
	// slowProbe is what no healthy line takes.
	slowProbe = time.Second
	// lostInARow is how many probes without an answer mean that a node cannot be reached.
	lostInARow = 4
)

// Link says how a node has answered this one's own probes lately. A node that others reach
// counts as alive, whatever its Link says.
type Link struct {
	Probes int  // that were sent
	Lost   int  // without an answer within probeTimeout
	Slow   int  // with one after more than slowProbe
	Cut    bool // the last ones were all lost
}

// outcome is that of one probe; took is 0 for a lost one.
type outcome struct {
	at, took time.Duration
}

// links keeps the last outcomes by node, the newest last.
type links map[stmt.Key][]outcome

func (l links) add(k stmt.Key, o outcome) {
	list := append(l[k], o)
	l[k] = list[max(0, len(list)-linkProbes):]
}

func (l links) at(now time.Duration) map[stmt.Key]Link {
	out := map[stmt.Key]Link{}
	for k, list := range l {
		var link Link
		row := 0
		for _, o := range list {
			if now-o.at > linkAge {
				continue
			}
			link.Probes++
			row++
			switch {
			case o.took == 0:
				link.Lost++
				continue
			case o.took > slowProbe:
				link.Slow++
			}
			row = 0
		}
		link.Cut = row >= lostInARow
		if link.Probes > 0 {
			out[k] = link
		}
	}
	return out
}

// Links tells how each node that was probed lately answered.
func (p *Prober) Links() map[stmt.Key]Link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.links.at(p.cfg.Now())
}

// sent keeps how a direct probe went.
func (p *Prober) sent(k stmt.Key, began time.Duration, err error) {
	now := p.cfg.Now()
	o := outcome{at: now}
	if err == nil {
		o.took = max(now-began, 1)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links.add(k, o)
}
