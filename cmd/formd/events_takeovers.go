package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// claimView is the part of a view that eventRecorder reads to follow replicas on other nodes.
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
func (c *eventRecorder) trackOrphans(node stmt.Key, v claimView) {
	if v == nil {
		return
	}
	if c.orphans == nil {
		c.orphans = map[plan.Slot]orphan{}
	}
	for _, cl := range v.ClaimsBy(node) {
		if cl.Phase != crdt.ClaimFailed && cl.Phase != crdt.ClaimDraining && cl.Phase != crdt.ClaimStopped {
			c.orphans[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = orphan{node, cl.Generation}
		}
	}
}

// recordTakeovers records which other nodes took over from a dead node. Every node records this, so
// that the history of any node can explain the takeover.
func (c *eventRecorder) recordTakeovers(now observation, at time.Duration) {
	var order []plan.Slot
	for s := range c.orphans {
		order = append(order, s)
	}
	slices.SortFunc(order, func(a, b plan.Slot) int {
		return slices.Compare([]byte(plan.VMID(a.Instance, a.Slot)), []byte(plan.VMID(b.Instance, b.Slot)))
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
			if cl.Node == c.self {
				break // recordDecision has recorded it
			}
			r := c.replica(plan.VMID(s.Instance, s.Slot))
			e := replicaEvent(r)
			e.Kind, e.Node = string(plan.TookOver), cl.Node
			e.Text = fmt.Sprintf("took over %s: %s does not answer", replicaName(r), c.nodeName(o.node))
			if silent := at - since; silent >= time.Second { // otherwise the new holder noticed the death first
				e.Text = fmt.Sprintf("took over %s: %s had not answered for %s", replicaName(r), c.nodeName(o.node), plan.Lasting(silent))
			}
			c.record(e)
			break
		}
	}
}

// trackVacatedSlots remembers the replicas of a removed node. By the time another node starts them,
// the state has dropped the removed node's claims.
func (c *eventRecorder) trackVacatedSlots(v claimView, node stmt.Key, name string) {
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
func (c *eventRecorder) formerNode(s plan.Slot) string {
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
		if cl.Slot == s.Slot && cl.Node != c.self && cl.Phase == crdt.ClaimRunning {
			return c.nodeName(cl.Node)
		}
	}
	return ""
}

// ownerView is the part of a view that eventRecorder reads to follow owners.
type ownerView interface {
	Members() []stmt.Key
	IsMember(key stmt.Key, role stmt.Role) bool
	Quota(owner stmt.Key) (stmt.Quota, bool)
}

// recordOwnerChanges records owners that joined, left, or got a different quota.
func (c *eventRecorder) recordOwnerChanges(last, now map[stmt.Key]string) {
	all := maps.Clone(last)
	maps.Copy(all, now)
	for _, k := range slices.SortedFunc(maps.Keys(all), stmt.Key.Compare) {
		was, before := last[k]
		is, after := now[k]
		e := history.PastEvent{Operator: true}
		switch {
		case before && !after:
			e.Kind, e.Text = kindOwnerLeft, fmt.Sprintf("learned that owner %s was removed from the network: its instances stop", k.Short())
		case after && !before:
			e.Kind, e.Text = kindOwnerJoined, fmt.Sprintf("learned that owner %s was admitted to the network", k.Short())
		case was != is:
			e.Kind, e.Text = kindQuota, fmt.Sprintf("learned that the quota of owner %s changed: %s (was %s)", k.Short(), is, was)
		default:
			continue
		}
		c.record(e)
	}
}

// ownerQuotas returns the owners of a network, with their quotas as text.
func ownerQuotas(v ownerView) map[stmt.Key]string {
	out := map[stmt.Key]string{}
	for _, k := range v.Members() {
		if !v.IsMember(k, stmt.RoleOwner) {
			continue
		}
		out[k] = "none"
		if q, bounded := v.Quota(k); bounded {
			out[k] = quotaText(q)
		}
	}
	return out
}

// ownerCache caches ownerQuotas, because the view rarely changes between two observations.
type ownerCache struct {
	version uint64
	owners  map[stmt.Key]string
}

func (o *ownerCache) get(v *crdt.View) map[stmt.Key]string {
	if o.owners == nil || o.version != v.Version() {
		o.version, o.owners = v.Version(), ownerQuotas(v)
	}
	return o.owners
}

func quotaText(q stmt.Quota) string {
	var words []string
	for _, w := range []struct {
		n    int
		what string
	}{{q.Instances, "instance"}, {q.Replicas, "replica"}, {q.CPUs, "CPU"}} {
		if w.n > 0 {
			words = append(words, countNoun(w.n, w.what))
		}
	}
	if q.Memory > 0 {
		words = append(words, config.Size(q.Memory).String()+" of memory")
	}
	if q.Disk > 0 {
		words = append(words, config.Size(q.Disk).String()+" of disk")
	}
	return strings.Join(words, ", ")
}

var _ claimView = (*crdt.View)(nil)
var _ ownerView = (*crdt.View)(nil)
