package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/pelletier/go-toml/v2"

	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
	"github.com/formthefog/formation/store/whole"
)

// Kinds of events beside those of package plan's decisions.
const (
	kindStart      = "formd-started"
	kindStop       = "formd-stopped"
	kindConfig     = "configuration-changed"
	kindVersion    = "version-changed"
	kindVMStarted  = "vm-started"
	kindVMEnded    = "vm-ended"
	kindVMFailed   = "vm-not-started"
	kindRebooted   = "vm-rebooted"
	kindSecrets    = "secrets-changed"
	kindDiskBack   = "disk-back"
	kindBridged    = "vm-on-bridge"
	kindUnbridged  = "vm-not-on-bridge"
	kindNodeDead   = "node-dead"
	kindNodeAlive  = "node-alive"
	kindNodeJoined = "node-joined"
	kindNodeLeft   = "node-left"
	kindSynced     = "synchronised"
	kindUnsynced   = "not-synchronised"
	kindDiskFull   = "disk-full"
	kindDiskFree   = "disk-free"
	kindLeaseLost  = "lease-lost"
	kindLeaseBack  = "lease-back"
	kindGaveWay    = "gave-way"
	kindKeyTwice   = "key-used-twice"
	kindTakenOut   = "taken-out"
	kindClocks     = "clocks-differ"
	kindClocksSame = "clocks-agree"
	kindDrains     = "draining"
	kindDrained    = "not-draining"
	kindOwnerIn    = "owner-joined"
	kindOwnerOut   = "owner-left"
	kindQuota      = "quota-changed"
)

const (
	drains  = "drains: others take its replicas"
	drained = "takes replicas again"
)

// chronicle puts what happens on this node into its history and its log, and counts it.
type chronicle struct {
	self    stmt.Key
	name    string // of this machine; empty: it has none
	log     *slog.Logger
	past    *history.Log
	now     func() time.Time
	replica func(vm string) reconcile.Replica
	repeats *repeats
	names   *atomic.Pointer[func(stmt.Key) string] // of nodes; nil: they are shown by their keys

	orphans   map[plan.Slot]orphan     // only watch touches it
	leaseless map[string]time.Duration // since when an instance's lease is lost; as orphans
	silent    silences                 // not heard of since this start; as orphans
	flaps     map[stmt.Key]*flap       // as orphans

	mu        sync.Mutex
	takeovers uint64
	ends      map[fogvm.Cause]uint64
	hushed    map[string]bool      // VMs whose last end was not told: neither is the start after it
	seen      claimView            // as compare saw it last; nil: it follows no replicas
	vacant    map[plan.Slot]string // replicas of nodes that left the network, and the names of these
}

// show names a node to people.
func (c *chronicle) show(k stmt.Key) string {
	shown := k.Short()
	if c.names != nil {
		if show := c.names.Load(); show != nil {
			shown = (*show)(k)
		}
	}
	if k == c.self && !strings.HasPrefix(shown, c.name) {
		// The state is not open yet, or has no register of this node, or that of a copy.
		return c.name
	}
	return shown
}

// keep puts an event into the history. Its text continues the name of its node; without
// one, of this node.
func (c *chronicle) keep(e history.PastEvent) { c.keepOf(e, c.show) }

// keepOf is keep with other names of nodes.
func (c *chronicle) keepOf(e history.PastEvent, show func(stmt.Key) string) {
	e.Time = c.now().UTC().Truncate(time.Millisecond)
	if e.Node.IsZero() {
		e.Node = c.self
	}
	e.Text = show(e.Node) + " " + e.Text
	c.past.Add(e)
}

// knownTwin says whether the history tells already that a copy of a node runs there: the
// node says so for a while, and after a restart too.
func (c *chronicle) knownTwin(e history.PastEvent) bool {
	since := c.now().Add(-time.Hour)
	found, _, _ := c.past.Select(0, func(o *history.PastEvent) bool {
		return o.Kind == e.Kind && o.Node == e.Node && strings.HasSuffix(o.Text, e.Text) && o.Time.After(since)
	})
	return len(found) > 0
}

