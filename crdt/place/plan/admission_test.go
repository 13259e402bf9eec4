package plan_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// At no moment do a node's VMs and claims use more memory, disk or CPUs than it has, whatever is
// shipped, resized, deleted, split, healed, killed or drained.
func TestNodesNeverOvercommit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 4).Draw(t, "nodes")
		c := plantest.NewCluster(n)
		c.Tick, c.Hysteresis = time.Second, 10*time.Second
		for _, n := range c.Nodes {
			n.Reg.Total = crdt.Resources{
				CPUs: rapid.IntRange(1, 2).Draw(t, "cpus"), Memory: rapid.Uint64Range(1, 4).Draw(t, "memory") << 29, Disk: rapid.Uint64Range(1, 5).Draw(t, "disk") * (5 << 30),
			}
		}
		node := func() int { return rapid.IntRange(1, n).Draw(t, "node") }
		for range rapid.IntRange(1, 10).Draw(t, "events") {
			switch rapid.IntRange(0, 9).Draw(t, "event") {
			case 0, 1: // several at once, of two owners
				for range rapid.IntRange(1, 4).Draw(t, "shipped") {
					id := fmt.Sprint("i", len(c.Sizes))
					c.Ship(id, rapid.IntRange(1, 3).Draw(t, "replicas"), "p1")
					s := c.Specs[id]
					s.Owner[0] -= byte(len(c.Sizes) % 2)
					s.VCPU = rapid.IntRange(1, 3).Draw(t, "vcpu")
					c.Sign(s)
				}
			case 2:
				c.Node(node()).Side = rapid.IntRange(0, 1).Draw(t, "side")
			case 3:
				c.Heal()
			case 4:
				c.Kill(node(), rapid.Bool().Draw(t, "vms"))
				c.Start(node())
			case 5:
				r := &c.Node(node()).Reg
				r.Draining = !r.Draining
			case 6, 7, 8:
				for range rapid.IntRange(1, 2).Draw(t, "resized") {
					c.Change(drawInstance(t, c), "other sizes", func(s *appspec.Spec) {
						s.VCPU = rapid.IntRange(1, 6).Draw(t, "vcpu")
						s.MemoryBytes = rapid.Uint64Range(1, 5).Draw(t, "memory") << 29
						s.DiskBytes = rapid.Uint64Range(1, 3).Draw(t, "disk") * (5 << 30)
						s.Phase = rapid.SampledFrom([]appspec.Phase{appspec.PhaseRunning, appspec.PhaseRunning, appspec.PhaseStopped}).Draw(t, "phase")
					})
				}
			case 9:
				c.Remove(drawInstance(t, c))
			}
			for range rapid.IntRange(1, 25).Draw(t, "seconds") {
				c.Run(time.Second)
				for _, n := range c.Nodes {
					if why := overcommitted(c, n); why != "" {
						t.Fatalf("n%d: %s\n%s", n.ID, why, c.Log.String())
					}
				}
			}
		}
		if len(c.Bad) > 0 {
			t.Fatal(strings.Join(c.Bad, "\n"))
		}
	})
}

func drawInstance(t *rapid.T, c *plantest.Cluster) string {
	return fmt.Sprint("i", rapid.IntRange(0, max(len(c.Sizes)-1, 0)).Draw(t, "instance"))
}

// overcommitted describes how far a node's VMs, and its claims without a VM, exceed its capacity.
func overcommitted(c *plantest.Cluster, n *plantest.SimNode) string {
	var sum crdt.Resources
	for _, vm := range n.Vms {
		sum = sum.Plus(vm.Size)
	}
	for s, cl := range n.Claims {
		waits := cl.Phase == crdt.ClaimClaimed || cl.Phase == crdt.ClaimFetching || cl.Phase == crdt.ClaimLaunching
		if waits && n.Vms[appspec.VMID(s.Instance, s.Slot)] == nil {
			sum = sum.Plus(c.Sizes[s.Instance][cl.SpecGeneration])
		}
	}
	has := n.Reg.Total
	switch {
	case sum.CPUs > has.CPUs*world.CPUOvercommit:
		return fmt.Sprintf("%d vCPUs of %d", sum.CPUs, has.CPUs*world.CPUOvercommit)
	case sum.Memory > has.Memory:
		return fmt.Sprintf("%d MiB of memory of %d", sum.Memory>>20, has.Memory>>20)
	case sum.Disk > has.Disk:
		return fmt.Sprintf("%d MiB of disk of %d", sum.Disk>>20, has.Disk>>20)
	}
	return ""
}

