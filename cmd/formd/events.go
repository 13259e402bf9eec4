package main

import (
	"cmp"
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

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/eventlog"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/store/whole"
)

// Kinds of events. Package plan defines the kinds of placement decisions.
const (
	kindStart        = history.KindFormdStarted
	kindStop         = history.KindFormdStopped
	kindConfig       = "configuration-changed"
	kindVersion      = "version-changed"
	kindVMStarted    = "vm-started"
	kindVMEnded      = "vm-ended"
	kindVMFailed     = "vm-not-started"
	kindRebooted     = "vm-rebooted"
	kindSecrets      = "secrets-changed"
	kindDiskBack     = "disk-back"
	kindRestored     = "restored"
	kindBridged      = "vm-on-bridge"
	kindUnbridged    = "vm-not-on-bridge"
	kindPortBlocked  = "port-blocked"
	kindNotLimited   = "vm-not-limited"
	kindNodeDead     = history.KindNodeDead
	kindNodeAlive    = history.KindNodeAlive
	kindNodeJoined   = history.KindNodeJoined
	kindNodeLeft     = history.KindNodeLeft
	kindSynced       = history.KindSynchronised
	kindUnsynced     = "not-synchronised"
	kindDiskFull     = "disk-full"
	kindDiskFree     = "disk-free"
	kindLeaseLost    = "lease-lost"
	kindLeaseBack    = "lease-back"
	kindGaveWay      = "gave-way"
	kindKeyTwice     = "key-used-twice"
	kindRemoved      = "taken-out"
	kindClocksDiffer = "clocks-differ"
	kindClocksAgree  = "clocks-agree"
	kindDraining     = history.KindDraining
	kindNotDraining  = history.KindNotDraining
	kindOwnerJoined  = "owner-joined"
	kindOwnerLeft    = "owner-left"
	kindQuota        = "quota-changed"
)

const (
	drainingText    = "is draining: other nodes take over its replicas"
	notDrainingText = "accepts replicas again"
)

// eventRecorder writes what happens on this node to its history and its log, and counts it.
type eventRecorder struct {
	self    stmt.Key
	name    string // of this node; may be empty
	log     *slog.Logger
	history *eventlog.Log
	now     func() time.Time
	replica func(vm string) reconcile.Replica
	repeats *repeatLimiter
	names   *atomic.Pointer[func(stmt.Key) string] // formats node names; while it is nil, keys are shown

	orphans     map[plan.Slot]orphan     // this and the next three fields belong to the watch goroutine
	leaseLostAt map[string]time.Duration // when each instance's lease was lost, as time since boot
	openOutages outages                  // nodes that have not answered since formd started or woke
	flaps       map[stmt.Key]*flap

	placementLog  *eventlog.Log
	placements    eventlog.Placements // this and the next two fields belong to the watch goroutine
	hasPlacements bool                // placements has seen a view
	hasCaughtUp   bool                // and one from after the first synchronisation

	mu            sync.Mutex
	takeovers     uint64
	vmEnds        map[fogvm.Cause]uint64
	suppressedVMs map[string]bool      // VMs whose last end was not recorded, so their next start is not either
	lastView      claimView            // the view of the last comparison; may be nil
	vacant        map[plan.Slot]string // replicas of a removed node, with that node's name
}

func (c *eventRecorder) nodeName(k stmt.Key) string {
	shown := k.Short()
	if c.names != nil {
		if show := c.names.Load(); show != nil {
			shown = (*show)(k)
		}
	}
	if k == c.self && !strings.HasPrefix(shown, c.name) {
		// The state is not open yet, or its record for this key is missing or is a twin's.
		return c.name
	}
	return shown
}

// record adds an event to the history. It prefixes the text with the name of the event's node,
// which defaults to this node.
func (c *eventRecorder) record(e history.PastEvent) { c.recordWithNames(e, c.nodeName) }

func (c *eventRecorder) recordWithNames(e history.PastEvent, show func(stmt.Key) string) {
	e.Time = c.now().UTC().Truncate(time.Millisecond)
	if e.Node.IsZero() {
		e.Node = c.self
	}
	e.Text = show(e.Node) + " " + e.Text
	c.history.Add(e)
}

// isTwinRecorded reports whether the history has this twin event from the last hour. A node keeps
// publishing its twin for a while, even across a restart.
func (c *eventRecorder) isTwinRecorded(e history.PastEvent) bool {
	since := c.now().Add(-time.Hour)
	found, _, _ := c.history.Select(0, func(o *history.PastEvent) bool {
		return o.Kind == e.Kind && o.Node == e.Node && strings.HasSuffix(o.Text, e.Text) && o.Time.After(since)
	})
	return len(found) > 0
}