func of(r reconcile.Replica) history.PastEvent {
	return history.PastEvent{Instance: r.Instance, Name: r.Name, Owner: r.Owner, Slot: r.Slot}
}

// nameOf shows a replica to people.
func nameOf(r reconcile.Replica) string {
	name := r.Name
	if name == "" {
		name = r.Instance
	}
	return fmt.Sprintf("%s/%d", name, r.Slot)
}

// decided is told what the planner has decided.
func (c *chronicle) decided(d plan.Decision, r reconcile.Replica) {
	if d.Change == plan.TookOver {
		c.mu.Lock()
		c.takeovers++
		c.mu.Unlock()
	}
	if d.Reason == "" && d.Other.IsZero() && (d.Change == plan.Started || d.Change == plan.Asked) {
		if node := c.formerNode(d.Slot); node != "" {
			d.Reason = node + ", which ran it, was taken out of the network"
		}
	}
	e := of(r)
	e.Kind, e.Text = string(d.Change), d.Text(nameOf(r), boottime.Now(), c.show)
	c.log.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "change", e.Kind)
	c.keep(e)
}

// machine is told what happens to VMs. An end that was asked for is counted alone: the
// decision behind it has been told.
func (c *chronicle) machine(v fogvm.Event) {
	if v.What == fogvm.Ended {
		c.mu.Lock()
		c.ends[v.Cause]++
		c.mu.Unlock()
	}
	if v.Cause == fogvm.CauseAsked {
		return
	}
	r := c.replica(v.ID)
	e, retry := of(r), ""
	if v.Retry > 0 {
		retry = fmt.Sprintf("; it starts again in %s", v.Retry.Round(time.Second))
	}
	switch v.What {
	case fogvm.Began:
		e.Kind, e.Text = kindVMStarted, "started the machine of "+nameOf(r)
	case fogvm.NotStarted:
		e.Kind, e.Text = kindVMFailed, fmt.Sprintf("could not start %s: %s%s", nameOf(r), v.Reason, retry)
	case fogvm.Rebooted:
		e.Kind, e.Text = kindRebooted, fmt.Sprintf("saw %s reboot, by its own wish", nameOf(r))
	case fogvm.NewSecrets:
		e.Kind, e.Text = kindSecrets, fmt.Sprintf("gave %s its changed secrets: %s", nameOf(r), v.Reason)
	case fogvm.DiskBack:
		e.Kind, e.Text = kindDiskBack, fmt.Sprintf("runs %s with the disk that it had here until %s", nameOf(r), v.Reason)
	case fogvm.OnBridge:
		e.Kind, e.Text = kindBridged, fmt.Sprintf("has %s on its bridge, at %s", nameOf(r), v.Reason)
	case fogvm.NotOnBridge:
		e.Kind, e.Text = kindUnbridged, fmt.Sprintf("has no address on its bridge for %s: %s", nameOf(r), v.Reason)
	default:
		reason := v.Reason
		if reason == "" {
			reason = "no reason is known"
		}
		e.Kind, e.Text = kindVMEnded, fmt.Sprintf("lost the machine of %s: %s%s", nameOf(r), reason, retry)
	}
	missed, tell := 0, true
	c.mu.Lock()
	hushed := c.hushed[v.ID]
	c.mu.Unlock()
	if v.What == fogvm.Began {
		tell = !hushed
	} else {
		missed, tell = c.repeats.few(e.Kind + v.ID + v.Reason)
	}
	c.mu.Lock()
	delete(c.hushed, v.ID)
	if !tell && v.What != fogvm.Began {
		c.hushed[v.ID] = true
	}
	c.mu.Unlock()
	if !tell {
		return
	}
	if missed > 1 {
		e.Text += fmt.Sprintf(" (%d times since this was last said)", missed)
	}
	switch v.What {
	case fogvm.Began:
	case fogvm.OnBridge, fogvm.Rebooted, fogvm.NewSecrets, fogvm.DiskBack:
		c.log.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot)
	default:
		c.log.Warn("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "cause", v.Cause)
	}
	c.keep(e)
}

// counts are the takeovers, and the ends of VMs by cause, since the start.
func (c *chronicle) counts() (takeovers uint64, ends map[fogvm.Cause]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ends = map[fogvm.Cause]uint64{}
	for _, cause := range fogvm.Causes {
		ends[cause] = c.ends[cause]
	}
	return c.takeovers, ends
}

