// Package events turns what a node does and sees into the entries of its history, and into lines of its log.
//
// Guarantees: a VM that keeps failing, a node that flaps and a key in a loop cannot fill the history.
//
// Not guaranteed: a change of the swarm that is undone within a second may leave no event.
package events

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

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/node/self/nodelog"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/whole"
)

// Kinds of events. Package plan defines the kinds of placement decisions.
const (
	kindConfig        = "configuration-changed"
	kindVersion       = "version-changed"
	kindVMStarted     = "vm-started"
	kindVMEnded       = "vm-ended"
	kindVMFailed      = "vm-not-started"
	kindRebooted      = "vm-rebooted"
	kindUpgraded      = "vm-upgraded"
	kindSecrets       = "secrets-changed"
	kindDiskBack      = "disk-back"
	kindRestored      = "restored"
	kindBridged       = "vm-on-bridge"
	kindUnbridged     = "vm-not-on-bridge"
	kindEgressRefused = "egress-refused"
	kindWoke          = "woke"
	kindSleepFailed   = "sleep-failed"
	kindExpired       = "expired"
	kindPortBlocked   = "port-blocked"
	kindUnsynced      = "not-synchronised"
	kindDiskFull      = "disk-full"
	kindDiskFree      = "disk-free"
	kindLeaseLost     = "lease-lost"
	kindLeaseBack     = "lease-back"
	kindGaveWay       = "gave-way"
	kindKeyTwice      = "key-used-twice"
	KindRemoved       = "taken-out"
	kindClocksDiffer  = "clocks-differ"
	kindClocksAgree   = "clocks-agree"
	kindOwnerJoined   = "owner-joined"
	kindOwnerLeft     = "owner-left"
	kindQuota         = "quota-changed"
)

const (
	drainingText    = "is draining: other nodes take over its replicas"
	notDrainingText = "accepts replicas again"
)

// Recorder writes what happens on this node to its history and its log, and counts it.
type Recorder struct {
	cfg     Config
	repeats *nodelog.RepeatLimiter

	orphans     map[plan.Slot]orphan     // this and the next three fields belong to the watch goroutine
	leaseLostAt map[string]time.Duration // when each instance's lease was lost, as time since boot
	openOutages outages                  // nodes that have not answered since formd started or woke
	flaps       map[stmt.Key]*flap

	placements    eventlog.Placements // this and the next two fields belong to the watch goroutine
	hasPlacements bool                // placements has seen a view
	hasCaughtUp   bool                // and one from after the first synchronisation

	synchronised atomic.Pointer[crdt.View] // from NoteSynchronised, until recordPlacements takes it

	protected []appspec.Spec // see FollowProtected

	mu            sync.Mutex
	takeovers     uint64
	vmEnds        map[vmhost.Cause]uint64
	suppressedVMs map[string]bool      // VMs whose last end was not recorded, so their next start is not either
	lastView      claimView            // the view of the last comparison; may be nil
	vacant        map[plan.Slot]string // replicas of a removed node, with that node's name
}

// Config has the dependencies of a Recorder.
type Config struct {
	Self       stmt.Key
	Name       string // of this node; may be empty
	History    *eventlog.Log
	Placements *eventlog.Log // for the events about where replicas run
	Replica    func(vm string) reconcile.Replica
	ShowNode   func(stmt.Key) string
	Now        func() time.Time
	Logger     *slog.Logger
}

// New records nothing yet. The caller closes the logs.
func New(c Config) *Recorder {
	return &Recorder{
		cfg: c, repeats: nodelog.NewRepeatLimiter(c.Now), vmEnds: map[vmhost.Cause]uint64{}, suppressedVMs: map[string]bool{},
		orphans: map[plan.Slot]orphan{}, leaseLostAt: map[string]time.Duration{}, openOutages: outages{}, flaps: map[stmt.Key]*flap{},
	}
}

