package main

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// silences are nodes that did not answer when formd ended, or when this machine fell asleep,
// and since when: a restart or a sleep here makes no new incident of them.
type silences map[stmt.Key]time.Time

func (c *chronicle) silencesBefore() silences {
	out := silences{}
	found, _, _ := c.past.Select(0, func(e *history.PastEvent) bool {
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

// How a node that comes and goes is told: once in flapEvery, and when it stays away for
// flapLong.
const (
	flapEvery = 5 * time.Minute
	flapLong  = time.Minute
)

// flap is what was told of a node's silences lately.
type flap struct {
	told, last time.Time
	untold     int  // since told
	hushed     bool // the present silence is one of them
}

// fellSilent tells that a node does not answer, unless it comes and goes.
func (c *chronicle) fellSilent(k stmt.Key) {
	now := c.now()
	f := c.flaps[k]
	if f == nil || now.Sub(f.last) > flapEvery {
		f = &flap{}
	}
	if c.flaps == nil {
		c.flaps = map[stmt.Key]*flap{}
	}
	c.flaps[k] = f
	if f.last = now; now.Sub(f.told) < flapEvery {
		f.untold++
		f.hushed = true
		return
	}
	text := "does not answer"
	if f.untold > 0 {
		text += fmt.Sprintf(": it comes and goes, %d times in %s", f.untold+1, plan.Lasting(now.Sub(f.told)))
	}
	*f = flap{told: now, last: now}
	c.keep(history.PastEvent{Kind: kindNodeDead, Node: k, Text: text})
}

// staysSilent tells of a silence that was not told once it lasts.
func (c *chronicle) staysSilent(k stmt.Key, silent time.Duration) {
	if silent > flapLong {
		c.revealSilence(k, silent)
	}
}

// revealSilence records the present silence of a node, if fellSilent left it out.
func (c *chronicle) revealSilence(k stmt.Key, silent time.Duration) {
	if f := c.flaps[k]; f != nil && f.hushed {
		f.hushed, f.told, f.untold = false, c.now(), 0
		c.keep(history.PastEvent{Kind: kindNodeDead, Node: k, Text: "does not answer, for " + plan.Lasting(silent)})
	}
}

// summariseFlaps records the silences that were left out, once their node has stopped coming
// and going.
func (c *chronicle) summariseFlaps() {
	for k, f := range c.flaps {
		quiet := c.now().Sub(f.last)
		if f.hushed || quiet <= flapEvery {
			continue
		}
		if f.untold > 0 {
			text := fmt.Sprintf("answers steadily again, after %s; the last began %s ago", counted(f.untold, "more short outage"), plan.Lasting(quiet))
			c.keep(history.PastEvent{Kind: kindNodeAlive, Node: k, Text: text})
		}
		delete(c.flaps, k)
	}
}

// stillSilent remembers a node that is neither found silent nor heard of at the moment.
func (c *chronicle) stillSilent(k stmt.Key, silent time.Duration) {
	if c.silent == nil {
		c.silent = silences{}
	}
	if _, known := c.silent[k]; !known {
		c.silent[k] = c.now().Add(-silent)
	}
}

// answered tells that a node answers again; silent is how long this run of formd has had no
// answer of it.
func (c *chronicle) answered(k stmt.Key, silent time.Duration) {
	if since, earlier := c.silent[k]; earlier {
		silent = max(silent, c.now().Sub(since))
		delete(c.silent, k)
	}
	if f := c.flaps[k]; f != nil && f.hushed {
		f.hushed = false
		return
	}
	c.keep(history.PastEvent{Kind: kindNodeAlive, Node: k, Text: "answers again, after " + plan.Lasting(silent)})
}
