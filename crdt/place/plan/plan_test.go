package plan_test

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// scenario is a history whose transcript is kept in testdata.
type scenario struct {
	name  string
	nodes int
	run   func(c *plantest.Cluster)
}

func TestScenarios(t *testing.T) {
	checkScenarios(t, []scenario{
		{name: "kill-and-return", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			victim := c.Holder("web", 0)
			c.Kill(victim, true)
			c.Run(30 * time.Second)
			c.Start(victim)
			c.Run(30 * time.Second)
		}},
		{name: "restart-within-the-delay", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			victim := c.Holder("web", 0)
			c.Kill(victim, false)
			c.Run(8 * time.Second)
			c.Start(victim)
			c.Run(30 * time.Second)
			if got := c.Node(victim).Vms[appspec.VMID("web", 0)]; got == nil || got.Boots != 1 {
				c.Violate("the VM did not live through the restart: %+v", got)
			}
		}},
		{name: "restart-after-the-delay", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			victim := c.Holder("web", 1)
			c.Kill(victim, false)
			c.Run(16 * time.Second)
			c.Start(victim)
			c.Run(30 * time.Second)
		}},
		{name: "partition-and-heal", nodes: 4, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			a, b := c.Holder("web", 0), c.Holder("web", 1)
			rest := []int{}
			for id := 1; id <= 4; id++ {
				if id != a && id != b {
					rest = append(rest, id)
				}
			}
			c.Split([]int{a, b}, rest)
			c.Run(40 * time.Second)
			c.Heal()
			c.Run(30 * time.Second)
		}},
		{name: "too-few-nodes", nodes: 1, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			c.Add(2)
			c.Run(20 * time.Second)
		}},
		{name: "scale", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			c.Change("web", "scales to 3", func(s *appspec.Spec) { s.Replicas = 3 })
			c.Run(10 * time.Second)
			c.Change("web", "scales to 1", func(s *appspec.Spec) { s.Replicas = 1 })
			c.Run(10 * time.Second)
		}},
		{name: "rolling-update", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			c.Ship("web", 2, "p2")
			c.Run(30 * time.Second)
		}},
		{name: "update-to-a-bad-pack", nodes: 2, run: func(c *plantest.Cluster) {
			c.Fails["p2"] = true
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			c.Ship("web", 2, "p2")
			c.Run(40 * time.Second)
			c.Ship("web", 2, "p3")
			c.Run(30 * time.Second)
		}},
		{name: "app-that-always-fails", nodes: 3, run: func(c *plantest.Cluster) {
			c.Fails["p1"] = true
			c.Ship("web", 1, "p1")
			c.Run(60 * time.Second)
			if len(c.Log.String()) > 4000 {
				c.Violate("the slot is handed round")
			}
			c.Ship("web", 1, "p2")
			c.Run(30 * time.Second)
		}},
		{name: "does-not-boot-with-its-data", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			holder := c.Holder("web", 0)
			disk := c.Node(holder).Vms[appspec.VMID("web", 0)]
			c.Fails["p1"] = true
			c.Change("web", "restarts, and its machine does not come up", func(s *appspec.Spec) { s.Restart++ })
			c.Run(2 * time.Minute)
			c.Fails["p1"], c.Hangs[holder] = false, true
			c.Logf("its guest hangs in boot")
			c.Run(15 * time.Minute)
			for _, n := range c.Nodes {
				if len(n.Vms) > 0 != (n.ID == holder) || n.ID == holder && n.Vms[appspec.VMID("web", 0)] != disk {
					c.Violate("n%d has %d VMs; the data is on n%d", n.ID, len(n.Vms), holder)
				}
			}
			c.Hangs[holder] = false
			c.Logf("it comes up")
			c.Run(time.Minute)
		}},
		{name: "host-reboots-with-the-data", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			holder := c.Holder("web", 0)
			disk := c.Node(holder).Vms[appspec.VMID("web", 0)]
			for range 2 {
				c.Kill(holder, true)
				c.Run(time.Minute)
				if c.Holder("web", 0) == holder {
					c.Violate("nobody took over")
				}
				c.Start(holder)
				c.Run(time.Minute)
				if c.Node(holder).Vms[appspec.VMID("web", 0)] != disk || !disk.Run {
					c.Violate("n%d has not taken its replica back", holder)
				}
			}
		}},
		{name: "former-host-is-cut-off", nodes: 4, run: func(c *plantest.Cluster) {
			// The node was drained, so its old disk gives it no right to the slot.
			c.Ship("blog", 1, "p1")
			c.Run(10 * time.Second)
			former := c.Node(c.Holder("blog", 0))
			c.Logf("n%d drains", former.ID)
			former.Reg.Draining = true
			c.Run(20 * time.Second)
			former.Reg.Draining = false
			host := c.Holder("blog", 0)
			vm := c.Node(host).Vms["blog-0"]
			c.Run(time.Minute)
			c.Split([]int{former.ID}, others(c, former.ID))
			c.Run(40 * time.Second)
			c.Heal()
			c.Run(time.Minute)
			if h := c.Holder("blog", 0); h != host || host == former.ID || c.Node(host).Vms["blog-0"] != vm {
				c.Violate("n%d runs it, not n%d, which served all users", h, host)
			}
		}},
		{name: "returns-when-another-has-settled", nodes: 2, run: func(c *plantest.Cluster) {
			c.Tick = time.Second
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			first := c.Holder("web", 0)
			c.Kill(first, true)
			c.Run(plan.SettleTime + time.Minute)
			c.Start(first)
			c.Run(time.Minute)
			if c.Holder("web", 0) == first {
				c.Violate("n%d drives out what was written for an hour", first)
			}
		}},
		{name: "more-memory-than-the-node-has", nodes: 2, run: func(c *plantest.Cluster) {
			c.Node(2).Reg.Total.Memory = 64 << 30
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			if c.Holder("web", 0) != 1 {
				c.Violate("the scenario needs web on the smaller node")
			}
			c.Change("web", "wants 8 GiB of memory", func(s *appspec.Spec) { s.MemoryBytes = 8 << 30 })
			c.Run(time.Minute)
			if len(c.Node(2).Vms) > 0 {
				c.Violate("n2 begins with an empty disk while the data is on n1")
			}
			c.Change("web", "wants 1 GiB", func(s *appspec.Spec) { s.MemoryBytes = 1 << 30 })
			c.Run(time.Minute)
		}},
		{name: "stop-and-start", nodes: 2, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			c.Change("web", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			c.Run(5 * time.Second)
			c.Change("web", "starts", func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning })
			c.Run(20 * time.Second)
			c.Change("web", "restarts", func(s *appspec.Spec) { s.Restart++ })
			c.Run(20 * time.Second)
			c.Remove("web")
			c.Run(2 * time.Second)
		}},
		{name: "dead-for-good-then-drain", nodes: 8, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			c.Kill(c.Holder("web", 0), true)
			c.Run(60 * time.Second)
			n := c.Node(c.Holder("web", 0))
			c.Logf("n%d drains", n.ID)
			n.Reg.Draining = true
			c.Run(60 * time.Second)
		}},
		{name: "size-out-of-bounds", nodes: 2, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			c.Change("web", "wants 64 MiB", func(s *appspec.Spec) { s.MemoryBytes = 64 << 20 })
			c.Run(30 * time.Second)
			for id := range 2 {
				for _, vm := range c.Node(id + 1).Vms {
					if vm.Boots != 1 {
						c.Violate("n%d booted its VM %d times", id+1, vm.Boots)
					}
				}
			}
			c.Change("web", "wants 1 GiB", func(s *appspec.Spec) { s.MemoryBytes = 1 << 30 })
			c.Run(30 * time.Second)
		}},
		{name: "disk-offered-shrinks", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			n := c.Node(c.Holder("web", 0))
			c.Logf("n%d offers 1 GiB of disk", n.ID)
			n.Reg.Total.Disk = 1 << 30
			c.Run(30 * time.Second)
		}},
		{name: "guest-hangs-in-boot", nodes: 2, run: func(c *plantest.Cluster) {
			c.Hangs[1], c.Hangs[2] = true, true
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			for id := range 2 {
				c.Hangs[id+1] = len(c.Node(id+1).Claims) > 0
			}
			c.Run(15 * time.Minute)
			c.Hangs = nil
			c.Run(5 * time.Minute)
		}},
		{name: "node-joins-and-takes-its-share", nodes: 2, run: func(c *plantest.Cluster) {
			// The ranking of wiki is n3, n2, n1.
			c.Ship("wiki", 2, "p1")
			c.Run(10 * time.Second)
			c.Add(3)
			c.Logf("n3 joins")
			c.Run(6 * time.Minute)
		}},
		{name: "node-joins-and-hangs", nodes: 2, run: func(c *plantest.Cluster) {
			c.Tick = time.Second
			c.Ship("wiki", 2, "p1")
			c.Run(10 * time.Second)
			c.Add(3)
			c.Hangs[3] = true
			c.Logf("n3 joins; its guests hang in boot")
			c.Run(40 * time.Minute)
			c.Hangs[3] = false
			c.Logf("n3 is well")
			c.Run(40 * time.Minute)
		}},
		{name: "over-quota", nodes: 3, run: func(c *plantest.Cluster) {
			c.Quota = &stmt.Quota{Replicas: 2, Memory: 1 << 30}
			c.Ship("web", 1, "p1")
			c.Run(10 * time.Second)
			c.Ship("app", 2, "p1") // its ID comes first, but web runs
			c.Run(10 * time.Second)
			c.Change("web", "wants 1 GiB", func(s *appspec.Spec) { s.MemoryBytes = 1 << 30 })
			c.Run(10 * time.Second)
			c.Change("web", "wants 512 MiB", func(s *appspec.Spec) { s.MemoryBytes = 512 << 20 })
			c.Run(10 * time.Second)
			c.Remove("web")
			c.Run(20 * time.Second)
			c.Quota.Replicas = 1
			c.Logf("the quota is 1 replica")
			c.Run(10 * time.Second)
			c.Quota = nil
			c.Logf("there is no quota")
			c.Run(10 * time.Second)
		}},
		{name: "drain-one-by-one-and-undrain", nodes: 4, run: func(c *plantest.Cluster) {
			for _, id := range []string{"mail", "wiki", "chat"} {
				c.Ship(id, 2, "p1")
			}
			c.Run(10 * time.Second)
			busy := c.Node(1)
			for _, n := range c.Nodes {
				if len(n.Claims) > len(busy.Claims) {
					busy = n
				}
			}
			c.Logf("n%d drains", busy.ID)
			busy.Reg.Draining = true
			c.Run(30 * time.Second)
			if len(busy.Claims) > 0 || len(busy.Vms) > 0 {
				c.Violate("n%d is not empty", busy.ID)
			}
			c.Logf("n%d does not drain any more", busy.ID)
			busy.Reg.Draining = false
			c.Run(time.Minute)
		}},
		{name: "drain-is-called-off", nodes: 4, run: func(c *plantest.Cluster) {
			for _, id := range []string{"mail", "wiki", "chat"} {
				c.Ship(id, 2, "p1")
			}
			c.Run(10 * time.Second)
			n := c.Node(c.Holder("mail", 0))
			c.Logf("n%d drains", n.ID)
			n.Reg.Draining = true
			c.Run(2 * time.Second)
			c.Logf("n%d does not drain any more", n.ID)
			n.Reg.Draining = false
			c.Run(time.Minute)
		}},
		{name: "drain", nodes: 3, run: func(c *plantest.Cluster) {
			c.Ship("web", 2, "p1")
			c.Run(10 * time.Second)
			n := c.Node(c.Holder("web", 0))
			c.Logf("n%d drains", n.ID)
			n.Reg.Draining = true
			c.Run(20 * time.Second)
		}},
	})
}