// NodeName returns the name that events use for a node.
func (c *Recorder) NodeName(k stmt.Key) string {
	shown := c.cfg.ShowNode(k)
	if k == c.cfg.Self && !strings.HasPrefix(shown, c.cfg.Name) {
		// The state is not open yet, or its record for this key is missing or is a twin's.
		return c.cfg.Name
	}
	return shown
}

// Record adds an event to the history. It prefixes the text with the name of the event's node,
// which defaults to this node.
func (c *Recorder) Record(e history.PastEvent) { c.recordWithNames(e, c.NodeName) }

func (c *Recorder) recordWithNames(e history.PastEvent, show func(stmt.Key) string) {
	e.Time = c.cfg.Now().UTC().Truncate(time.Millisecond)
	if e.Node.IsZero() {
		e.Node = c.cfg.Self
	}
	e.Text = show(e.Node) + " " + e.Text
	c.cfg.History.Add(e)
}

// isTwinRecorded reports whether the history has this twin event from the last hour. A node keeps
// publishing its twin for a while, even across a restart.
func (c *Recorder) isTwinRecorded(e history.PastEvent) bool {
	since := c.cfg.Now().Add(-time.Hour)
	found, _, _ := c.cfg.History.Select(0, func(o *history.PastEvent) bool {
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

// RecordDecision records a decision of the planner.
func (c *Recorder) RecordDecision(d plan.Decision, r reconcile.Replica) {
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
	e.Kind, e.Text = string(d.Change), d.Text(replicaName(r), boottime.Now(), c.NodeName)
	c.cfg.Logger.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "change", e.Kind)
	c.Record(e)
}

// RecordVMEvent records an event of a VM. A requested stop is only counted, because the decision
// behind it is already recorded.
func (c *Recorder) RecordVMEvent(v vmhost.Event) {
	if v.Kind == vmhost.Ended {
		c.mu.Lock()
		c.vmEnds[v.Cause]++
		c.mu.Unlock()
	}
	if v.Cause == vmhost.CauseAsked {
		return
	}
	r := c.cfg.Replica(v.ID)
	e, retry := replicaEvent(r), ""
	if v.Retry > 0 {
		retry = fmt.Sprintf("; it starts again in %s", v.Retry.Round(time.Second))
	}
	switch v.Kind {
	case vmhost.Started:
		e.Kind, e.Text = kindVMStarted, "started the VM of "+replicaName(r)
	case vmhost.NotStarted:
		e.Kind, e.Text = kindVMFailed, fmt.Sprintf("could not start %s: %s%s", replicaName(r), v.Reason, retry)
	case vmhost.Rebooted:
		e.Kind, e.Text = kindRebooted, fmt.Sprintf("saw %s reboot itself", replicaName(r))
	case vmhost.ProgramKilled:
		e.Kind, e.Text = history.KindProgramKilled, fmt.Sprintf("killed the program of %s: %s", replicaName(r), v.Reason)
	case vmhost.ShimReplaced:
		e.Kind, e.Text = kindUpgraded, fmt.Sprintf("restarts the VM of %s once, with its disks, because a version of formd before bac285a6 started it",
			replicaName(r))
	case vmhost.NewSecrets:
		e.Kind, e.Text = kindSecrets, fmt.Sprintf("gave %s its changed secrets: %s", replicaName(r), v.Reason)
	case vmhost.DiskRestored:
		e.Kind, e.Text = kindDiskBack, fmt.Sprintf("runs %s with the disk that it had here until %s", replicaName(r), v.Reason)
	case vmhost.VolumesRestored:
		e.Kind, e.Text = kindRestored, "restored the volumes of "+replicaName(r)
	case vmhost.OnBridge:
		e.Kind, e.Text = kindBridged, fmt.Sprintf("connected %s to its bridge, at %s", replicaName(r), v.Reason)
	case vmhost.PortBlocked:
		e.Kind, e.Text = kindPortBlocked, fmt.Sprintf("refused a connection of %s to %s: its operator has closed that port for the guests of other owners",
			replicaName(r), v.Reason)
	case vmhost.EgressRefused:
		e.Kind, e.Text = kindEgressRefused, fmt.Sprintf("kept %s from what its egress does not list: %s", replicaName(r), v.Reason)
	case vmhost.Woke:
		e.Kind, e.Text = kindWoke, fmt.Sprintf("woke %s for %s", replicaName(r), v.Reason)
	case vmhost.SleepFailed:
		e.Kind, e.Text = kindSleepFailed, fmt.Sprintf("has trouble with the sleep of %s: %s", replicaName(r), v.Reason)
	case vmhost.LimitReached:
		e.Kind, e.Text = kindLimit, fmt.Sprintf("refuses connections of %s, because its guest has reached %s", replicaName(r), v.Reason)
	case vmhost.BorrowsTooMuch:
		e.Kind, e.Text = kindLimit, fmt.Sprintf("is short of memory, and moves %s if another node has room: it uses more than it has reserved", replicaName(r))
	case vmhost.NotOnBridge:
		e.Kind, e.Text = kindUnbridged, fmt.Sprintf("has no address on its bridge for %s: %s", replicaName(r), v.Reason)
	default:
		e.Kind, e.Text = kindVMEnded, fmt.Sprintf("lost the VM of %s: %s%s", replicaName(r), cmp.Or(v.Reason, "no reason is known"), retry)
	}
	missed, report := 0, true
	c.mu.Lock()
	suppressed := c.suppressedVMs[v.ID]
	c.mu.Unlock()
	if v.Kind == vmhost.Started {
		report = !suppressed
	} else if v.Kind != vmhost.ProgramKilled { // each follows a stop, and form looks for it
		missed, report = c.repeats.ShouldReportBurst(e.Kind + v.ID + v.Reason)
	}
	c.mu.Lock()
	delete(c.suppressedVMs, v.ID)
	if !report && v.Kind != vmhost.Started {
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
	case vmhost.Started:
	case vmhost.OnBridge, vmhost.Woke, vmhost.PortBlocked, vmhost.EgressRefused, vmhost.Rebooted,
		vmhost.ShimReplaced, vmhost.NewSecrets, vmhost.DiskRestored, vmhost.VolumesRestored:
		c.cfg.Logger.Info("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot)
	default:
		c.cfg.Logger.Warn("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot, "cause", v.Cause)
	}
	c.Record(e)
}

// Counts returns the number of takeovers, and of VM ends by cause, since formd started.
func (c *Recorder) Counts() (takeovers uint64, ends map[vmhost.Cause]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ends = map[vmhost.Cause]uint64{}
	for _, cause := range vmhost.Causes {
		ends[cause] = c.vmEnds[cause]
	}
	return c.takeovers, ends
}

// RecordClockSkew records that a peer's clock differs from this host's, or agrees again.
func (c *Recorder) RecordClockSkew(p peer.ID, here, there string, differ bool) {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return // no node has such a key
	}
	e := history.PastEvent{
		Kind: kindClocksDiffer, Node: k,
		Text: fmt.Sprintf("disagrees with %s about the time: its clock shows %s, and the clock of %s shows %s",
			c.NodeName(c.cfg.Self), there, c.NodeName(c.cfg.Self), here),
	}
	if !differ {
		e.Kind, e.Text = kindClocksAgree, fmt.Sprintf("agrees with %s about the time again", c.NodeName(c.cfg.Self))
	}
	c.Record(e)
}

// RecordStart records an unclean end of the last run, the start of this run, and changes to the
// configuration. settings is the file that keeps the configuration for the next comparison.
func (c *Recorder) RecordStart(version string, cfg config.Config, settings string) {
	found, _, _ := c.cfg.History.Select(0, func(e *history.PastEvent) bool {
		return e.Kind == history.KindFormdStarted || e.Kind == history.KindFormdStopped
	})
	if n := len(found); n > 0 && found[n-1].Kind == history.KindFormdStarted {
		c.Record(history.PastEvent{Kind: history.KindFormdStopped, Text: "did not shut down cleanly: formd crashed or was killed, or the host lost power"})
	}
	c.Record(history.PastEvent{Kind: history.KindFormdStarted, Text: "started formd " + version})
	changed, err := changedSettings(cfg, settings)
	if err != nil {
		c.cfg.Logger.Warn("cannot compare the configuration with that of the last start", "err", err)
	}
	if len(changed) > 0 {
		text := "changed its configuration since the last start: " + strings.Join(changed, ", ")
		c.cfg.Logger.Info("this node " + text)
		c.Record(history.PastEvent{Kind: kindConfig, Text: text, OperatorOnly: true})
	}
}

// RecordDrain records that the operator has begun or ended a drain.
func (c *Recorder) RecordDrain(draining bool) {
	e := history.PastEvent{Kind: history.KindNotDraining, Text: notDrainingText}
	if draining {
		e = history.PastEvent{Kind: history.KindDraining, Text: drainingText}
	}
	c.cfg.Logger.Info("this node " + e.Text)
	c.Record(e)
}

// RecordFailedStart records why formd could not start. The error may quote the configuration, so
// only the operator sees the event.
func (c *Recorder) RecordFailedStart(err error) {
	c.Record(history.PastEvent{Kind: history.KindFormdStopped, Text: "could not start formd: " + strings.ReplaceAll(err.Error(), "\n", "; "), OperatorOnly: true})
}

// RecordStop records the end of formd. why may be empty.
func (c *Recorder) RecordStop(why string) {
	text := "stopped formd"
	if why != "" {
		text += ": " + why
	}
	c.Record(history.PastEvent{Kind: history.KindFormdStopped, Text: text})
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

// kindCopyTaken differs from plan.TookOver, the claim that follows it.
const kindCopyTaken = "copy-taken-over"

// RecordCopyEvent records a change of a replica's copies.
func (c *Recorder) RecordCopyEvent(v copies.Event) {
	r := c.cfg.Replica(v.ID)
	e, name, other, log := replicaEvent(r), replicaName(r), c.NodeName(v.Node), c.cfg.Logger.Warn
	switch e.Kind = string(v.Kind); v.Kind {
	case copies.StandbyInStep:
		e.Text, log = fmt.Sprintf("has a copy of %s in step on %s", name, other), c.cfg.Logger.Info
	case copies.StandbyDropped:
		e.Text = fmt.Sprintf("no longer counts the copy of %s on %s", name, other)
	case copies.TookOver:
		e.Kind, e.Text, log = kindCopyTaken, fmt.Sprintf("took the data of %s over from %s", name, other), c.cfg.Logger.Info
	case copies.Deposed:
		e.Kind, e.Text, log = "copy-given-up", "no longer holds the data of "+name, c.cfg.Logger.Info
	case copies.Repaired:
		e.Kind, e.Text = "copy-repaired", "repaired a copy of "+name
	case copies.WritesSlowed:
		e.Text = "slows down the writes of " + name
	case copies.CopySaved:
		e.Text = fmt.Sprintf("saved its earlier data of %s as a checkpoint", name)
	case copies.CopyRemoved:
		e.Text, log = "deleted its copy of "+name, c.cfg.Logger.Info
	default:
		e.Text = "changed the copies of " + name
	}
	if v.Text != "" {
		e.Text += ": " + v.Text
	}
	// A standby on a bad link comes and goes.
	missed, report := c.repeats.ShouldReportBurst(e.Kind + v.ID + other)
	if !report {
		return
	}
	if missed > 1 {
		e.Text += fmt.Sprintf(" (%d times since the last report)", missed)
	}
	log("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot)
	c.Record(e)
}
