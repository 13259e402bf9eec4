package plan

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestBorrowedMemoryCountsForQuotasAndOperatorsLimits(t *testing.T) {
	for want, limit := range map[string]func(*cluster){
		"operator allows one owner": func(c *cluster) { c.node(1).setTerms(nodelabel.Terms{PerOwner: stmt.Quota{Memory: 1 << 30}}) },
		"over its owner's quota":    func(c *cluster) { c.quota = &stmt.Quota{Memory: 1 << 30} },
	} {
		for _, ranBefore := range []time.Duration{0, time.Minute} {
			c := newCluster(1)
			limit(c)
			c.ship("web", 1, "p")
			c.run(ranBefore)
			c.change("web", "borrows", func(s *appspec.Spec) { s.SetMemory(2<<30, 1536<<20) })
			c.run(time.Minute)
			if _, reason := Status(c.world(c.node(1)), new(c.specs["web"])); !strings.Contains(reason, want) {
				t.Errorf("after %v with a stated size, the status is %q; want %q", ranBefore, reason, want)
			}
		}
	}
}

func TestNodeThatIsShortOfMemoryKeepsItsReplicasAndGetsNoMore(t *testing.T) {
	c := newCluster(1)
	c.ship("old", 1, "p")
	c.run(time.Minute)
	usual := c.node(1).reg.Labels
	c.node(1).reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Memory: nodelabel.MemoryShort}
	c.ship("new", 1, "p")
	c.run(time.Minute)
	c.wantServing(t, "old", 1)
	if _, reason := Status(c.world(c.node(1)), new(c.specs["new"])); !strings.Contains(reason, "host is short of memory") {
		t.Errorf("the status is %q", reason)
	}
	c.node(1).reg.Labels = usual
	c.run(time.Minute)
	c.wantServing(t, "new", 1)
}

func TestANodeTakesSleepersWhileItHasRoomToWakeOne(t *testing.T) {
	n := &crdt.Node{Total: crdt.Resources{CPUs: 1, Memory: 2 << 30, Disk: 1 << 40}}
	for want, s := range map[int]*appspec.Spec{4: {
		Policy:   appspec.Policy{Sleep: 10},
		Settings: appspec.Settings{Partition: appspec.PartitionFence},
	}, 49: {Policy: appspec.Policy{Sleep: 10}}} {
		s.MemoryBytes = 512 << 20
		used, count := crdt.Resources{}, 0
		for ; noRoomReason(n, used, s) == ""; count++ {
			used = used.Plus(keptRoom(s))
		}
		if limited := withBorrowed(s, keptRoom(s)); count != want || limited.Memory != s.MemoryBytes || limited.CPUs != 1 {
			t.Errorf("%d replicas fit, want %d; each counts as %+v for the operator's limits", count, want, limited)
		}
	}
}
