package events

import (
	"maps"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// NoteSynchronised takes the state after a synchronisation, before the node acts on it.
func (c *Recorder) NoteSynchronised(v *crdt.View) { c.synchronised.CompareAndSwap(nil, v) }

// recordPlacements records the replicas that have changed their nodes, anywhere in the swarm. The history of any node
// can then show a move, also one away from a node that is dead.
//
// Until the node is ready, the state on its disk is the base of the next comparison, so it records what has happened
// while formd was down. A new node has no such state, and must not record all replicas as new. Its base is the state
// after its first synchronisation, because it may take replicas before the next observation.
func (c *Recorder) recordPlacements(now observation, ready bool) {
	if now.state == nil || !ready && len(now.state.Instances()) == 0 {
		return
	}
	dead := map[stmt.Key]time.Duration{}
	for k := range c.openOutages { // probes have not confirmed them again yet
		dead[k] = time.Second
	}
	maps.Copy(dead, now.dead)
	if ready {
		// An observation that began just before the synchronisation has an older state, and is the base itself.
		if base := c.synchronised.Swap(nil); !c.hasPlacements && base != nil && base.Version() <= now.state.Version() {
			c.placements.Observe(base, dead)
			c.hasCaughtUp = true
		}
	}
	if c.placements.Returned = c.cfg.Self; c.hasCaughtUp {
		c.placements.Returned = stmt.Key{}
	}
	for _, e := range c.placements.Observe(now.state, dead) {
		e.Time = c.cfg.Now().UTC().Truncate(time.Millisecond)
		if !c.hasCaughtUp {
			e.Text += " before this time, while the recording node was down"
		}
		c.cfg.Placements.Add(e)
	}
	c.hasPlacements, c.hasCaughtUp = true, ready
}
