package reconcile

import (
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

const (
	// A Link counts the last linkProbes direct probes of a node, if they are at most linkAge old.
	linkProbes = 16
	linkAge    = 3 * time.Minute
	// slowProbe is a round-trip time that no healthy link exceeds.
	slowProbe = time.Second
	// lostInARow is the number of consecutive lost probes after which a link counts as cut.
	lostInARow = 4
)

// Link summarises how a node has answered this node's recent direct probes. A node that others can
// reach counts as alive regardless of its Link.
type Link struct {
	Probes int  // probes sent
	Lost   int  // not answered within probeTimeout
	Slow   int  // answered after more than slowProbe
	Cut    bool // the last ones were all lost
}

// probeResult is the result of one probe. took is 0 if it was lost.
type probeResult struct {
	at, took time.Duration
}

// probeHistory keeps the last results by node, newest last.
type probeHistory map[stmt.Key][]probeResult

func (l probeHistory) add(k stmt.Key, o probeResult) {
	list := append(l[k], o)
	l[k] = list[max(0, len(list)-linkProbes):]
}

func (l probeHistory) summarizeLinks(now time.Duration) map[stmt.Key]Link {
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

// Links returns the Link of each node that was probed recently.
func (p *Prober) Links() map[stmt.Key]Link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.links.summarizeLinks(p.cfg.Now())
}

func (p *Prober) recordProbe(k stmt.Key, began time.Duration, err error) {
	now := p.cfg.Now()
	o := probeResult{at: now}
	if err == nil {
		o.took = max(now-began, 1)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links.add(k, o)
}
