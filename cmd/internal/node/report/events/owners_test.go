package events

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// fakeSpecView is a specView with fixed contents.
type fakeSpecView struct {
	version uint64
	specs   []appspec.Spec
	secrets []crdt.Secret
	devices []crdt.Device
	nodes   []crdt.Node
	deleted bool
}

func (w fakeSpecView) Version() uint64                { return w.version }
func (w fakeSpecView) Nodes() []crdt.Node             { return w.nodes }
func (w fakeSpecView) Instances() []appspec.Spec      { return w.specs }
func (w fakeSpecView) Secrets(string) []crdt.Secret   { return w.secrets }
func (w fakeSpecView) Deleted(stmt.Key, string) bool  { return w.deleted }
func (w fakeSpecView) Devices(stmt.Key) []crdt.Device { return w.devices }

// Every node records the changes by owners, even a node that runs none of their replicas.
func TestChangesByOwnersAreRecorded(t *testing.T) {
	owner, device := stmt.Key{2}, stmt.Key{3}
	spec := func(generation uint64, change func(*appspec.Spec)) []appspec.Spec {
		s := appspec.Spec{
			ID: "a", Owner: owner, Generation: generation, ChangedBy: owner,
			Name: "web", Replicas: 2,
			Phase: appspec.PhaseRunning,
			Pack:  "p", MemoryBytes: 1 << 30,
		}
		if change != nil {
			change(&s)
		}
		return []appspec.Spec{s}
	}
	vouched := func(withdrawn bool, hosts ...stmt.Key) fakeSpecView {
		list := appspec.Vouches{By: owner, List: []appspec.Vouch{{Node: device, Withdrawn: withdrawn}}}
		if withdrawn {
			list.Sum[0]++
		}
		return fakeSpecView{specs: spec(1, func(s *appspec.Spec) { s.Operators, s.Vouches = hosts, []appspec.Vouches{list} })}
	}
	ci := crdt.Device{Key: device, Name: "ci"}
	owners := map[stmt.Key]string{owner: "none"}
	for _, tc := range []struct {
		name      string
		last, now fakeSpecView
		want      string
	}{
		{"nothing", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{specs: spec(1, nil)}, ""},
		{"shipped", fakeSpecView{}, fakeSpecView{specs: spec(1, nil)}, "SELF learned of the new instance web of owner OTHER: 2 replicas"},
		{"scaled", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{specs: spec(2, func(s *appspec.Spec) { s.Replicas = 1 })}, "SELF learned that the owner changed web: 1 replica (was 2)"},
		{
			"changed by a device", fakeSpecView{specs: spec(1, nil), devices: []crdt.Device{ci}},
			fakeSpecView{specs: spec(2, func(s *appspec.Spec) { s.Pack, s.MemoryBytes, s.ChangedBy = "q", 2<<30, device }), devices: []crdt.Device{ci}},
			"SELF learned that the owner's device ci changed web: new pack, 2G of memory (was 1G)",
		},
		{"stopped", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{specs: spec(2, func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })}, "SELF learned that the owner changed web: stop requested"},
		{"a vouch withdrawn", vouched(false, owner), vouched(true, owner), "SELF learned that the owner withdrew the vouch for " + device.Short() + ", which may no longer run web"},
		{"a vouch withdrawn long ago", vouched(true, owner), vouched(true, owner), ""},
		{"a vouch withdrawn for a node that is named too", vouched(false, owner, device), vouched(true, owner, device), ""},
		{"a vouch withdrawn, without named hosts", vouched(false), vouched(true), ""},
		{"deleted", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{deleted: true}, "SELF learned that the owner deleted web"},
		{"removed together with its owner", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{}, ""},
		{"a secret", fakeSpecView{specs: spec(1, nil)}, fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW"}}}, "SELF learned that the owner of web added the secret PW"},
		{
			"a secret with another value", fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW"}}},
			fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW", Sum: [32]byte{1}}}}, "SELF learned that the owner of web changed the secret PW",
		},
		{
			"a secret encrypted to other nodes", fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW"}}},
			fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW", SetAt: 5}}}, "",
		},
		{"a secret removed", fakeSpecView{specs: spec(1, nil), secrets: []crdt.Secret{{Name: "PW"}}}, fakeSpecView{specs: spec(1, nil)}, "SELF learned that the owner of web removed the secret PW"},
		{"a device removed", fakeSpecView{devices: []crdt.Device{ci}}, fakeSpecView{}, "SELF learned that owner OTHER removed the device ci (" + device.Short() + "), which can no longer make changes"},
	} {
		tc.now.version = 1
		c, recorded := newTestRecorder(t, t.TempDir())
		c.recordChanges(observation{specs: tc.last, owners: owners}, observation{specs: tc.now, owners: owners}, time.Hour, true)
		if got := recorded(); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestManyChangesAtOnceAreSummarised(t *testing.T) {
	now := fakeSpecView{version: 1}
	for i := range 100 {
		now.specs = append(now.specs, appspec.Spec{ID: fmt.Sprintf("%03d", i), Name: "web"})
	}
	c, recorded := newTestRecorder(t, t.TempDir())
	c.recordChanges(observation{specs: fakeSpecView{}}, observation{specs: now}, time.Hour, true)
	if got := recorded(); strings.Count(got, "\n") != MaxSpecEvents || !strings.HasSuffix(got, "SELF learned of 80 more changes by owners") {
		t.Errorf("got\n%s", got)
	}
}

func TestChangesOfOtherNodesAreRecorded(t *testing.T) {
	other := stmt.Key{2}
	node := func(change func(*crdt.Node)) fakeSpecView {
		n := crdt.Node{Key: other, Version: "v1", Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 1}, Labels: map[string]string{nodelabel.Accept: "any"}}
		change(&n)
		return fakeSpecView{nodes: []crdt.Node{n}}
	}
	same := func(*crdt.Node) {}
	full := func(n *crdt.Node) { n.Labels[nodelabel.Writes] = nodelabel.WritesNothing }
	for _, tc := range []struct {
		name      string
		last, now func(*crdt.Node)
		want      string
	}{
		{"nothing", same, same, ""},
		{"less free disk space", same, func(n *crdt.Node) { n.Total.Disk = 2 }, ""},
		{"upgraded", same, func(n *crdt.Node) { n.Version = "v2" }, "OTHER runs formd v2 (was v1)"},
		{"configured", same, func(n *crdt.Node) { n.Total.Memory, n.Region, n.Labels["disk"] = 4<<30, "eu", "ssd" }, "OTHER changed its configuration: memory 4G (was 8G), region eu (was none), label disk=ssd (was none)"},
		{"copied", same, func(n *crdt.Node) { n.Region, n.Twin = "eu", "?" }, ""},
		{"drained", same, func(n *crdt.Node) { n.Draining = true }, "OTHER is draining: other nodes take over its replicas"},
		{"undrained", func(n *crdt.Node) { n.Draining = true }, same, "OTHER accepts replicas again"},
		{"disk full", same, full, "OTHER cannot write to its disk: it acknowledges no changes, or grants no leases"},
		{"disk free", full, same, "OTHER can write to its disk again"},
	} {
		last, now := node(tc.last), node(tc.now)
		now.version = 1
		c, recorded := newTestRecorder(t, t.TempDir())
		c.recordChanges(observation{specs: last}, observation{specs: now}, time.Hour, true)
		if got := recorded(); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestTicketsAndQuotasAreRecorded(t *testing.T) {
	owner := stmt.Key{2}
	over := map[stmt.Key]world.Overrun{owner: {Owner: owner, Over: 1, All: 3, Why: "over its owner's quota: 2 replicas allowed"}}
	c, recorded := newTestRecorder(t, t.TempDir())
	looks := []observation{{}, {revokedInvites: map[stmt.Key]bool{owner: true}}, {revokedInvites: map[stmt.Key]bool{owner: true}, overQuota: over}, {revokedInvites: map[stmt.Key]bool{owner: true}}}
	for i := range looks[1:] {
		c.recordChanges(looks[i], looks[i+1], time.Hour, true)
	}
	want := `SELF learned that the ticket OTHER was revoked: nobody can join with it any more
SELF learned that 1 of 3 replicas of owner OTHER may not run: over its owner's quota: 2 replicas allowed
SELF learned that owner OTHER is within its quota again`
	checkEvents(t, recorded(), want)
}
