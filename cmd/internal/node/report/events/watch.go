package events

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/wakeup"
)

// observation is the state of the node at one moment. Events are differences between two of them.
type observation struct {
	deciding, stateUnwritable, yieldedToTwin bool
	removed                                  bool                       // formd itself records this
	voteWriteError                           string                     // why lease votes cannot be written; empty if they can
	slept                                    time.Duration              // how long the host or formd was suspended before this observation
	peers                                    int                        // number of connected nodes
	dead                                     map[stmt.Key]time.Duration // when each node died, as time since boot
	hasAnswered                              func(stmt.Key) bool        // reports whether a node has answered; nil means that none has
	nodes                                    []stmt.Key                 // sorted
	leasesHeld                               map[string]bool            // whether each requested lease is held, by instance
	leaseRefusals                            map[string]string          // why a lease is not held
	twins                                    map[stmt.Key]string        // the address of each node's twin
	owners                                   map[stmt.Key]string        // each owner's quota, as text
	revokedInvites                           map[stmt.Key]bool          // revoked invites
	overQuota                                map[stmt.Key]world.Overrun // owners that exceed their quotas
	specs                                    specView                   // nil disables events about specs and node records
	state                                    *crdt.View                 // nil disables events about placement
	view                                     claimView                  // nil disables events about replicas on other nodes
	nodeName                                 func(stmt.Key) string      // formats node names; nil selects Recorder.NodeName
}

// Node has the parts that Watch observes.
type Node struct {
	State    *statesync.Replica
	Prober   *reconcile.Prober
	Leases   *reconcile.Leases
	Deciding func() bool
	Peers    func() []peer.ID
	Removed  <-chan struct{} // closed when the network removes this node
}

// observer caches the parts of an observation that rarely change.
type observer struct {
	Node
	self stmt.Key

	owners                      map[stmt.Key]string
	overQuota                   map[stmt.Key]world.Overrun
	ownersVersion, quotaVersion uint64        // of the views that those are from
	quotaAt                     time.Duration // as time since boot
	revokedInvites              map[stmt.Key]bool
	admissions                  stmt.ID // of the view that revokedInvites is from
}

// overrunsInterval limits how often quotas are checked, because a check visits every instance.
const overrunsInterval = 10 * time.Second

func (o *observer) refreshCaches(v *crdt.View) {
	if o.owners == nil || o.ownersVersion != v.Version() {
		o.ownersVersion, o.owners = v.Version(), ownerQuotas(v)
	}
	if now := boottime.Now(); o.overQuota == nil || o.quotaVersion != v.Version() && now-o.quotaAt >= overrunsInterval {
		o.quotaVersion, o.quotaAt, o.overQuota = v.Version(), now, quotaOverruns(v, o.self)
	}
	if o.revokedInvites == nil || o.admissions != v.Admissions() {
		o.admissions, o.revokedInvites = v.Admissions(), membership.RevokedInvites(o.State)
	}
}

func (o *observer) isAlive(k stmt.Key) bool { return o.Prober.Live(k) == "alive" }

func (o *observer) observeNode() observation {
	v := o.State.View()
	o.refreshCaches(v)
	s := observation{
		state: v, view: v, specs: v, owners: o.owners, overQuota: o.overQuota, revokedInvites: o.revokedInvites, nodeName: v.ShowNode,
		deciding: o.Deciding(), stateUnwritable: o.State.Lag().Behind, peers: len(o.Peers()), dead: o.Prober.Dead(), hasAnswered: o.Prober.Sees,
		voteWriteError: o.Leases.VoteWriteError(), leasesHeld: map[string]bool{}, leaseRefusals: map[string]string{}, twins: map[stmt.Key]string{},
	}
	if at := o.State.Twin(); at != "" {
		s.twins[o.self] = at
	}
	s.yieldedToTwin = wakeup.IsClosed(o.State.YieldedToTwin()) // read after Twin, so that a node that gave way is never reported as still running
	s.removed = wakeup.IsClosed(o.Removed)
	nodes := v.Nodes()
	for _, n := range nodes {
		if n.Twin != "" && n.Key != o.self && !membership.HasOwnKey(nodes, n.Key, n.Twin, o.isAlive) {
			s.twins[n.Key] = n.Twin
		}
		s.nodes = append(s.nodes, n.Key) // sorted by key
	}
	for id, l := range o.Leases.Status() {
		s.leasesHeld[id], s.leaseRefusals[id] = l.Held, l.Reason
	}
	return s
}

const observeInterval = time.Second