// A replica keeps its size, and reports why, while its node has no room for a larger one. It grows
// when there is room.
func TestGrowthWaitsForRoom(t *testing.T) {
	c := plantest.NewCluster(2)
	c.Ship("web", 1, "p1")
	c.Ship("db", 2, "p1")
	c.Run(10 * time.Second)
	boots := func() int { return c.Node(c.Holder("web", 0)).Vms["web-0"].Boots }
	c.Change("web", "wants 4 GiB", func(s *appspec.Spec) { s.MemoryBytes = 4 << 30 })
	c.Run(10 * time.Second)
	said := c.Explain(1, "web")
	spec := c.Specs["web"]
	word, reason := explain.Status(c.World(c.Node(1)), &spec)
	said += word + " { " + reason + " }\n"
	if boots() != 1 {
		t.Errorf("the replica booted %d times, want 1", boots())
	}
	c.Remove("db")
	c.Run(20 * time.Second)
	if word, reason := explain.Status(c.World(c.Node(1)), &spec); word != explain.Success || boots() != 2 {
		t.Errorf("with room to grow, the status is %s { %s } after %d boots; want SUCCESS and 2 boots", word, reason, boots())
	}
	for _, n := range c.Nodes {
		said = strings.ReplaceAll(strings.ReplaceAll(said, n.Key.String(), c.Name(n.Key)), n.Key.Short(), c.Name(n.Key))
	}
	plantest.CheckTranscript(t, "growth-without-room", c.Log.String()+said)
}

func TestASizeThatCanNeverFitKeepsNobodyWaiting(t *testing.T) {
	for _, phase := range []appspec.Phase{appspec.PhaseRunning, appspec.PhaseStopped} {
		c := plantest.NewCluster(2)
		c.Ship("web", 2, "p1")
		c.Run(10 * time.Second)
		c.Change("web", "wants 30 GiB", func(s *appspec.Spec) { s.MemoryBytes, s.Phase = 30<<30, phase })
		c.Run(10 * time.Second)
		c.Ship("db", 2, "p1")
		c.Run(20 * time.Second)
		if word, reason := explain.Status(c.World(c.Node(1)), new(c.Specs["db"])); word != explain.Success {
			t.Errorf("beside a %s app, the new one is %s { %s }", phase, word, reason)
		}
	}
}

func TestASizeOverItsOwnersQuotaTakesNoRoom(t *testing.T) {
	c := plantest.NewCluster(1)
	c.Quota = &stmt.Quota{Memory: 1 << 30}
	c.Ship("web", 1, "p1")
	c.Run(10 * time.Second)
	c.Change("web", "wants 3 GiB", func(s *appspec.Spec) { s.MemoryBytes = 3 << 30 })
	c.Run(10 * time.Second)
	if used := c.World(c.Node(1)).Used(c.Node(1).Key); used.Memory > c.Quota.Memory {
		t.Errorf("the owner takes %d MiB of the node", used.Memory>>20)
	}
}

func TestAStoppedReplicasNodeFetchesItsNewPack(t *testing.T) {
	c := plantest.NewCluster(1)
	c.Ship("web", 1, "p1")
	c.Run(10 * time.Second)
	c.Change("web", "stops with another pack", func(s *appspec.Spec) { s.Phase, s.Pack = appspec.PhaseStopped, "p2" })
	c.Run(20 * time.Second)
	if _, has := c.Node(1).Packs["p2"]; !has {
		t.Errorf("the node has the packs %v", c.Node(1).Packs)
	}
}
