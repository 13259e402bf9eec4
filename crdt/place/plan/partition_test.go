package plan_test

import (
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

// others returns all nodes except the given ones.
func others(c *plantest.Cluster, ids ...int) (out []int) {
	for _, n := range c.Nodes {
		if !slices.Contains(ids, n.ID) {
			out = append(out, n.ID)
		}
	}
	return out
}

// outageOfVoters stops the voters 1, 2 and 3 for a minute, except for one node.
func outageOfVoters(c *plantest.Cluster, except int) {
	for _, id := range others(c, except) {
		if id <= 3 {
			c.Kill(id, false)
		}
	}
	leasedRun(c, time.Minute)
	for _, id := range others(c, except) {
		if id <= 3 {
			c.Start(id)
		}
	}
	leasedRun(c, time.Minute)
}

func TestStopMinority(t *testing.T) {
	ship := func(c *plantest.Cluster, replicas int) {
		c.ShipWithContract(appspec.PartitionStopMinority, "web", replicas, 1, 2, 3)
		c.Run(10 * time.Second)
	}
	checkScenarios(t, []scenario{
		{name: "stop-minority-cut-off", nodes: 4, run: func(c *plantest.Cluster) {
			ship(c, 1)
			holder := c.Holder("web", 0)
			disk := c.Node(holder).Vms["web-0"]
			c.Split([]int{holder}, others(c, holder))
			c.Run(plantest.Detect + 500*time.Millisecond)
			if vm := c.Node(holder).Vms["web-0"]; vm != disk || vm.Run {
				c.Violate("the minority runs on, or lost its disk: %+v", vm)
			}
			c.Run(40 * time.Second)
			if h := c.Holder("web", 0); h == holder || h == 0 {
				c.Violate("n%d holds the slot", h)
			}
			c.Heal()
			c.Run(30 * time.Second)
		}},
		{name: "stop-minority-comes-back", nodes: 3, run: func(c *plantest.Cluster) {
			ship(c, 1)
			holder := c.Holder("web", 0)
			c.Split([]int{1}, []int{2}, []int{3})
			c.Run(60 * time.Second)
			for id := range 3 {
				for _, vm := range c.Node(id + 1).Vms {
					if vm.Run {
						c.Violate("n%d runs it, and sees nobody", id+1)
					}
				}
			}
			c.Heal()
			c.Run(20 * time.Second)
			if h := c.Holder("web", 0); h != holder {
				c.Violate("n%d runs it, not n%d, which kept the disk", h, holder)
			}
		}},
		{name: "stop-minority-without-its-voters", nodes: 5, run: func(c *plantest.Cluster) {
			// The larger side has only one of three voters, so its size does not help.
			c.ShipWithContract(appspec.PartitionStopMinority, "web", 2, 1, 2, 3)
			c.Run(10 * time.Second)
			c.Split([]int{1, 2}, []int{3, 4, 5})
			c.Run(40 * time.Second)
			for _, id := range []int{3, 4, 5} {
				for _, vm := range c.Node(id).Vms {
					if vm.Run {
						c.Violate("n%d runs it, and sees one voter", id)
					}
				}
			}
			c.Heal()
			c.Run(60 * time.Second)
		}},
		{name: "stop-minority-voters-return", nodes: 6, run: func(c *plantest.Cluster) {
			ship(c, 1)
			holder := c.Holder("web", 0)
			vm := c.Node(holder).Vms["web-0"]
			outageOfVoters(c, holder)
			if h := c.Holder("web", 0); h != holder || !vm.Run || c.Node(holder).Vms["web-0"] != vm {
				c.Violate("n%d runs it, not n%d, which lived all along and has the disk", h, holder)
			}
		}},
		{name: "stop-minority-restarts-there", nodes: 3, run: func(c *plantest.Cluster) {
			ship(c, 1)
			holder := c.Holder("web", 0)
			c.Kill(holder, false)
			c.Run(2 * time.Second)
			c.Start(holder)
			c.Run(10 * time.Second)
			if vm := c.Node(holder).Vms["web-0"]; vm == nil || vm.Boots != 1 {
				c.Violate("a restart stopped the VM: %+v", vm)
			}
		}},
	})
}

// An instance fails with a reason if its contract needs voters and has none, or is unknown to this
// version.
func TestContractsThatCannotBeKept(t *testing.T) {
	for contract, want := range map[string]string{
		appspec.PartitionStopMinority: "partition contract stop-minority needs voters, and none are signed",
		"quorum":                      `partition contract "quorum" is not known to this version`,
	} {
		c := plantest.NewCluster(3)
		c.ShipWithContract(contract, "web", 1)
		c.Run(20 * time.Second)
		s := c.Specs["web"]
		if word, reason := explain.Status(c.World(c.Node(1)), &s); word != explain.Failure || reason != want {
			t.Errorf("%s: %s, %s", contract, word, reason)
		}
		if h := c.Holder("web", 0); h != 0 {
			t.Errorf("%s: n%d holds the slot, want no holder", contract, h)
		}
	}
}

// A node whose state is not synchronised stops the replicas whose voters are dead, and keeps the
// rest. Voters that it has not heard from yet do not count as dead.
func TestIsolated(t *testing.T) {
	w, s := plantest.World3()
	s.Partition, s.Voters = appspec.PartitionStopMinority, []stmt.Key{{1}, {2}, {3}}
	w.Claims["web"] = []crdt.Claim{plantest.ClaimOf(1, 0, crdt.ClaimRunning, true)}
	vms := map[string]plan.VMStatus{"web-0": {Phase: plan.VMRunning, Incarnation: "i"}, "other-0": {Phase: plan.VMRunning}}
	for _, tc := range []struct {
		dead []stmt.Key
		run  []bool // nil: nothing to do
	}{
		{nil, nil}, {[]stmt.Key{{2}}, nil}, {[]stmt.Key{{2}, {3}}, []bool{true, false}},
	} {
		w.Dead = map[stmt.Key]time.Duration{}
		for _, k := range tc.dead {
			w.Dead[k] = 1
		}
		var run []bool
		for _, v := range plan.Isolated(w, stmt.Key{1}, vms) {
			run = append(run, v.Run)
			if !v.Keep {
				t.Errorf("VM %s does not have Keep set", v.ID)
			}
		}
		if len(run) != len(tc.run) || len(run) == 2 && (run[0] != tc.run[0] || run[1] != tc.run[1]) {
			t.Errorf("dead %v: run %v, want %v", tc.dead, run, tc.run)
		}
	}
	vms["web-0"] = plan.VMStatus{Phase: plan.VMStopped}
	if got := plan.Isolated(w, stmt.Key{1}, vms); got != nil {
		t.Errorf("Isolated returned %+v for a VM that is already stopped, want nil", got)
	}
}