// Watch records changes of the node until ctx ends.
func (c *Recorder) Watch(ctx context.Context, n Node) {
	observe := (&observer{Node: n, self: c.cfg.Self}).observeNode
	c.openOutages = c.loadOpenOutages()
	last, at := observe(), boottime.Now()
	ready := false // the node has synchronised at least once
	c.recordPlacements(last, last.deciding)
	last.deciding = false // the history has the synchronisation, also if it came before the first observation
	for range wakeup.Every(ctx, observeInterval) {
		woke := boottime.Now()
		now := observe()
		if now.slept = woke - at; now.slept < boottime.Gap {
			now.slept = 0
		}
		at = boottime.Now()
		c.recordChanges(last, now, at, ready)
		if !ready {
			c.FollowProtected(now.state)
		}
		if last, ready = now, ready || now.deciding; ready {
			c.recordPlacements(now, true)
		}
	}
}

// recordChanges records the differences between two observations. Until ready is true the node is
// still learning about existing nodes, so it does not record them as joining.
func (c *Recorder) recordChanges(last, now observation, at time.Duration, ready bool) {
	switch {
	case now.yieldedToTwin && !last.yieldedToTwin:
		c.Record(history.PastEvent{Kind: kindGaveWay, Text: "stopped making decisions: another host runs with this node's key"})
	case now.yieldedToTwin, now.removed:
	case now.slept > 0:
		c.Record(history.PastEvent{
			Kind: kindUnsynced,
			Text: fmt.Sprintf("was suspended for %s, as when a host sleeps: it makes no decisions until it has synchronised", plan.FormatDuration(now.slept)),
		})
	case now.deciding && !last.deciding && now.peers == 0:
		c.Record(history.PastEvent{Kind: history.KindSynchronised, Text: "is not connected to any other node, and makes decisions alone"})
	case now.deciding && !last.deciding:
		c.Record(history.PastEvent{Kind: history.KindSynchronised, Text: "is synchronised with its peers, and makes decisions"})
	case !now.deciding && last.deciding:
		c.Record(history.PastEvent{Kind: kindUnsynced, Text: "is no longer synchronised, and makes no decisions until it is again"})
	}
	for k, at := range now.twins {
		e := history.PastEvent{Kind: kindKeyTwice, Node: k, Text: "keeps running, but another host runs with its key, at " + membership.DisplayAddr(at)}
		if last.twins[k] != at && !now.yieldedToTwin && !c.isTwinRecorded(e) {
			c.Record(e)
		}
	}
	switch {
	case now.stateUnwritable && !last.stateUnwritable:
		c.Record(history.PastEvent{Kind: kindDiskFull, Text: "cannot write its state, and acknowledges no changes: the disk is full or broken"})
	case !now.stateUnwritable && last.stateUnwritable:
		c.Record(history.PastEvent{Kind: kindDiskFree, Text: "can write its state again"})
	}
	switch {
	case now.voteWriteError != "" && last.voteWriteError == "":
		c.Record(history.PastEvent{Kind: kindDiskFull, Text: "cannot write its lease votes, and grants no leases: " + now.voteWriteError})
	case now.voteWriteError == "" && last.voteWriteError != "":
		c.Record(history.PastEvent{Kind: kindDiskFree, Text: "can write its lease votes again"})
	}
	if now.yieldedToTwin || now.removed {
		now.dead = nil // other nodes are not expected to answer this node
	}
	c.summariseFlaps()
	for k := range now.dead {
		if since, was := last.dead[k]; was {
			now.dead[k] = min(since, now.dead[k]) // probing may have restarted
			if silent := at - now.dead[k]; silent > longOutage {
				c.revealOutage(k, silent)
			}
			continue
		}
		if _, known := c.openOutages[k]; !known {
			c.recordOutageStart(k)
		}
		c.trackOrphans(k, last.view)
	}
	isMissing := func(k stmt.Key, list []stmt.Key) bool {
		_, there := slices.BinarySearchFunc(list, k, stmt.Key.Compare)
		return !there
	}
	for k, since := range last.dead {
		if _, still := now.dead[k]; !still && !isMissing(k, now.nodes) && !now.yieldedToTwin && !now.removed {
			if now.hasAnswered != nil && !now.hasAnswered(k) { // this host slept and has not probed it yet
				c.carryOverOutage(k, at-since)
				continue
			}
			c.recordOutageEnd(k, at-since)
		}
	}
	for k := range c.openOutages {
		if _, dead := now.dead[k]; !dead && now.hasAnswered != nil && now.hasAnswered(k) {
			c.recordOutageEnd(k, 0)
		}
	}
	if ready {
		c.recordNodeChanges(last.specs, now.specs)
		for _, k := range now.nodes {
			if isMissing(k, last.nodes) && k != c.cfg.Self {
				c.Record(history.PastEvent{Kind: history.KindNodeJoined, Node: k, Text: "joined the network"})
			}
		}
		for _, k := range last.nodes {
			if isMissing(k, now.nodes) && k != c.cfg.Self {
				show := last.nodeName
				if show == nil {
					show = c.NodeName
				}
				c.recordWithNames(history.PastEvent{Kind: history.KindNodeLeft, Node: k, NodeName: show(k), Text: "was removed from the network"}, show)
				c.trackVacatedSlots(last.view, k, show(k))
			}
		}
		c.recordOwnerChanges(last.owners, now.owners)
		c.recordRevokedTickets(last.revokedInvites, now.revokedInvites)
		c.recordSpecChanges(last, now)
		c.recordQuotaOverruns(last.overQuota, now.overQuota)
	}
	c.recordTakeovers(now, at)
	c.mu.Lock()
	c.lastView = now.view
	c.mu.Unlock()
	c.recordLeaseChanges(last.leasesHeld, now, at)
}

