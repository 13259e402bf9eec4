package events

import (
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// claims are those of one instance, "web".
type claims []crdt.Claim

func (c claims) Claims(string) []crdt.Claim { return c }
func (c claims) ClaimsBy(node stmt.Key) (out []crdt.Claim) {
	for _, cl := range c {
		if cl.Node == node {
			out = append(out, cl)
		}
	}
	return out
}

// A node that is not involved in a takeover still records the new holder and the reason.
func TestTakeoversByOthersAreRecorded(t *testing.T) {
	self, lost, heir := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	before := claims{{Node: lost, Instance: "web", Slot: 1, Generation: 1, Phase: crdt.ClaimRunning}, {Node: lost, Instance: "web", Slot: 2, Generation: 1, Phase: crdt.ClaimFailed}}
	after := append(claims{{Node: heir, Instance: "web", Slot: 1, Generation: 2, Phase: crdt.ClaimFetching}, {Node: heir, Instance: "web", Slot: 2, Generation: 2}}, before...)
	dead := map[stmt.Key]time.Duration{lost: time.Hour}
	c, recorded := newTestRecorder(t, t.TempDir())
	c.recordChanges(observation{view: before}, observation{view: before, dead: dead}, time.Hour, true)
	for range 2 {
		c.recordChanges(observation{view: before, dead: dead}, observation{view: after, dead: dead}, time.Hour+12*time.Second, true)
	}
	want := "OTHER does not answer\n" + heir.Short() + " took over web/1: OTHER had not answered for 12 s"
	checkEvents(t, recorded(), want)

	c, recorded = newTestRecorder(t, t.TempDir())
	after[0].Node = self
	c.recordChanges(observation{view: before}, observation{view: before, dead: dead}, time.Hour, true)
	c.recordChanges(observation{view: before, dead: dead}, observation{view: after, dead: dead}, time.Hour, true)
	if got := recorded(); got != "OTHER does not answer" {
		t.Errorf("this node's own takeover is left to its planner to record, but the history has\n%s", got)
	}
}

// A node that starts a removed node's replica records why, even before it observes the removal.
func TestReplicasOfNodesThatLeft(t *testing.T) {
	lost := stmt.Key{2}
	before := claims{{Node: lost, Instance: "web", Slot: 1, Generation: 1, Phase: crdt.ClaimRunning}}
	start := plan.Decision{Slot: plan.Slot{Instance: "web", Slot: 1}, Change: plan.Started}
	web := reconcile.Replica{Instance: "web", Name: "web", Slot: 1}
	const says = "SELF started web/1: OTHER, which ran it, was removed from the network"

	c, recorded := newTestRecorder(t, t.TempDir())
	c.recordChanges(observation{view: before, nodes: []stmt.Key{lost}}, observation{view: claims{}}, time.Hour, true)
	c.RecordDecision(start, web)
	c.RecordDecision(start, web) // again, after it had failed here
	if got, want := recorded(), "OTHER was removed from the network\n"+says+"\nSELF started web/1"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}

	c, recorded = newTestRecorder(t, t.TempDir())
	c.recordChanges(observation{view: before, nodes: []stmt.Key{lost}}, observation{view: before, nodes: []stmt.Key{lost}}, time.Hour, true)
	c.RecordDecision(start, web)
	if got := recorded(); got != says {
		t.Errorf("before the node observed the removal, the history has: %s", got)
	}
}

func TestOwnerAdmissionsAndQuotasAreRecorded(t *testing.T) {
	owner := stmt.Key{2}
	few := quotaText(stmt.Quota{Replicas: 4, Memory: 2 << 30})
	c, recorded := newTestRecorder(t, t.TempDir())
	before := map[stmt.Key]string{}
	for _, owners := range []map[stmt.Key]string{{owner: "none"}, {owner: few}, {owner: few}, {}} {
		c.recordChanges(observation{owners: before}, observation{owners: owners}, time.Hour, true)
		before = owners
	}
	want := `SELF learned that owner OTHER was admitted to the network
SELF learned that the quota of owner OTHER changed: 4 replicas, 2G of memory (was none)
SELF learned that owner OTHER was removed from the network: its instances stop`
	checkEvents(t, recorded(), want)
}
