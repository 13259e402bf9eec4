package plan_test

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

// executing returns the nodes on which the VM of a leased instance executes now.
func executing(c *plantest.Cluster, id string) (out []int) {
	for _, n := range c.Nodes {
		if vm := n.Vms[appspec.VMID(id, 0)]; vm != nil && vm.Run && c.MayRun(n, appspec.VMID(id, 0), vm) {
			out = append(out, n.ID)
		}
	}
	return out
}

// leasedRun is run, with a check after every tick.
func leasedRun(c *plantest.Cluster, d time.Duration) {
	for end := c.Now + d; c.Now < end; {
		for _, n := range c.Nodes {
			if !n.Up {
				c.LeaseDriverOf(n).Tenant = leasing.NewManager(plantest.LeaseTimes, n.Key) // the VMs keep their deadlines
			}
		}
		c.Run(c.Tick)
		if s, ok := c.Specs["web"]; ok && s.Partition == appspec.PartitionFence {
			if out := executing(c, "web"); len(out) > 1 {
				c.Violate("web executes on n%v at once", out)
			}
		}
	}
}

// awaitSuccessor runs until a node other than former has claimed a slot, and returns that node.
func awaitSuccessor(c *plantest.Cluster, id string, former int) int {
	for end := c.Now + 10*time.Minute; c.Now < end; leasedRun(c, c.Tick) {
		for _, n := range c.Nodes {
			if _, claims := n.Claims[plan.Slot{id, 0}]; claims && n.ID != former {
				return n.ID
			}
		}
	}
	c.Violate("nobody has taken %s over", id)
	return former
}

// All hosts lose power and boot again. The serving node's stored claim is not settled,
// so its generation is even, as for a node without data. The former host, which was away all that
// time, must not take the replica back.
func TestServingNodeKeepsReplicaAcrossAPowerCut(t *testing.T) {
	for _, contract := range []string{appspec.PartitionFence, appspec.PartitionStopMinority} {
		w, s := plantest.World3()
		s.Replicas, s.Partition, s.Voters = 1, contract, []stmt.Key{{1}, {2}, {3}}
		w.Seen = map[stmt.Key]bool{{1}: true, {2}: true, {3}: true}
		for i := range w.Nodes {
			w.Nodes[i].Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept}
		}
		former, served := plantest.ClaimOf(1, 0, crdt.ClaimRunning, true), plantest.ClaimOf(2, 0, crdt.ClaimRunning, true)
		served.Generation = 2
		disk := plan.VMStatus{Incarnation: appspec.Incarnation(s, s.Pack), Restart: s.RestartToken(), Phase: plan.VMStopped, HasData: true}
		decide := func(self byte) plan.Output {
			return plan.Plan(plan.Input{Self: stmt.Key{self}, World: w, VMs: map[string]plan.VMStatus{"web-0": disk}, Packs: map[string]plan.PackStatus{"p1": {State: plan.Complete}}})
		}
		w.Claims["web"] = []crdt.Claim{former, served}
		w.Claims["web"] = append([]crdt.Claim{former}, decide(2).Claims...)
		if c := w.Claims["web"][1]; c.Ready || c.Generation != 3 {
			t.Errorf("%s: the serving node's claim is %+v, want generation 3 and not ready", contract, c)
		}
		for _, c := range decide(1).Claims {
			if c.Phase != crdt.ClaimDraining {
				t.Errorf("%s: the former host's claim is %+v, want only draining claims", contract, c)
			}
		}
	}
}