func checkScenarios(t *testing.T, scenarios []scenario) {
	for _, sc := range scenarios {
		t.Run(sc.name, func(t *testing.T) {
			c := plantest.NewCluster(sc.nodes)
			sc.run(c)
			for _, b := range append(c.Bad, c.Settled()...) {
				t.Error(b)
			}
			plantest.CheckTranscript(t, sc.name, c.Log.String())
			before := c.Log.Len()
			c.Run(2 * time.Minute)
			if extra := c.Log.String()[before:]; extra != "" {
				t.Errorf("not settled:\n%s", extra)
			}
			if !testtier.Slow() {
				return
			}
			// Wall clocks that jump by an hour in either direction change nothing.
			jumpy := plantest.NewCluster(sc.nodes)
			jumpy.Jumps = time.Hour
			sc.run(jumpy)
			if got := jumpy.Log.String(); got != c.Log.String()[:before] {
				t.Errorf("the scenario's log differs when wall clocks jump:\n%s", got)
			}
		})
	}
}

// After any history, once all nodes are back and connected, each slot is served exactly once,
// nothing is left over, and nothing moves.
func TestAnyHistorySettles(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 5).Draw(t, "nodes")
		c := plantest.NewCluster(n)
		c.Tick = 500 * time.Millisecond
		someNode := func() int { return rapid.IntRange(1, n).Draw(t, "node") }
		ids := []string{"a", "b"}
		t.Repeat(map[string]func(*rapid.T){
			"ship": func(t *rapid.T) {
				c.Ship(rapid.SampledFrom(ids).Draw(t, "id"), rapid.IntRange(1, 4).Draw(t, "replicas"),
					rapid.SampledFrom([]string{"p1", "p2"}).Draw(t, "pack"))
			},
			"kill":   func(t *rapid.T) { c.Kill(someNode(), rapid.Bool().Draw(t, "vms")) },
			"start":  func(t *rapid.T) { c.Start(someNode()) },
			"split":  func(t *rapid.T) { c.Node(someNode()).Side = rapid.IntRange(0, 2).Draw(t, "side") },
			"drain":  func(t *rapid.T) { c.Node(someNode()).Reg.Draining = true },
			"delete": func(t *rapid.T) { c.Remove(rapid.SampledFrom(ids).Draw(t, "id")) },
			"change": func(t *rapid.T) {
				c.Change(rapid.SampledFrom(ids).Draw(t, "id"), "changes", func(s *appspec.Spec) {
					switch rapid.IntRange(0, 3).Draw(t, "what") {
					case 0:
						s.Restart++
					case 1:
						s.Recreate++
					case 2:
						s.Phase = appspec.PhaseStopped
					case 3:
						s.Phase = appspec.PhaseRunning
					}
				})
			},
			"": func(t *rapid.T) {
				c.Run(time.Duration(rapid.IntRange(1, 30).Draw(t, "halves")) * c.Tick)
				if len(c.Bad) > 0 {
					t.Fatalf("%s\n%s", strings.Join(c.Bad, "\n"), c.Log.String())
				}
			},
		})
		c.Heal()
		for _, n := range c.Nodes {
			c.Start(n.ID)
			n.Reg.Draining = false
		}
		c.Run(90 * time.Second)
		if bad := append(c.Bad, c.Settled()...); len(bad) > 0 {
			t.Fatalf("%s\n%s", strings.Join(bad, "\n"), c.Log.String())
		}
		before := c.Log.Len()
		c.Run(30 * time.Second)
		if extra := c.Log.String()[before:]; extra != "" {
			t.Fatalf("not settled:\n%s", c.Log.String())
		}
	})
}