// clocks tells that the clock of a peer differs from this machine's, or does no more.
func (c *chronicle) clocks(p peer.ID, here, there string, differ bool) {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return // no node has such a key
	}
	e := history.PastEvent{Kind: kindClocks, Node: k, Text: fmt.Sprintf("has another time than %s: its clock says %s, that of %s %s", c.show(c.self), there, c.show(c.self), here)}
	if !differ {
		e.Kind, e.Text = kindClocksSame, fmt.Sprintf("has the same time as %s again", c.show(c.self))
	}
	c.keep(e)
}

// started tells how the last run ended, that this one has begun, and what is
// configured otherwise. settings is where the configuration is kept for the next start.
func (c *chronicle) started(version string, cfg config.Config, settings string) {
	found, _, _ := c.past.Select(0, func(e *history.PastEvent) bool { return e.Kind == kindStart || e.Kind == kindStop })
	if n := len(found); n > 0 && found[n-1].Kind == kindStart {
		c.keep(history.PastEvent{Kind: kindStop, Text: "had ended without a word: formd crashed or was killed, or the machine lost its power"})
	}
	c.keep(history.PastEvent{Kind: kindStart, Text: "started formd " + version})
	changed, err := changedSettings(cfg, settings)
	if err != nil {
		c.log.Warn("the configuration cannot be compared with that of the last start", "err", err)
	}
	if len(changed) > 0 {
		text := "has another configuration since the last start: " + strings.Join(changed, ", ")
		c.log.Info("this node " + text)
		c.keep(history.PastEvent{Kind: kindConfig, Text: text, Operator: true})
	}
}

// recordDrain records that the operator has begun or ended a drain.
func (c *chronicle) recordDrain(draining bool) {
	e := history.PastEvent{Kind: kindDrained, Text: drained}
	if draining {
		e = history.PastEvent{Kind: kindDrains, Text: drains}
	}
	c.log.Info("this node " + e.Text)
	c.keep(e)
}

// failedToStart records why formd ends before it has served. The error may quote the
// configuration, so only the operator sees it.
func (c *chronicle) failedToStart(err error) {
	c.keep(history.PastEvent{Kind: kindStop, Text: "could not start formd: " + strings.ReplaceAll(err.Error(), "\n", "; "), Operator: true})
}

// stopped tells why formd ends: a signal, or an error.
func (c *chronicle) stopped(cause, err error) {
	var s *signalError
	text := "stopped formd"
	switch {
	case err != nil:
		text += ": " + err.Error()
	case errors.As(cause, &s):
		text += ": it got " + s.name()
	}
	c.keep(history.PastEvent{Kind: kindStop, Text: text})
}

// changedSettings compares a configuration with the one kept at path, and keeps it
// there. Secrets are left out.
func changedSettings(cfg config.Config, path string) ([]string, error) {
	cfg.Join = ""
	text, err := config.Encode(cfg)
	if err != nil {
		return nil, err
	}
	before, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, whole.Write(path, text, 0o600)
	}
	if err != nil || string(before) == string(text) {
		return nil, err
	}
	var was, is map[string]any
	if err := errors.Join(toml.Unmarshal(before, &was), toml.Unmarshal(text, &is)); err != nil {
		return nil, errors.Join(err, whole.Write(path, text, 0o600))
	}
	var out []string
	for key, v := range is {
		if old, known := was[key]; known && fmt.Sprint(old) != fmt.Sprint(v) { // else the setting is new
			out = append(out, fmt.Sprintf("%s %s (was %s)", key, orNone(fmt.Sprint(v)), orNone(fmt.Sprint(old))))
		}
	}
	slices.Sort(out)
	return out, whole.Write(path, text, 0o600)
}