func replicaEvent(r reconcile.Replica) history.PastEvent {
	return history.PastEvent{Instance: r.Instance, Name: r.Name, Owner: r.Owner, Slot: r.Slot}
}

func replicaName(r reconcile.Replica) string {
	return fmt.Sprintf("%s/%d", cmp.Or(r.Name, r.Instance), r.Slot)
}

// recordDecision records a decision of the planner.
func (c *eventRecorder) recordDecision(d plan.Decision, r reconcile.Replica) {
	if d.Change == plan.TookOver {
		c.mu.Lock()
		c.takeovers++
		c.mu.Unlock()
	}
	if d.Reason == "" && d.Other.IsZero() && (d.Change == plan.Started || d.Change == plan.Asked) {
		if node := c.formerNode(d.Slot); node != "" {
			d.Reason = node + ", which ran it, was removed from the network"
		}
	}
	e := replicaEvent(r)
	e.Kind, e.Text = string(d.Change), d.Text(replicaName(r), boottime.Now(), c.nodeName)
	c.log.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "change", e.Kind)
	c.record(e)
}

// recordVMEvent records an event of a VM. A requested stop is only counted, because the decision
// behind it is already recorded.
func (c *eventRecorder) recordVMEvent(v fogvm.Event) {
	if v.Kind == fogvm.Ended {
		c.mu.Lock()
		c.vmEnds[v.Cause]++
		c.mu.Unlock()
	}
	if v.Cause == fogvm.CauseAsked {
		return
	}
	r := c.replica(v.ID)
	e, retry := replicaEvent(r), ""
	if v.Retry > 0 {
		retry = fmt.Sprintf("; it starts again in %s", v.Retry.Round(time.Second))
	}
	switch v.Kind {
	case fogvm.Started:
		e.Kind, e.Text = kindVMStarted, "started the VM of "+replicaName(r)
	case fogvm.NotStarted:
		e.Kind, e.Text = kindVMFailed, fmt.Sprintf("could not start %s: %s%s", replicaName(r), v.Reason, retry)
	case fogvm.Rebooted:
		e.Kind, e.Text = kindRebooted, fmt.Sprintf("saw %s reboot itself", replicaName(r))
	case fogvm.ProgramKilled:
		e.Kind, e.Text = history.KindProgramKilled, fmt.Sprintf("killed the program of %s: %s", replicaName(r), v.Reason)
	case fogvm.NewSecrets:
		e.Kind, e.Text = kindSecrets, fmt.Sprintf("gave %s its changed secrets: %s", replicaName(r), v.Reason)
	case fogvm.DiskRestored:
		e.Kind, e.Text = kindDiskBack, fmt.Sprintf("runs %s with the disk that it had here until %s", replicaName(r), v.Reason)
	case fogvm.VolumesRestored:
		e.Kind, e.Text = kindRestored, "restored the volumes of "+replicaName(r)
	case fogvm.OnBridge:
		e.Kind, e.Text = kindBridged, fmt.Sprintf("connected %s to its bridge, at %s", replicaName(r), v.Reason)
	case fogvm.PortBlocked:
		e.Kind, e.Text = kindPortBlocked, fmt.Sprintf("refused a connection of %s to %s: its operator has closed that port for the guests of other owners", replicaName(r), v.Reason)
	case fogvm.NotLimited:
		e.Kind, e.Text = kindNotLimited, fmt.Sprintf("cannot limit %s or log its flows until its VM restarts, because an older version started it", replicaName(r))
	case fogvm.NotOnBridge:
		e.Kind, e.Text = kindUnbridged, fmt.Sprintf("has no address on its bridge for %s: %s", replicaName(r), v.Reason)
	default:
		e.Kind, e.Text = kindVMEnded, fmt.Sprintf("lost the VM of %s: %s%s", replicaName(r), cmp.Or(v.Reason, "no reason is known"), retry)
	}
	missed, report := 0, true
	c.mu.Lock()
	suppressed := c.suppressedVMs[v.ID]
	c.mu.Unlock()
	if v.Kind == fogvm.Started {
		report = !suppressed
	} else if v.Kind != fogvm.ProgramKilled { // each follows a stop, and form looks for it
		missed, report = c.repeats.shouldReportBurst(e.Kind + v.ID + v.Reason)
	}
	c.mu.Lock()
	delete(c.suppressedVMs, v.ID)
	if !report && v.Kind != fogvm.Started {
		c.suppressedVMs[v.ID] = true
	}
	c.mu.Unlock()
	if !report {
		return
	}
	if missed > 1 {
		e.Text += fmt.Sprintf(" (%d times since the last report)", missed)
	}
	switch v.Kind {
	case fogvm.Started:
	case fogvm.OnBridge, fogvm.PortBlocked, fogvm.Rebooted, fogvm.NewSecrets, fogvm.DiskRestored, fogvm.VolumesRestored:
		c.log.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot)
	default:
		c.log.Warn("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "cause", v.Cause)
	}
	c.record(e)
}