// One replica serves throughout when an owner reverts a change during its rollout.
func TestChangeTakenBackMidway(t *testing.T) {
	c := plantest.NewCluster(3)
	c.Ship("web", 2, "p")
	c.Run(20 * time.Second)
	c.Change("web", "ships q", func(s *appspec.Spec) { s.Pack = "q"; s.NameDisk("q") })
	began := false
	for !began {
		c.Run(c.Tick)
		if c.Now > time.Minute {
			t.Fatalf("replica 1 never starts the change\n%s", c.Log.String())
		}
		for _, n := range c.Nodes {
			cl, has := n.Claims[plan.Slot{"web", 1}]
			began = began || has && cl.Pack == "q" && cl.Phase == crdt.ClaimLaunching
		}
	}
	c.Change("web", "goes back to p", func(s *appspec.Spec) { s.Pack = "p"; s.NameDisk("p") })
	for end := c.Now + time.Minute; c.Now < end; c.Run(c.Tick) {
		if got := serving(c, "web"); got[0] == 0 && got[1] == 0 {
			t.Fatalf("nobody serves\n%s", c.Log.String())
		}
	}
	for _, n := range c.Nodes {
		for _, cl := range n.Claims {
			if cl.Pack != "p" || !cl.Ready {
				t.Errorf("n%d has %+v", n.ID, cl)
			}
		}
	}
}