// sight is what a chronicle compares from one look to the next.
type sight struct {
	deciding, behind, gaveWay bool
	takenOut                  bool                       // standing tells of it
	unkept                    string                     // why votes on leases are not written; empty: they are
	slept                     time.Duration              // before this look: the machine, or formd
	peers                     int                        // that this node is connected to
	dead                      map[stmt.Key]time.Duration // since when, since boot
	sees                      func(stmt.Key) bool        // whether a node was heard of; nil: nobody was
	nodes                     []stmt.Key                 // sorted
	held                      map[string]bool            // leases, by instance
	refusals                  map[string]string          // why one of them is not held
	twins                     map[stmt.Key]string        // where a second machine runs with the key of a node
	owners                    map[stmt.Key]string        // with their quotas
	tickets                   map[stmt.Key]bool          // that were revoked
	over                      map[stmt.Key]plan.Overrun  // owners that want more than their quotas allow
	wishes                    wishView                   // nil: what owners want is not followed
	view                      claimView                  // nil: replicas on other nodes are not followed
	show                      func(stmt.Key) string      // names of nodes; nil: those of the chronicle
}

// sightEvery is how often the chronicle looks.
const sightEvery = time.Second

// watch tells what changes on the node, until ctx ends.
func (c *chronicle) watch(ctx context.Context, look func() sight) {
	tick := time.NewTicker(sightEvery)
	defer tick.Stop()
	c.silent = c.silencesBefore()
	last, at := look(), boottime.Now()
	ready := false // the node has known the others of its network
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		woke := boottime.Now()
		now := look()
		if now.slept = woke - at; now.slept < boottime.Gap {
			now.slept = 0
		}
		at = boottime.Now()
		c.compare(last, now, at, ready)
		last, ready = now, ready || now.deciding
	}
}

// compare tells what differs between two looks. Before the node was ready once it has
// yet to learn who the others are: none of them joins.
func (c *chronicle) compare(last, now sight, at time.Duration, ready bool) {
	switch {
	case now.gaveWay && !last.gaveWay:
		c.keep(history.PastEvent{Kind: kindGaveWay, Text: "decides nothing any more: another machine runs with this node's key"})
	case now.gaveWay, now.takenOut:
	case now.slept > 0:
		c.keep(history.PastEvent{Kind: kindUnsynced, Text: fmt.Sprintf("stood still for %s, as a machine that sleeps does: it decides nothing until it has synchronised", plan.Lasting(now.slept))})
	case now.deciding && !last.deciding && now.peers == 0:
		c.keep(history.PastEvent{Kind: kindSynced, Text: "is connected to no other node, and decides alone"})
	case now.deciding && !last.deciding:
		c.keep(history.PastEvent{Kind: kindSynced, Text: "is synchronised with its peers, and decides"})
	case !now.deciding && last.deciding:
		c.keep(history.PastEvent{Kind: kindUnsynced, Text: "has lost synchronisation, and decides nothing until it has it again"})
	}
	for k, at := range now.twins {
		e := history.PastEvent{Kind: kindKeyTwice, Node: k, Text: "goes on, and another machine runs with its key, at " + place(at)}
		if last.twins[k] != at && !now.gaveWay && !c.knownTwin(e) {
			c.keep(e)
		}
	}
	switch {
	case now.behind && !last.behind:
		c.keep(history.PastEvent{Kind: kindDiskFull, Text: "cannot write its state, and acknowledges nothing: the disk is full or broken"})
	case !now.behind && last.behind:
		c.keep(history.PastEvent{Kind: kindDiskFree, Text: "can write its state again"})
	}
	switch {
	case now.unkept != "" && last.unkept == "":
		c.keep(history.PastEvent{Kind: kindDiskFull, Text: "cannot write its votes on leases, and grants none: " + now.unkept})
	case now.unkept == "" && last.unkept != "":
		c.keep(history.PastEvent{Kind: kindDiskFree, Text: "can write its votes on leases again"})
	}
	if now.gaveWay || now.takenOut {
		now.dead = nil // that nobody answers this node is as it should be
	}
	c.summariseFlaps()
	for k := range now.dead {
		if since, was := last.dead[k]; was {
			now.dead[k] = min(since, now.dead[k]) // probes may have begun anew
			c.staysSilent(k, at-now.dead[k])
			continue
		}
		if _, known := c.silent[k]; !known {
			c.fellSilent(k)
		}
		c.orphaned(k, last.view)
	}
	gone := func(k stmt.Key, list []stmt.Key) bool {
		_, there := slices.BinarySearchFunc(list, k, stmt.Key.Compare)
		return !there
	}
	for k, since := range last.dead {
		if _, still := now.dead[k]; !still && !gone(k, now.nodes) && !now.gaveWay && !now.takenOut {
			if now.sees != nil && !now.sees(k) { // this machine slept, and has yet to ask
				c.stillSilent(k, at-since)
				continue
			}
			c.answered(k, at-since)
		}
	}
	for k := range c.silent {
		if _, dead := now.dead[k]; !dead && now.sees != nil && now.sees(k) {
			c.answered(k, 0)
		}
	}
	if ready {
		c.neighbours(last.wishes, now.wishes)
		for _, k := range now.nodes {
			if gone(k, last.nodes) && k != c.self {
				c.keep(history.PastEvent{Kind: kindNodeJoined, Node: k, Text: "joined the network"})
			}
		}
		for _, k := range last.nodes {
			if gone(k, now.nodes) && k != c.self {
				show := last.show
				if show == nil {
					show = c.show
				}
				c.keepOf(history.PastEvent{Kind: kindNodeLeft, Node: k, Text: "was taken out of the network"}, show)
				c.vacated(last.view, k, show(k))
			}
		}
		c.admitted(last.owners, now.owners)
		c.ticketsOut(last.tickets, now.tickets)
		c.wished(last, now)
		c.bounded(last.over, now.over)
	}
	c.adopted(now, at)
	c.mu.Lock()
	c.seen = now.view
	c.mu.Unlock()
	c.leased(last.held, now, at)
}

