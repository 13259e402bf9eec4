package events

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/report/eventlog"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// newTestRecorder starts a run in a data directory. recorded returns the recorded events.
func newTestRecorder(t *testing.T, dir string) (c *Recorder, recorded func() string) {
	t.Helper()
	past := eventlog.Open(filepath.Join(dir, "history"), history.DefaultLimits, slog.New(slog.DiscardHandler))
	t.Cleanup(past.Close)
	now := func() time.Time { return time.Unix(1e9, 0) }
	c = New(Config{
		Self: stmt.Key{1}, Logger: slog.New(slog.DiscardHandler), History: past, Now: now, ShowNode: stmt.Key.Short,
		Replica: func(vm string) reconcile.Replica { return reconcile.Replica{Instance: vm, Name: "web", Slot: 1} },
	})
	return c, func() string {
		found, _, _ := past.Select(0, func(*history.PastEvent) bool { return true })
		var lines []string
		for _, e := range found {
			text := strings.ReplaceAll(strings.ReplaceAll(e.Text, stmt.Key{1}.Short(), "SELF"), stmt.Key{2}.Short(), "OTHER")
			lines = append(lines, text)
		}
		return strings.Join(lines, "\n")
	}
}

// A start records how the last run ended and what changed in the configuration.
func TestStartsAndStopsAreRecorded(t *testing.T) {
	dir := t.TempDir()
	settings := filepath.Join(dir, "last-config.toml")
	cfg := config.Config{Memory: 4 << 30, Region: "north", Join: "form1secret"}

	c, _ := newTestRecorder(t, dir)
	c.RecordStart("v1", cfg, settings)
	c.RecordStop("it received SIGHUP")
	c.cfg.History.Close()

	c, _ = newTestRecorder(t, dir)
	cfg.Memory, cfg.Region, cfg.Join = 8<<30, "", "form1other"
	c.RecordStart("v2", cfg, settings) // and crashes
	c.cfg.History.Close()

	c, recorded := newTestRecorder(t, dir)
	c.RecordStart("v2", cfg, settings)
	want := `SELF started formd v1
SELF stopped formd: it received SIGHUP
SELF started formd v2
SELF changed its configuration since the last start: memory 8G (was 4G), region none (was north)
SELF did not shut down cleanly: formd crashed or was killed, or the host lost power
SELF started formd v2`
	checkEvents(t, recorded(), want)
}

// The first event has the node's name, although the state is not open yet.
func TestStartEventHasTheNodeName(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	c.cfg.Name = "web1"
	c.RecordStart("v1", config.Config{}, filepath.Join(t.TempDir(), "settings"))
	if got, want := recorded(), "web1 started formd v1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A VM that keeps ending is recorded a few times, and counted every time.
func TestVMEndsAreRecordedWithCauses(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	for range 8 {
		c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.Ended, Reason: "QEMU ended by SIGKILL", Cause: vmhost.CauseSignal, Retry: time.Second})
		c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.Started})
	}
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.Ended, Cause: vmhost.CauseAsked})
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.NotStarted, Reason: "no kernel"})
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.Rebooted})
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.NewSecrets, Reason: "DB_PASSWORD"})
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.DiskRestored, Reason: "2026-12-24T17:32:00Z"})
	want := strings.Repeat("SELF lost the VM of web/1: QEMU ended by SIGKILL; it starts again in 1s\nSELF started the VM of web/1\n", 5) +
		`SELF could not start web/1: no kernel
SELF saw web/1 reboot itself
SELF gave web/1 its changed secrets: DB_PASSWORD
SELF runs web/1 with the disk that it had here until 2026-12-24T17:32:00Z`
	checkEvents(t, recorded(), want)
	if _, ends := c.Counts(); ends[vmhost.CauseSignal] != 8 || ends[vmhost.CauseAsked] != 1 || ends[vmhost.CausePanic] != 0 {
		t.Errorf("counted %v", ends)
	}
}

func TestBridgeAddressesAreRecorded(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.OnBridge, Reason: "192.168.1.20/24"})
	c.RecordVMEvent(vmhost.Event{ID: "web-1", Kind: vmhost.NotOnBridge, Reason: "no DHCP server answers on br0"})
	want := `SELF connected web/1 to its bridge, at 192.168.1.20/24
SELF has no address on its bridge for web/1: no DHCP server answers on br0`
	checkEvents(t, recorded(), want)
}

