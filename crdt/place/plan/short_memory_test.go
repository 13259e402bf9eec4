package plan_test

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestBorrowedMemoryCountsForQuotasAndOperatorsLimits(t *testing.T) {
	for want, limit := range map[string]func(*plantest.Cluster){
		"operator allows one owner": func(c *plantest.Cluster) { c.Node(1).SetTerms(nodelabel.Terms{PerOwner: stmt.Quota{Memory: 1 << 30}}) },
		"over its owner's quota":    func(c *plantest.Cluster) { c.Quota = &stmt.Quota{Memory: 1 << 30} },
	} {
		for _, ranBefore := range []time.Duration{0, time.Minute} {
			c := plantest.NewCluster(1)
			limit(c)
			c.Ship("web", 1, "p")
			c.Run(ranBefore)
			c.Change("web", "borrows", func(s *appspec.Spec) { s.SetMemory(2<<30, 1536<<20) })
			c.Run(time.Minute)
			if _, reason := explain.Status(c.World(c.Node(1)), new(c.Specs["web"])); !strings.Contains(reason, want) {
				t.Errorf("after %v with a stated size, the status is %q; want %q", ranBefore, reason, want)
			}
		}
	}
}

func TestNodeThatIsShortOfMemoryKeepsItsReplicasAndGetsNoMore(t *testing.T) {
	c := plantest.NewCluster(1)
	c.Ship("old", 1, "p")
	c.Run(time.Minute)
	usual := c.Node(1).Reg.Labels
	c.Node(1).Reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Memory: nodelabel.MemoryShort}
	c.Ship("new", 1, "p")
	c.Run(time.Minute)
	wantServing(c, t, "old", 1)
	if _, reason := explain.Status(c.World(c.Node(1)), new(c.Specs["new"])); !strings.Contains(reason, "host is short of memory") {
		t.Errorf("the status is %q", reason)
	}
	c.Node(1).Reg.Labels = usual
	c.Run(time.Minute)
	wantServing(c, t, "new", 1)
}

func TestANodeTakesSleepersWhileItHasRoomToWakeOne(t *testing.T) {
	n := &crdt.Node{Total: crdt.Resources{CPUs: 1, Memory: 2 << 30, Disk: 1 << 40}}
	for want, s := range map[int]*appspec.Spec{4: {
		Policy:   appspec.Policy{Sleep: 10},
		Settings: appspec.Settings{Partition: appspec.PartitionFence},
	}, 49: {Policy: appspec.Policy{Sleep: 10}}} {
		s.MemoryBytes = 512 << 20
		used, count := crdt.Resources{}, 0
		for ; world.NoRoomReason(n, used, s) == ""; count++ {
			used = used.Plus(world.KeptRoom(s))
		}
		if limited := world.WithBorrowed(s, world.KeptRoom(s)); count != want || limited.Memory != s.MemoryBytes || limited.CPUs != 1 {
			t.Errorf("%d replicas fit, want %d; each counts as %+v for the operator's limits", count, want, limited)
		}
	}
}
