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

// claimView is what the chronicle reads of a view to follow replicas on other nodes.
type claimView interface {
	Claims(instance string) []crdt.Claim
	ClaimsBy(node stmt.Key) []crdt.Claim
}

// orphan is a replica whose node does not answer.
type orphan struct {
	node       stmt.Key // that one
	generation uint64   // of its claim
}

// orphaned remembers the replicas of a node that has just stopped answering.
func (c *chronicle) orphaned(node stmt.Key, v claimView) {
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

// adopted tells which nodes took over from one that does not answer. Each node tells of
// itself why it did; all others keep it too, so that any of them can be asked.
func (c *chronicle) adopted(now sight, at time.Duration) {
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
			c.revealSilence(o.node, at-since)
			if cl.Node == c.self {
				break // it has told why
			}
			r := c.replica(plan.VMID(s.Instance, s.Slot))
			e := of(r)
			e.Kind, e.Node = string(plan.TookOver), cl.Node
			e.Text = fmt.Sprintf("took over %s: %s does not answer", nameOf(r), c.show(o.node))
			if silent := at - since; silent >= time.Second { // else the heir noticed it before this node
				e.Text = fmt.Sprintf("took over %s: %s had not answered for %s", nameOf(r), c.show(o.node), plan.Lasting(silent))
			}
			c.keep(e)
			break
		}
	}
}

// vacated remembers which replicas a node ran that has left the network: the state knows
// nothing of them any more when another node starts them.
func (c *chronicle) vacated(v claimView, node stmt.Key, name string) {
	if v == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.vacant = map[plan.Slot]string{} // of the latest that left: those before have been replaced
	for _, cl := range v.ClaimsBy(node) {
		c.vacant[plan.Slot{Instance: cl.Instance, Slot: cl.Slot}] = name
	}
}

// formerNode names the node that ran a replica until it left the network; "": none did. The
// planner may be quicker than the chronicle, which then still sees the claim.
func (c *chronicle) formerNode(s plan.Slot) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if name, ok := c.vacant[s]; ok {
		delete(c.vacant, s)
		return name
	}
	if c.seen == nil {
		return ""
	}
	for _, cl := range c.seen.Claims(s.Instance) {
		if cl.Slot == s.Slot && cl.Node != c.self && cl.Phase == crdt.ClaimRunning {
			return c.show(cl.Node)
		}
	}
	return ""
}

// ownerView is what the chronicle reads of a view to follow its owners.
type ownerView interface {
	Members() []stmt.Key
	IsMember(key stmt.Key, role stmt.Role) bool
	Quota(owner stmt.Key) (stmt.Quota, bool)
}

// admitted tells which owners came, left, or have another quota.
func (c *chronicle) admitted(last, now map[stmt.Key]string) {
	all := maps.Clone(last)
	maps.Copy(all, now)
	for _, k := range slices.SortedFunc(maps.Keys(all), stmt.Key.Compare) {
		was, before := last[k]
		is, after := now[k]
		e := history.PastEvent{Operator: true}
		switch {
		case before && !after:
			e.Kind, e.Text = kindOwnerOut, fmt.Sprintf("heard that owner %s was taken out of the network: its instances end", k.Short())
		case after && !before:
			e.Kind, e.Text = kindOwnerIn, fmt.Sprintf("heard that owner %s was let into the network", k.Short())
		case was != is:
			e.Kind, e.Text = kindQuota, fmt.Sprintf("heard of another quota of owner %s: %s (was %s)", k.Short(), is, was)
		default:
			continue
		}
		c.keep(e)
	}
}

// ownersOf are the owners of a network, with their quotas in words.
func ownersOf(v ownerView) map[stmt.Key]string {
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

// ownersSeen keeps what ownersOf gave: most looks find the view of the one before.
type ownersSeen struct {
	version uint64
	owners  map[stmt.Key]string
}

func (o *ownersSeen) of(v *crdt.View) map[stmt.Key]string {
	if o.owners == nil || o.version != v.Version() {
		o.version, o.owners = v.Version(), ownersOf(v)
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
			words = append(words, counted(w.n, w.what))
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