// leased tells of leases of this node that are lost, and of those that it has again. They
// are by instance; false: the node asks for one and does not have it.
func (c *chronicle) leased(last map[string]bool, now sight, at time.Duration) {
	tell := func(id, kind, format string, args ...any) {
		r := c.replica(plan.VMID(id, 0))
		e := of(r)
		e.Kind, e.Text = kind, fmt.Sprintf(format, append([]any{nameOf(r)}, args...)...)
		c.log.Warn("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name)
		c.keep(e)
	}
	for id := range c.leaseless {
		if _, wanted := now.held[id]; !wanted {
			delete(c.leaseless, id)
		}
	}
	for id, held := range now.held {
		since, lost := c.leaseless[id]
		switch {
		case held && lost:
			delete(c.leaseless, id)
			tell(id, kindLeaseBack, "has the lease of %s again, after %s: its machine goes on", plan.Lasting(at-since))
		case !held && last[id]:
			if c.leaseless == nil {
				c.leaseless = map[string]time.Duration{}
			}
			c.leaseless[id] = at
			why := ""
			if r := now.refusals[id]; r != "" {
				why = " (" + r + ")"
			}
			tell(id, kindLeaseLost, "lost the lease of %s: its machine pauses until most voters grant it again%s", why)
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// sight looks at the node.
func (d *formd) sight() sight {
	v := d.state.View()
	s := sight{
		view: v, wishes: v, owners: d.owners.of(v), show: v.ShowNode,
		deciding: d.rec.Deciding(), behind: d.state.Lag().Behind, peers: len(d.node.Peers()), dead: d.prober.Dead(), sees: d.prober.Sees, unkept: d.leases.Unkept(), held: map[string]bool{}, refusals: map[string]string{}, twins: map[stmt.Key]string{},
	}
	s.over, s.tickets = d.bounds.of(v, d.id.self(), d.state)
	if at := d.state.Twin(); at != "" {
		s.twins[d.id.self()] = at
	}
	s.gaveWay = isClosed(d.state.GaveWay()) // after Twin: so it is never later news than that
	s.takenOut = isClosed(d.standing.out)
	nodes := v.Nodes()
	for _, n := range nodes {
		if n.Twin != "" && n.Key != d.id.self() && !hasOwnKey(nodes, n.Key, n.Twin, d.hears) {
			s.twins[n.Key] = n.Twin
		}
		s.nodes = append(s.nodes, n.Key) // by key
	}
	for id, l := range d.leases.Status() {
		s.held[id], s.refusals[id] = l.Held, l.Reason
	}
	return s
}
