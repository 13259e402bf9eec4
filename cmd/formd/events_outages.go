package main

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/phrase"
)

// outages holds the start times of outages that were under way when formd stopped or the host
// slept. A restart or a sleep must not record them as new.
type outages map[stmt.Key]time.Time

func (c *eventRecorder) loadOpenOutages() outages {
	out := outages{}
	found, _, _ := c.history.Select(0, func(e *history.PastEvent) bool {
		return e.Kind == kindNodeDead || e.Kind == kindNodeAlive || e.Kind == kindNodeLeft
	})
	for _, e := range found {
		if _, silent := out[e.Node]; e.Kind != kindNodeDead {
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
func (c *eventRecorder) recordOutageStart(k stmt.Key) {
	now := c.now()
	f := c.flaps[k]
	if f == nil || now.Sub(f.lastAt) > flapWindow {
		f = &flap{}
	}
	if c.flaps == nil {
		c.flaps = map[stmt.Key]*flap{}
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
	c.record(history.PastEvent{Kind: kindNodeDead, Node: k, Text: text})
}

// recordLongOutage records a suppressed outage once it exceeds longOutage.
func (c *eventRecorder) recordLongOutage(k stmt.Key, silent time.Duration) {
	if silent > longOutage {
		c.revealOutage(k, silent)
	}
}

// revealOutage records a node's current outage if recordOutageStart suppressed it.
func (c *eventRecorder) revealOutage(k stmt.Key, silent time.Duration) {
	if f := c.flaps[k]; f != nil && f.suppressed {
		f.suppressed, f.reportedAt, f.unreported = false, c.now(), 0
		c.record(history.PastEvent{Kind: kindNodeDead, Node: k, Text: "has not answered for " + plan.FormatDuration(silent)})
	}
}

// summariseFlaps records the suppressed outages once their node has stopped flapping.
func (c *eventRecorder) summariseFlaps() {
	for k, f := range c.flaps {
		quiet := c.now().Sub(f.lastAt)
		if f.suppressed || quiet <= flapWindow {
			continue
		}
		if f.unreported > 0 {
			text := fmt.Sprintf("answers steadily again, after %s; the last began %s ago", phrase.Count(f.unreported, "more short outage"), plan.FormatDuration(quiet))
			c.record(history.PastEvent{Kind: kindNodeAlive, Node: k, Text: text})
		}
		delete(c.flaps, k)
	}
}

// carryOverOutage remembers the outage of a node whose current state is unknown.
func (c *eventRecorder) carryOverOutage(k stmt.Key, silent time.Duration) {
	if c.openOutages == nil {
		c.openOutages = outages{}
	}
	if _, known := c.openOutages[k]; !known {
		c.openOutages[k] = c.now().Add(-silent)
	}
}

// recordOutageEnd records that a node answers again. silent counts only this run of formd.
func (c *eventRecorder) recordOutageEnd(k stmt.Key, silent time.Duration) {
	if since, earlier := c.openOutages[k]; earlier {
		silent = max(silent, c.now().Sub(since))
		delete(c.openOutages, k)
	}
	if f := c.flaps[k]; f != nil && f.suppressed {
		f.suppressed = false
		return
	}
	c.record(history.PastEvent{Kind: kindNodeAlive, Node: k, Text: "answers again, after " + plan.FormatDuration(silent)})
}
