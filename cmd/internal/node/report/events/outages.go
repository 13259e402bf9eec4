package events

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// outages holds the start times of outages that were under way when formd stopped or the host
// slept. A restart or a sleep must not record them as new.
type outages map[stmt.Key]time.Time

func (c *Recorder) loadOpenOutages() outages {
	out := outages{}
	found, _, _ := c.cfg.History.Select(0, func(e *history.PastEvent) bool {
		return e.Kind == history.KindNodeDead || e.Kind == history.KindNodeAlive || e.Kind == history.KindNodeLeft
	})
	for _, e := range found {
		_, silent := out[e.Node]
		if e.Kind != history.KindNodeDead {
			delete(out, e.Node)
		} else if !silent {
			out[e.Node] = e.Time
		}
	}
	return out
}

// A flapping node is recorded once per flapWindow, and whenever an outage exceeds longOutage.
const (
	flapWindow = 5 * time.Minute
	longOutage = time.Minute
)

// flap tracks the recent outages of one node.
type flap struct {
	reportedAt, lastAt time.Time
	unreported         int  // outages since reportedAt
	suppressed         bool // the current outage is one of them
}

// recordOutageStart records that a node does not answer, unless the node is flapping.
func (c *Recorder) recordOutageStart(k stmt.Key) {
	now := c.cfg.Now()
	f := c.flaps[k]
	if f == nil || now.Sub(f.lastAt) > flapWindow {
		f = &flap{}
	}
	c.flaps[k] = f
	if f.lastAt = now; now.Sub(f.reportedAt) < flapWindow {
		f.unreported++
		f.suppressed = true
		return
	}
	text := "does not answer"
	if f.unreported > 0 {
		text += fmt.Sprintf(": it is flapping, with %d outages in %s", f.unreported+1, plan.FormatDuration(now.Sub(f.reportedAt)))
	}
	*f = flap{reportedAt: now, lastAt: now}
	c.Record(history.PastEvent{Kind: history.KindNodeDead, Node: k, Text: text})
}

// revealOutage records a node's current outage if recordOutageStart suppressed it.
func (c *Recorder) revealOutage(k stmt.Key, silent time.Duration) {
	if f := c.flaps[k]; f != nil && f.suppressed {
		f.suppressed, f.reportedAt, f.unreported = false, c.cfg.Now(), 0
		c.Record(history.PastEvent{Kind: history.KindNodeDead, Node: k, Text: "has not answered for " + plan.FormatDuration(silent)})
	}
}

// summariseFlaps records the suppressed outages once their node has stopped flapping.
func (c *Recorder) summariseFlaps() {
	for k, f := range c.flaps {
		quiet := c.cfg.Now().Sub(f.lastAt)
		if f.suppressed || quiet <= flapWindow {
			continue
		}
		if f.unreported > 0 {
			text := fmt.Sprintf("answers steadily again, after %s; the last began %s ago", phrase.Count(f.unreported, "more short outage"), plan.FormatDuration(quiet))
			c.Record(history.PastEvent{Kind: history.KindNodeAlive, Node: k, Text: text})
		}
		delete(c.flaps, k)
	}
}

// carryOverOutage remembers the outage of a node whose current state is unknown.
func (c *Recorder) carryOverOutage(k stmt.Key, silent time.Duration) {
	if _, known := c.openOutages[k]; !known {
		c.openOutages[k] = c.cfg.Now().Add(-silent)
	}
}

// recordOutageEnd records that a node answers again. silent counts only this run of formd.
func (c *Recorder) recordOutageEnd(k stmt.Key, silent time.Duration) {
	if since, earlier := c.openOutages[k]; earlier {
		silent = max(silent, c.cfg.Now().Sub(since))
		delete(c.openOutages, k)
	}
	if f := c.flaps[k]; f != nil && f.suppressed {
		f.suppressed = false
		return
	}
	c.Record(history.PastEvent{Kind: history.KindNodeAlive, Node: k, Text: "answers again, after " + plan.FormatDuration(silent)})
}