// When two halves of a network meet, a node may see the other half's claim before it hears from the
// claim's node. It gives that node time to answer.
func TestNobodyTakesOverInTheMomentOfReunion(t *testing.T) {
	w, _ := plantest.World3()
	s := &w.Instances[0]
	s.Replicas, s.Partition, s.Voters = 1, appspec.PartitionStopMinority, []stmt.Key{{1}, {2}, {3}}
	halted, runs := plantest.ClaimOf(2, 0, crdt.ClaimStopped, false), plantest.ClaimOf(3, 0, crdt.ClaimRunning, true)
	halted.Generation, runs.Generation = 1, 2
	w.Claims[s.ID] = []crdt.Claim{halted, runs}
	now := 100 * time.Second
	w.Dead = map[stmt.Key]time.Duration{{3}: now}
	w.Seen = map[stmt.Key]bool{{1}: true, {2}: true}
	in := plan.Input{Self: stmt.Key{1}, World: w, Timers: plan.Timers{Failed: map[plan.Slot]time.Duration{{s.ID, 0}: now - time.Minute}}}
	for after, want := range map[time.Duration]int{time.Second: 0, 9 * time.Second: 0, time.Minute: 1} {
		in.Now = now + after
		if out := plan.Plan(in); len(out.Claims) != want {
			t.Errorf("%v after the partition healed, the number of claims is wrong: %+v", after, out.Claims)
		}
	}
}
