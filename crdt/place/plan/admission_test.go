package plan

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// At no moment do a node's VMs and claims use more memory, disk or CPUs than it has, whatever is
// shipped, resized, deleted, split, healed, killed or drained.
func TestNodesNeverOvercommit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 4).Draw(t, "nodes")
		c := newCluster(n)
		c.tick, c.hysteresis = time.Second, 10*time.Second
		for _, n := range c.nodes {
			n.reg.Total = crdt.Resources{
				CPUs: rapid.IntRange(1, 2).Draw(t, "cpus"), Memory: rapid.Uint64Range(1, 4).Draw(t, "memory") << 29, Disk: rapid.Uint64Range(1, 5).Draw(t, "disk") * (5 << 30),
			}
		}
		node := func() int { return rapid.IntRange(1, n).Draw(t, "node") }
		for range rapid.IntRange(1, 10).Draw(t, "events") {
			switch rapid.IntRange(0, 9).Draw(t, "event") {
			case 0, 1: // several at once, of two owners
				for range rapid.IntRange(1, 4).Draw(t, "shipped") {
					id := fmt.Sprint("i", len(c.sizes))
					c.ship(id, rapid.IntRange(1, 3).Draw(t, "replicas"), "p1")
					s := c.specs[id]
					s.Owner[0] -= byte(len(c.sizes) % 2)
					s.VCPU = rapid.IntRange(1, 3).Draw(t, "vcpu")
					c.sign(s)
				}
			case 2:
				c.node(node()).side = rapid.IntRange(0, 1).Draw(t, "side")
			case 3:
				c.heal()
			case 4:
				c.kill(node(), rapid.Bool().Draw(t, "vms"))
				c.start(node())
			case 5:
				r := &c.node(node()).reg
				r.Draining = !r.Draining
			case 6, 7, 8:
				for range rapid.IntRange(1, 2).Draw(t, "resized") {
					c.change(drawInstance(t, c), "other sizes", func(s *appspec.Spec) {
						s.VCPU = rapid.IntRange(1, 6).Draw(t, "vcpu")
						s.MemoryBytes = rapid.Uint64Range(1, 5).Draw(t, "memory") << 29
						s.DiskBytes = rapid.Uint64Range(1, 3).Draw(t, "disk") * (5 << 30)
						s.Phase = rapid.SampledFrom([]appspec.Phase{appspec.PhaseRunning, appspec.PhaseRunning, appspec.PhaseStopped}).Draw(t, "phase")
					})
				}
			case 9:
				c.remove(drawInstance(t, c))
			}
			for range rapid.IntRange(1, 25).Draw(t, "seconds") {
				c.run(time.Second)
				for _, n := range c.nodes {
					if why := overcommitted(c, n); why != "" {
						t.Fatalf("n%d: %s\n%s", n.id, why, c.log.String())
					}
				}
			}
		}
		if len(c.bad) > 0 {
			t.Fatal(strings.Join(c.bad, "\n"))
		}
	})
}

func drawInstance(t *rapid.T, c *cluster) string {
	return fmt.Sprint("i", rapid.IntRange(0, max(len(c.sizes)-1, 0)).Draw(t, "instance"))
}

// overcommitted describes how far a node's VMs, and its claims without a VM, exceed its capacity.
func overcommitted(c *cluster, n *simNode) string {
	var sum crdt.Resources
	for _, vm := range n.vms {
		sum = sum.Plus(vm.size)
	}
	for s, cl := range n.claims {
		waits := cl.Phase == crdt.ClaimClaimed || cl.Phase == crdt.ClaimFetching || cl.Phase == crdt.ClaimLaunching
		if waits && n.vms[appspec.VMID(s.Instance, s.Slot)] == nil {
			sum = sum.Plus(c.sizes[s.Instance][cl.SpecGeneration])
		}
	}
	has := n.reg.Total
	switch {
	case sum.CPUs > has.CPUs*CPUOvercommit:
		return fmt.Sprintf("%d vCPUs of %d", sum.CPUs, has.CPUs*CPUOvercommit)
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
	c := newCluster(2)
	c.ship("web", 1, "p1")
	c.ship("db", 2, "p1")
	c.run(10 * time.Second)
	boots := func() int { return c.node(c.holder("web", 0)).vms["web-0"].boots }
	c.change("web", "wants 4 GiB", func(s *appspec.Spec) { s.MemoryBytes = 4 << 30 })
	c.run(10 * time.Second)
	said := c.explain(1, "web")
	spec := c.specs["web"]
	word, reason := Status(c.world(c.node(1)), &spec)
	said += word + " { " + reason + " }\n"
	if boots() != 1 {
		t.Errorf("the replica booted %d times, want 1", boots())
	}
	c.remove("db")
	c.run(20 * time.Second)
	if word, reason := Status(c.world(c.node(1)), &spec); word != Success || boots() != 2 {
		t.Errorf("with room to grow, the status is %s { %s } after %d boots; want SUCCESS and 2 boots", word, reason, boots())
	}
	for _, n := range c.nodes {
		said = strings.ReplaceAll(strings.ReplaceAll(said, n.key.String(), c.name(n.key)), n.key.Short(), c.name(n.key))
	}
	checkTranscript(t, "growth-without-room", c.log.String()+said)
}

func TestASizeThatCanNeverFitKeepsNobodyWaiting(t *testing.T) {
	for _, phase := range []appspec.Phase{appspec.PhaseRunning, appspec.PhaseStopped} {
		c := newCluster(2)
		c.ship("web", 2, "p1")
		c.run(10 * time.Second)
		c.change("web", "wants 30 GiB", func(s *appspec.Spec) { s.MemoryBytes, s.Phase = 30<<30, phase })
		c.run(10 * time.Second)
		c.ship("db", 2, "p1")
		c.run(20 * time.Second)
		if word, reason := Status(c.world(c.node(1)), new(c.specs["db"])); word != Success {
			t.Errorf("beside a %s app, the new one is %s { %s }", phase, word, reason)
		}
	}
}

func TestASizeOverItsOwnersQuotaTakesNoRoom(t *testing.T) {
	c := newCluster(1)
	c.quota = &stmt.Quota{Memory: 1 << 30}
	c.ship("web", 1, "p1")
	c.run(10 * time.Second)
	c.change("web", "wants 3 GiB", func(s *appspec.Spec) { s.MemoryBytes = 3 << 30 })
	c.run(10 * time.Second)
	if used := c.world(c.node(1)).Used(c.node(1).key); used.Memory > c.quota.Memory {
		t.Errorf("the owner takes %d MiB of the node", used.Memory>>20)
	}
}

func TestAStoppedReplicasNodeFetchesItsNewPack(t *testing.T) {
	c := newCluster(1)
	c.ship("web", 1, "p1")
	c.run(10 * time.Second)
	c.change("web", "stops with another pack", func(s *appspec.Spec) { s.Phase, s.Pack = appspec.PhaseStopped, "p2" })
	c.run(20 * time.Second)
	if _, has := c.node(1).packs["p2"]; !has {
		t.Errorf("the node has the packs %v", c.node(1).packs)
	}
}