func TestLeases(t *testing.T) {
	ship := func(c *plantest.Cluster) int {
		c.ShipWithContract(appspec.PartitionFence, "web", 2, 1, 2, 3)
		leasedRun(c, 15*time.Second)
		h := c.Holder("web", 0)
		if h == 0 {
			c.Violate("nobody runs it")
			return 1
		}
		return h
	}
	checkScenarios(t, []scenario{
		{name: "fence-cut-off", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Split([]int{holder}, others(c, holder))
			leasedRun(c, 60*time.Second)
			if out := executing(c, "web"); len(out) != 1 || out[0] == holder {
				c.Violate("n%v execute it", out)
			}
			c.Heal()
			leasedRun(c, 40*time.Second)
		}},
		{name: "fence-voters-return", nodes: 6, run: func(c *plantest.Cluster) {
			holder := ship(c)
			vm := c.Node(holder).Vms["web-0"]
			outageOfVoters(c, holder)
			if out := executing(c, "web"); len(out) != 1 || out[0] != holder || c.Node(holder).Vms["web-0"] != vm {
				c.Violate("n%v execute it, not n%d, which lived all along and has the disk", out, holder)
			}
		}},
		{name: "fence-short-cut", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Split([]int{holder}, others(c, holder))
			leasedRun(c, 12*time.Second)
			if out := executing(c, "web"); len(out) != 0 {
				c.Violate("n%v execute it: its lease has ended, and others wait", out)
			}
			c.Heal()
			leasedRun(c, 20*time.Second)
			if out := executing(c, "web"); len(out) != 1 || c.Node(out[0]).Vms["web-0"].Boots != 1 {
				c.Violate("n%v execute it", out)
			}
		}},
		{name: "fence-holder-dies", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Kill(holder, true)
			leasedRun(c, 60*time.Second)
			c.Start(holder)
			leasedRun(c, 40*time.Second)
		}},
		{name: "fence-host-returns-before-the-other-serves", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			disk := c.Node(holder).Vms["web-0"]
			c.Kill(holder, true)
			for _, id := range others(c, holder) {
				c.Hangs[id] = true
			}
			heir := awaitSuccessor(c, "web", holder)
			c.Logf("n%d has claimed the slot, and waits for the lease", heir)
			c.Start(holder)
			leasedRun(c, 40*time.Second)
			if out := executing(c, "web"); len(out) != 1 || out[0] != holder || c.Node(holder).Vms["web-0"] != disk {
				c.Violate("n%v execute it, not n%d, which has the data", out, holder)
			}
			c.Kill(holder, true)
			heir = awaitSuccessor(c, "web", holder)
			for len(executing(c, "web")) == 0 && c.Now < 10*time.Minute {
				leasedRun(c, c.Tick)
			}
			c.Logf("the machine of n%d boots", heir)
			c.Start(holder)
			leasedRun(c, 40*time.Second)
			if out := executing(c, "web"); len(out) != 1 || out[0] != holder || c.Node(holder).Vms["web-0"] != disk {
				c.Violate("n%v execute it, not n%d, which has the data", out, holder)
			}
		}},
		{name: "fence-host-returns-when-the-other-serves", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Kill(holder, true)
			for c.Holder("web", 0) == 0 && c.Now < 10*time.Minute {
				leasedRun(c, c.Tick)
			}
			heir := c.Holder("web", 0)
			c.Start(holder)
			leasedRun(c, 40*time.Second)
			if out := executing(c, "web"); len(out) != 1 || out[0] != heir {
				c.Violate("n%v execute it, not n%d, whose users have written to it", out, heir)
			}
		}},
		{name: "fence-daemon-restarts", nodes: 3, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Kill(holder, false)
			leasedRun(c, 4*time.Second)
			c.Start(holder)
			leasedRun(c, 20*time.Second)
			if vm := c.Node(holder).Vms["web-0"]; vm == nil || vm.Boots != 1 {
				c.Violate("a restart of the daemon rebooted the VM: %+v", vm)
			}
		}},
		{name: "fence-drain", nodes: 4, run: func(c *plantest.Cluster) {
			holder := ship(c)
			c.Logf("n%d drains", holder)
			c.Node(holder).Reg.Draining = true
			leasedRun(c, 40*time.Second)
		}},
		{name: "fence-without-majority", nodes: 3, run: func(c *plantest.Cluster) {
			holder := ship(c)
			for _, id := range others(c, holder) {
				c.Kill(id, true)
			}
			leasedRun(c, 60*time.Second)
			if out := executing(c, "web"); len(out) != 0 {
				c.Violate("n%v execute it without a majority", out)
			}
			c.Change("web", "signs new voters", func(s *appspec.Spec) { s.Voters, s.Term = []stmt.Key{c.Node(holder).Key}, s.Term+1 })
			leasedRun(c, 40*time.Second)
			if out := executing(c, "web"); len(out) != 1 {
				c.Violate("n%v execute it by the new voters", out)
			}
		}},
		{name: "keep-becomes-fence", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			c.Change("web", "fences it", func(s *appspec.Spec) {
				s.Partition, s.Term = appspec.PartitionFence, 1
				for _, n := range c.Nodes {
					s.Voters = append(s.Voters, n.Key)
				}
			})
			leasedRun(c, 40*time.Second)
		}},
	})
}

// In any history, a leased replica executes on at most one node. Once all nodes are back and
// connected, it is served.
func TestLeasedAnyHistory(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(3, 5).Draw(t, "nodes")
		c := plantest.NewCluster(n)
		c.Tick = 500 * time.Millisecond
		some := func() int { return rapid.IntRange(1, n).Draw(t, "node") }
		c.ShipWithContract(appspec.PartitionFence, "web", 2, 1, 2, 3)
		t.Repeat(map[string]func(*rapid.T){
			"kill":  func(t *rapid.T) { c.Kill(some(), rapid.Bool().Draw(t, "vms")) },
			"start": func(t *rapid.T) { c.Start(some()) },
			"split": func(t *rapid.T) { c.Node(some()).Side = rapid.IntRange(0, 1).Draw(t, "side") },
			"heal":  func(t *rapid.T) { c.Heal() },
			"drain": func(t *rapid.T) { x := c.Node(some()); x.Reg.Draining = !x.Reg.Draining },
			"change": func(t *rapid.T) {
				c.Change("web", "changes", func(s *appspec.Spec) {
					switch rapid.IntRange(0, 3).Draw(t, "what") {
					case 0:
						s.Restart++
					case 1:
						s.Pack = rapid.SampledFrom([]string{"p1", "p2"}).Draw(t, "pack")
					case 2:
						s.Phase = appspec.PhaseStopped
					case 3:
						s.Phase = appspec.PhaseRunning
					}
				})
			},
			"": func(t *rapid.T) {
				leasedRun(c, time.Duration(rapid.IntRange(1, 40).Draw(t, "halves"))*c.Tick)
				if len(c.Bad) > 0 {
					t.Fatalf("%s\n%s", fmt.Sprint(c.Bad), c.Log.String())
				}
			},
		})
		c.Heal()
		for _, n := range c.Nodes {
			c.Start(n.ID)
			n.Reg.Draining = false
		}
		leasedRun(c, 2*time.Minute)
		if bad := append(c.Bad, c.Settled()...); len(bad) > 0 {
			t.Fatalf("%s\n%s", fmt.Sprint(bad), c.Log.String())
		}
	})
}