func TestChangesOfThisNodeAreRecorded(t *testing.T) {
	self, other := stmt.Key{1}, stmt.Key{2}
	alone := []stmt.Key{self}
	both := []stmt.Key{self, other}
	for _, tc := range []struct {
		name      string
		last, now observation
		fresh     bool
		want      string
	}{
		{"nothing", observation{deciding: true, nodes: both}, observation{deciding: true, nodes: both}, false, ""},
		{"synchronised", observation{}, observation{deciding: true, peers: 1}, false, "SELF is synchronised with its peers, and makes decisions"},
		{"alone", observation{}, observation{deciding: true}, false, "SELF is not connected to any other node, and makes decisions alone"},
		{"copied", observation{deciding: true}, observation{yieldedToTwin: true}, false, "SELF stopped making decisions: another host runs with this node's key"},
		{"a twin of this node", observation{}, observation{twins: map[stmt.Key]string{self: "/ip4/10.0.0.9/tcp/4001/p2p/x"}}, false, "SELF keeps running, but another host runs with its key, at /ip4/10.0.0.9/tcp/4001"},
		{"a twin of another node", observation{}, observation{twins: map[stmt.Key]string{other: "?"}}, false, "OTHER keeps running, but another host runs with its key, at an unknown address"},
		{"a twin that is already known", observation{twins: map[stmt.Key]string{other: "?"}}, observation{twins: map[stmt.Key]string{other: "?"}}, false, ""},
		{"slept", observation{deciding: true}, observation{slept: 45 * time.Second}, false, "SELF was suspended for 45 s, as when a host sleeps: it makes no decisions until it has synchronised"},
		{"no longer synchronised", observation{deciding: true}, observation{}, false, "SELF is no longer synchronised, and makes no decisions until it is again"},
		{"disk full", observation{}, observation{stateUnwritable: true}, false, "SELF cannot write its state, and acknowledges no changes: the disk is full or broken"},
		{"votes cannot be written", observation{}, observation{voteWriteError: "no space left on device"}, false, "SELF cannot write its lease votes, and grants no leases: no space left on device"},
		{"votes can be written again", observation{voteWriteError: "full"}, observation{}, false, "SELF can write its lease votes again"},
		{"disk free", observation{stateUnwritable: true}, observation{}, false, "SELF can write its state again"},
		{"a node dies", observation{nodes: both}, observation{nodes: both, dead: map[stmt.Key]time.Duration{other: time.Hour}}, false, "OTHER does not answer"},
		{"a removed node ignores silent peers", observation{nodes: both, removed: true}, observation{nodes: both, removed: true, dead: map[stmt.Key]time.Duration{other: time.Hour}}, false, ""},
		{"a node answers again", observation{nodes: both, dead: map[stmt.Key]time.Duration{other: time.Hour}}, observation{nodes: both}, false, "OTHER answers again, after 5 min"},
		{"a node joins", observation{nodes: alone}, observation{nodes: both}, false, "OTHER joined the network"},
		{"this node joins others", observation{nodes: alone}, observation{nodes: both}, true, ""},
		{"a node leaves", observation{nodes: both}, observation{nodes: alone}, false, "OTHER was removed from the network"},
		{"a lease is lost", observation{leasesHeld: map[string]bool{"i": true}}, observation{leasesHeld: map[string]bool{"i": false}}, false,
			"SELF lost the lease of web/1: its VM pauses until a majority of the voters grants the lease again"},
		{"a lease is given up", observation{leasesHeld: map[string]bool{"i": true}}, observation{}, false, ""},
	} {
		c, recorded := newTestRecorder(t, t.TempDir())
		c.recordChanges(tc.last, tc.now, time.Hour+5*time.Minute, !tc.fresh)
		if got := recorded(); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

// After a partition the history shows how long a leased VM was paused.
func TestRegainedLeaseIsRecorded(t *testing.T) {
	c, recorded := newTestRecorder(t, t.TempDir())
	held := func(is bool) observation {
		return observation{leasesHeld: map[string]bool{"i": is}, leaseRefusals: map[string]string{"i": "1 of 3 voters grant the lease"}}
	}
	for i, looks := range [][2]observation{{held(false), held(true)}, {held(true), held(false)}, {held(false), held(false)}, {held(false), held(true)}} {
		c.recordChanges(looks[0], looks[1], time.Duration(i)*20*time.Second, true)
	}
	want := "SELF lost the lease of web/1: its VM pauses until a majority of the voters grants the lease again (1 of 3 voters grant the lease)\nSELF regained the lease of web/1 after 40 s: its VM resumes"
	if got := recorded(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOutageLengthSurvivesRestartedProbes(t *testing.T) {
	other := stmt.Key{2}
	c, recorded := newTestRecorder(t, t.TempDir())
	looks := []observation{{}, {dead: map[stmt.Key]time.Duration{other: time.Hour}}, {dead: map[stmt.Key]time.Duration{other: time.Hour + 50*time.Second}}, {}}
	for i := range looks[1:] {
		looks[i].nodes, looks[i+1].nodes = []stmt.Key{other}, []stmt.Key{other}
		c.recordChanges(looks[i], looks[i+1], time.Hour+time.Minute, true)
	}
	if got, want := recorded(), "OTHER does not answer\nOTHER answers again, after 60 s"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// An outage that began before a restart is recorded once, with its full length.
func TestOutageSurvivesARestart(t *testing.T) {
	other := stmt.Key{2}
	here := observation{nodes: []stmt.Key{other}}
	away := func() observation {
		return observation{nodes: here.nodes, dead: map[stmt.Key]time.Duration{other: time.Hour}}
	}
	back := observation{nodes: here.nodes, hasAnswered: func(stmt.Key) bool { return true }}
	for name, looks := range map[string][]observation{
		"the peer is still silent after the restart": {here, away(), back},
		"the peer returned during the restart":       {here, here, back},
	} {
		dir := t.TempDir()
		c, _ := newTestRecorder(t, dir)
		c.recordChanges(here, away(), time.Hour, true)
		c.cfg.History.Close()

		c, recorded := newTestRecorder(t, dir)
		before := c.cfg.Now()
		c.cfg.Now = func() time.Time { return before.Add(12 * time.Minute) }
		c.openOutages = c.loadOpenOutages()
		for i := range looks[1:] {
			c.recordChanges(looks[i], looks[i+1], time.Hour+time.Minute, true)
		}
		if got, want := recorded(), "OTHER does not answer\nOTHER answers again, after 12 min"; got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
}

// A flapping node does not fill the history, but a long outage is still recorded.
func TestFlappingNodeIsRecordedRarely(t *testing.T) {
	other := stmt.Key{2}
	here := observation{nodes: []stmt.Key{other}}
	c, recorded := newTestRecorder(t, t.TempDir())
	now := c.cfg.Now()
	c.cfg.Now = func() time.Time { return now }
	away := func(since time.Duration) observation {
		return observation{nodes: here.nodes, dead: map[stmt.Key]time.Duration{other: since}}
	}
	at := time.Hour
	for range 40 { // for thirteen minutes
		c.recordChanges(here, away(at), at, true)
		c.recordChanges(away(at), here, at+10*time.Second, true)
		now, at = now.Add(20*time.Second), at+20*time.Second
	}
	c.recordChanges(here, away(at), at, true)
	now = now.Add(2 * time.Minute)
	c.recordChanges(away(at), away(at), at+2*time.Minute, true)
	want := `OTHER does not answer
OTHER answers again, after 10 s
OTHER does not answer: it is flapping, with 15 outages in 5 min
OTHER answers again, after 10 s
OTHER does not answer: it is flapping, with 15 outages in 5 min
OTHER answers again, after 10 s
OTHER has not answered for 2 min`
	checkEvents(t, recorded(), want)
}

func TestDeadNodeStaysDeadAfterHostSleeps(t *testing.T) {
	other := stmt.Key{2}
	hears := func(is bool) func(stmt.Key) bool { return func(stmt.Key) bool { return is } }
	away := func() observation {
		return observation{nodes: []stmt.Key{other}, dead: map[stmt.Key]time.Duration{other: time.Hour}, hasAnswered: hears(false)}
	}
	here := func(heard bool) observation { return observation{nodes: []stmt.Key{other}, hasAnswered: hears(heard)} }
	c, recorded := newTestRecorder(t, t.TempDir())
	looks := []observation{here(true), away(), here(false), away(), here(true)} // dead, asleep, still dead, back
	for i := range looks[1:] {
		c.recordChanges(looks[i], looks[i+1], time.Hour+10*time.Minute, true)
	}
	if got, want := recorded(), "OTHER does not answer\nOTHER answers again, after 10 min"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// oneClaim is a view in which one replica is claimed.
type oneClaim struct {
	claim crdt.Claim
}

func (v oneClaim) Claims(string) []crdt.Claim     { return []crdt.Claim{v.claim} }
func (v oneClaim) ClaimsBy(stmt.Key) []crdt.Claim { return []crdt.Claim{v.claim} }

// An outage soon after another is recorded: at once if a replica moves, and later otherwise.
func TestSecondOutageIsRecorded(t *testing.T) {
	self, other := stmt.Key{1}, stmt.Key{2}
	const first = "OTHER does not answer\nOTHER answers again, after 30 s\n"
	held := crdt.Claim{Instance: "web", Node: other, Generation: 1}
	for want, after := range map[string]crdt.Claim{
		"OTHER has not answered for 10 s\nOTHER answers again, after 30 s":                  {Instance: "web", Node: self, Generation: 2},
		"OTHER answers steadily again, after 1 more short outage; the last began 6 min ago": held,
	} {
		c, recorded := newTestRecorder(t, t.TempDir())
		here := observation{nodes: []stmt.Key{other}, view: oneClaim{claim: held}}
		away := func(cl crdt.Claim) observation {
			return observation{nodes: here.nodes, view: oneClaim{claim: cl}, dead: map[stmt.Key]time.Duration{other: 0}}
		}
		for _, cl := range []crdt.Claim{held, after} {
			c.recordChanges(here, away(held), 0, true)
			c.recordChanges(away(held), away(cl), 10*time.Second, true)
			c.recordChanges(away(cl), here, 30*time.Second, true)
		}
		later := c.cfg.Now().Add(6 * time.Minute)
		c.cfg.Now = func() time.Time { return later }
		c.recordChanges(here, here, 6*time.Minute, true)
		c.recordChanges(here, here, 6*time.Minute, true)
		if got := recorded(); got != first+want {
			t.Errorf("got\n%s\nwant\n%s", got, first+want)
		}
	}
}

func checkEvents(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