// recordLeaseChanges records the leases that this node has lost or regained.
func (c *Recorder) recordLeaseChanges(last map[string]bool, now observation, at time.Duration) {
	report := func(id, kind, format string, args ...any) {
		r := c.cfg.Replica(appspec.VMID(id, 0))
		e := replicaEvent(r)
		e.Kind, e.Text = kind, fmt.Sprintf(format, append([]any{replicaName(r)}, args...)...)
		c.cfg.Logger.Warn("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name)
		c.Record(e)
	}
	for id := range c.leaseLostAt {
		if _, wanted := now.leasesHeld[id]; !wanted {
			delete(c.leaseLostAt, id)
		}
	}
	for id, held := range now.leasesHeld {
		since, lost := c.leaseLostAt[id]
		switch {
		case held && lost:
			delete(c.leaseLostAt, id)
			report(id, kindLeaseBack, "regained the lease of %s after %s: its VM resumes", plan.FormatDuration(at-since))
		case !held && last[id]:
			c.leaseLostAt[id] = at
			why := ""
			if r := now.leaseRefusals[id]; r != "" {
				why = " (" + r + ")"
			}
			report(id, kindLeaseLost, "lost the lease of %s: its VM pauses until a majority of the voters grants the lease again%s", why)
		}
	}
}

// recordNodeChanges records changes in the records of other nodes, because their own history is
// unavailable while they are down.
func (c *Recorder) recordNodeChanges(last, now specView) {
	if last == nil || now == nil || last.Version() == now.Version() {
		return
	}
	before := map[stmt.Key]crdt.Node{}
	for _, n := range last.Nodes() {
		before[n.Key] = n
	}
	for _, n := range now.Nodes() {
		was, known := before[n.Key]
		if !known || n.Key == c.cfg.Self || n.Twin != "" { // the records of twins contradict each other
			continue
		}
		if was.Version != n.Version {
			c.Record(history.PastEvent{Kind: kindVersion, Node: n.Key, Text: fmt.Sprintf("runs formd %s (was %s)", n.Version, was.Version)})
		}
		if what := nodeChanges(was, n); what != "" {
			c.Record(history.PastEvent{Kind: kindConfig, Node: n.Key, Text: "changed its configuration: " + what})
		}
		switch {
		case n.Draining && !was.Draining:
			c.Record(history.PastEvent{Kind: history.KindDraining, Node: n.Key, Text: drainingText})
		case !n.Draining && was.Draining:
			c.Record(history.PastEvent{Kind: history.KindNotDraining, Node: n.Key, Text: notDrainingText})
		}
		switch full, before := nodelabel.Unwritable(n.Labels), nodelabel.Unwritable(was.Labels); {
		case full && !before:
			c.Record(history.PastEvent{
				Kind: kindDiskFull, Node: n.Key, Text: nodelabel.DescribeUnwritable(n.Labels) + ": it acknowledges no changes, or grants no leases",
			})
		case !full && before:
			c.Record(history.PastEvent{Kind: kindDiskFree, Node: n.Key, Text: "can write to its disk again"})
		}
	}
}

// nodeChanges describes the configured fields that differ between two records of a node. It omits
// the disk, because the offer follows the free space.
func nodeChanges(was, is crdt.Node) string {
	var out []string
	changed := func(what, before, after string) {
		if before != after {
			out = append(out, fmt.Sprintf("%s %s (was %s)", what, cmp.Or(after, "none"), cmp.Or(before, "none")))
		}
	}
	changed("name", was.Name, is.Name)
	changed("cpus", fmt.Sprint(was.Total.CPUs), fmt.Sprint(is.Total.CPUs))
	changed("memory", config.Size(was.Total.Memory).String(), config.Size(is.Total.Memory).String())
	changed("region", was.Region, is.Region)
	changed("accel", was.Accel, is.Accel)
	changed("label", labelText(was.Labels), labelText(is.Labels))
	changed("accept", api.DescribeAcceptLabel(was.Labels[nodelabel.Accept]), api.DescribeAcceptLabel(is.Labels[nodelabel.Accept]))
	return strings.Join(out, ", ")
}

// labelText formats the labels that the operator set, without formd's own.
func labelText(labels map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if !strings.HasPrefix(k, "formd.") {
			out = append(out, k+"="+labels[k])
		}
	}
	return strings.Join(out, " ")
}
