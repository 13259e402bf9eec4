package events

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// claimView is the part of a view that Recorder reads to follow replicas on other nodes.
type claimView interface {
	Claims(instance string) []crdt.Claim
	ClaimsBy(node stmt.Key) []crdt.Claim
}

// orphan is a replica whose node does not answer.
type orphan struct {
	node       stmt.Key
	generation uint64 // of the node's claim
}

// trackOrphans remembers the replicas of a node that has just stopped answering.
func (c *Recorder) trackOrphans(node stmt.Key, v claimView) {
	if v == nil {
		return
	}
	for _, cl := range v.ClaimsBy(node) {
		if cl.Phase != crdt.ClaimFailed && cl.Phase != crdt.ClaimDraining && cl.Phase != crdt.ClaimStopped {
			c.orphans[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = orphan{node, cl.Generation}
		}
	}
}

// recordTakeovers records which other nodes took over from a dead node. Every node records this, so
// that the history of any node can explain the takeover.
func (c *Recorder) recordTakeovers(now observation, at time.Duration) {
	order := slices.SortedFunc(maps.Keys(c.orphans), func(a, b plan.Slot) int {
		return cmp.Compare(appspec.VMID(a.Instance, a.Slot), appspec.VMID(b.Instance, b.Slot))
	})
	for _, s := range order {
		o := c.orphans[s]
		since, dead := now.dead[o.node]
		if !dead {
			delete(c.orphans, s)
			continue
		}
		for _, cl := range now.view.Claims(s.Instance) {
			if cl.Slot != s.Slot || cl.Generation <= o.generation || cl.Node == o.node {
				continue
			}
			delete(c.orphans, s)
			c.revealOutage(o.node, at-since)
			if cl.Node == c.cfg.Self {
				break // RecordDecision has recorded it
			}
			r := c.cfg.Replica(appspec.VMID(s.Instance, s.Slot))
			e := replicaEvent(r)
			e.Kind, e.Node = string(plan.TookOver), cl.Node
			e.Text = fmt.Sprintf("took over %s: %s does not answer", replicaName(r), c.NodeName(o.node))
			if silent := at - since; silent >= time.Second { // otherwise the new holder noticed the death first
				e.Text = fmt.Sprintf("took over %s: %s had not answered for %s", replicaName(r), c.NodeName(o.node), plan.FormatDuration(silent))
			}
			c.Record(e)
			break
		}
	}
}

// trackVacatedSlots remembers the replicas of a removed node. By the time another node starts them,
// the state has dropped the removed node's claims.
func (c *Recorder) trackVacatedSlots(v claimView, node stmt.Key, name string) {
	if v == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vacant = map[plan.Slot]string{} // the replicas of nodes that left earlier have been replaced
	for _, cl := range v.ClaimsBy(node) {
		c.vacant[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = name
	}
}

// formerNode returns the name of the removed node that ran a replica, or "". The planner may act
// before the next observation; lastView then still has the claim.
func (c *Recorder) formerNode(s plan.Slot) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if name, ok := c.vacant[s]; ok {
		delete(c.vacant, s)
		return name
	}
	if c.lastView == nil {
		return ""
	}
	for _, cl := range c.lastView.Claims(s.Instance) {
		if cl.Slot == s.Slot && cl.Node != c.cfg.Self && cl.Phase == crdt.ClaimRunning {
			return c.NodeName(cl.Node)
		}
	}
	return ""
}