// counts returns the number of takeovers, and of VM ends by cause, since formd started.
func (c *eventRecorder) counts() (takeovers uint64, ends map[fogvm.Cause]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ends = map[fogvm.Cause]uint64{}
	for _, cause := range fogvm.Causes {
		ends[cause] = c.vmEnds[cause]
	}
	return c.takeovers, ends
}

// recordClockSkew records that a peer's clock differs from this host's, or agrees again.
func (c *eventRecorder) recordClockSkew(p peer.ID, here, there string, differ bool) {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return // no node has such a key
	}
	e := history.PastEvent{Kind: kindClocksDiffer, Node: k, Text: fmt.Sprintf("disagrees with %s about the time: its clock shows %s, and the clock of %s shows %s", c.nodeName(c.self), there, c.nodeName(c.self), here)}
	if !differ {
		e.Kind, e.Text = kindClocksAgree, fmt.Sprintf("agrees with %s about the time again", c.nodeName(c.self))
	}
	c.record(e)
}

// recordStart records an unclean end of the last run, the start of this run, and changes to the
// configuration. settings is the file that keeps the configuration for the next comparison.
func (c *eventRecorder) recordStart(version string, cfg config.Config, settings string) {
	found, _, _ := c.history.Select(0, func(e *history.PastEvent) bool { return e.Kind == kindStart || e.Kind == kindStop })
	if n := len(found); n > 0 && found[n-1].Kind == kindStart {
		c.record(history.PastEvent{Kind: kindStop, Text: "did not shut down cleanly: formd crashed or was killed, or the host lost power"})
	}
	c.record(history.PastEvent{Kind: kindStart, Text: "started formd " + version})
	changed, err := changedSettings(cfg, settings)
	if err != nil {
		c.log.Warn("cannot compare the configuration with that of the last start", "err", err)
	}
	if len(changed) > 0 {
		text := "changed its configuration since the last start: " + strings.Join(changed, ", ")
		c.log.Info("this node " + text)
		c.record(history.PastEvent{Kind: kindConfig, Text: text, OperatorOnly: true})
	}
}

// recordDrain records that the operator has begun or ended a drain.
func (c *eventRecorder) recordDrain(draining bool) {
	e := history.PastEvent{Kind: kindNotDraining, Text: notDrainingText}
	if draining {
		e = history.PastEvent{Kind: kindDraining, Text: drainingText}
	}
	c.log.Info("this node " + e.Text)
	c.record(e)
}

// recordFailedStart records why formd could not start. The error may quote the configuration, so
// only the operator sees the event.
func (c *eventRecorder) recordFailedStart(err error) {
	c.record(history.PastEvent{Kind: kindStop, Text: "could not start formd: " + strings.ReplaceAll(err.Error(), "\n", "; "), OperatorOnly: true})
}

// recordStop records the signal or the error that ends formd.
func (c *eventRecorder) recordStop(cause, err error) {
	var s *signalError
	text := "stopped formd"
	switch {
	case err != nil:
		text += ": " + err.Error()
	case errors.As(cause, &s):
		text += ": it received " + s.signalName()
	case errors.Is(cause, errHostShutdown):
		text += ": " + cause.Error()
	}
	c.record(history.PastEvent{Kind: kindStop, Text: text})
}

// changedSettings compares cfg with the configuration saved at path, and then saves cfg there. It
// leaves out the ticket, which is a secret.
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
		if old, known := was[key]; known && fmt.Sprint(old) != fmt.Sprint(v) { // a new setting is not a change
			out = append(out, fmt.Sprintf("%s %s (was %s)", key, cmp.Or(fmt.Sprint(v), "none"), cmp.Or(fmt.Sprint(old), "none")))
		}
	}
	slices.Sort(out)
	return out, whole.Write(path, text, 0o600)
}
