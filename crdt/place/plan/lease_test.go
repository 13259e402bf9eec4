package plan

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

var leaseTimes = lease.Times{Lease: 12 * time.Second, Margin: 2 * time.Second}

// leaseDriver votes and holds leases for a node, with the real code. Its messages take no time, and
// reach the nodes that the node reaches.
type leaseDriver struct {
	voter  *lease.Voter
	tenant *leasing.Manager
	until  map[string]time.Duration // by VM ID: the deadline that each shim received
}

func (c *cluster) leaseDriverOf(n *simNode) *leaseDriver {
	if c.leaseDrivers == nil {
		c.leaseDrivers = map[int]*leaseDriver{}
	}
	b := c.leaseDrivers[n.id]
	if b == nil {
		// The voter has been running for a long time.
		v := lease.NewVoter(leaseTimes, "boot", epoch, &lease.Memory{Boot: "boot"})
		b = &leaseDriver{voter: v, tenant: leasing.NewManager(leaseTimes, n.key), until: map[string]time.Duration{}}
		c.leaseDrivers[n.id] = b
	}
	return b
}

func (c *cluster) mayRun(n *simNode, id string, vm *simVM) bool {
	return !vm.leased || epoch+c.now < c.leaseDriverOf(n).until[id]
}

func (c *cluster) leases(n *simNode) map[string]leasing.Status {
	return c.leaseDriverOf(n).tenant.Status(epoch + c.now)
}

// stepLeases does for one node what the real driver does.
func (c *cluster) stepLeases(n *simNode, want []leasing.Lease) {
	b := c.leaseDriverOf(n)
	b.tenant.Want(want)
	vms := map[string]leasing.VM{}
	for id, vm := range n.vms {
		vms[id] = leasing.VM{IsLeased: vm.leased, HeldUntil: b.until[id], Stopped: !vm.run}
	}
	for news := true; news; {
		out := b.tenant.Step(epoch+c.now, vms, func() uint64 { return uint64(c.now) })
		news = c.sendRequests(n, out.Asks)
		for _, e := range out.Tell {
			b.until[e.VM] = max(b.until[e.VM], e.Until)
			b.tenant.Told(e)
		}
	}
	maps.DeleteFunc(b.until, func(id string, _ time.Duration) bool { return n.vms[id] == nil || !n.vms[id].run })
}

func (c *cluster) sendRequests(n *simNode, asks []lease.Ask) (news bool) {
	for len(asks) > 0 {
		a := asks[0]
		asks = asks[1:]
		i := slices.IndexFunc(c.nodes, func(o *simNode) bool { return o.key == a.To })
		if i < 0 || c.nodes[i] != n && !c.reach(n, c.nodes[i]) {
			continue
		}
		more, further := c.leaseDriverOf(n).tenant.Answer(epoch+c.now, a, c.answerRequest(c.nodes[i], n, a.Request))
		asks, news = append(asks, more...), news || further
	}
	return news
}

// answerRequest answers from the voter's own state, as the real driver does.
func (c *cluster) answerRequest(voter, from *simNode, r lease.Request) lease.Answer {
	s, ok := c.specs[r.Instance]
	if !ok || !slices.Contains(s.Voters, voter.key) || r.Set != lease.SetOf(s.Term, s.Voters) {
		return lease.Answer{Reason: "not a voter"}
	}
	known, claims := uint64(0), false
	for _, cl := range c.world(voter).Claims[r.Instance] {
		if cl.Slot != 0 || cl.Phase == crdt.ClaimFailed {
			continue
		}
		known = max(known, cl.Generation)
		if cl.Node == from.key {
			r.Generation, claims = cl.Generation, true
		}
	}
	if !claims && !r.Release {
		return lease.Answer{Reason: "no claim"}
	}
	a, _ := c.leaseDriverOf(voter).voter.Ask(epoch+c.now, r, known)
	return a
}

// executing returns the nodes on which the VM of a leased instance executes now.
func (c *cluster) executing(id string) (out []int) {
	for _, n := range c.nodes {
		if vm := n.vms[appspec.VMID(id, 0)]; vm != nil && vm.run && c.mayRun(n, appspec.VMID(id, 0), vm) {
			out = append(out, n.id)
		}
	}
	return out
}

// leasedRun is run, with a check after every tick.
func (c *cluster) leasedRun(d time.Duration) {
	for end := c.now + d; c.now < end; {
		for _, n := range c.nodes {
			if !n.up {
				c.leaseDriverOf(n).tenant = leasing.NewManager(leaseTimes, n.key) // the VMs keep their deadlines
			}
		}
		c.run(c.tick)
		if s, ok := c.specs["web"]; ok && s.Partition == appspec.PartitionFence {
			if out := c.executing("web"); len(out) > 1 {
				c.violate("web executes on n%v at once", out)
			}
		}
	}
}

// awaitSuccessor runs until a node other than former has claimed a slot, and returns that node.
func (c *cluster) awaitSuccessor(id string, former int) int {
	for end := c.now + 10*time.Minute; c.now < end; c.leasedRun(c.tick) {
		for _, n := range c.nodes {
			if _, claims := n.claims[Slot{id, 0}]; claims && n.id != former {
				return n.id
			}
		}
	}
	c.violate("nobody has taken %s over", id)
	return former
}

// All hosts lose power and boot again. The serving node's stored claim is not settled,
// so its generation is even, as for a node without data. The former host, which was away all that
// time, must not take the replica back.
func TestServingNodeKeepsReplicaAcrossAPowerCut(t *testing.T) {
	for _, contract := range []string{appspec.PartitionFence, appspec.PartitionStopMinority} {
		w, s := world3()
		s.Replicas, s.Partition, s.Voters = 1, contract, []stmt.Key{{1}, {2}, {3}}
		w.Seen = map[stmt.Key]bool{{1}: true, {2}: true, {3}: true}
		for i := range w.Nodes {
			w.Nodes[i].Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept}
		}
		former, served := claimOf(1, 0, crdt.ClaimRunning, true), claimOf(2, 0, crdt.ClaimRunning, true)
		served.Generation = 2
		disk := VMStatus{Incarnation: appspec.Incarnation(s, s.Pack), Restart: RestartToken(s), Phase: VMStopped, HasData: true}
		decide := func(self byte) Output {
			return Plan(Input{Self: stmt.Key{self}, World: w, VMs: map[string]VMStatus{"web-0": disk}, Packs: map[string]PackStatus{"p1": {State: Complete}}})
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
	ship := func(c *cluster) int {
		c.shipWithContract(appspec.PartitionFence, "web", 2, 1, 2, 3)
		c.leasedRun(15 * time.Second)
		h := c.holder("web", 0)
		if h == 0 {
			c.violate("nobody runs it")
			return 1
		}
		return h
	}
	checkScenarios(t, []scenario{
		{"fence-cut-off", 4, func(c *cluster) {
			holder := ship(c)
			c.split([]int{holder}, c.others(holder))
			c.leasedRun(60 * time.Second)
			if out := c.executing("web"); len(out) != 1 || out[0] == holder {
				c.violate("n%v execute it", out)
			}
			c.heal()
			c.leasedRun(40 * time.Second)
		}},
		{"fence-voters-return", 6, func(c *cluster) {
			holder := ship(c)
			vm := c.node(holder).vms["web-0"]
			c.outageOfVoters(holder)
			if out := c.executing("web"); len(out) != 1 || out[0] != holder || c.node(holder).vms["web-0"] != vm {
				c.violate("n%v execute it, not n%d, which lived all along and has the disk", out, holder)
			}
		}},
		{"fence-short-cut", 4, func(c *cluster) {
			holder := ship(c)
			c.split([]int{holder}, c.others(holder))
			c.leasedRun(12 * time.Second)
			if out := c.executing("web"); len(out) != 0 {
				c.violate("n%v execute it: its lease has ended, and others wait", out)
			}
			c.heal()
			c.leasedRun(20 * time.Second)
			if out := c.executing("web"); len(out) != 1 || c.node(out[0]).vms["web-0"].boots != 1 {
				c.violate("n%v execute it", out)
			}
		}},
		{"fence-holder-dies", 4, func(c *cluster) {
			holder := ship(c)
			c.kill(holder, true)
			c.leasedRun(60 * time.Second)
			c.start(holder)
			c.leasedRun(40 * time.Second)
		}},
		{"fence-host-returns-before-the-other-serves", 4, func(c *cluster) {
			holder := ship(c)
			disk := c.node(holder).vms["web-0"]
			c.kill(holder, true)
			for _, id := range c.others(holder) {
				c.hangs[id] = true
			}
			heir := c.awaitSuccessor("web", holder)
			c.logf("n%d has claimed the slot, and waits for the lease", heir)
			c.start(holder)
			c.leasedRun(40 * time.Second)
			if out := c.executing("web"); len(out) != 1 || out[0] != holder || c.node(holder).vms["web-0"] != disk {
				c.violate("n%v execute it, not n%d, which has the data", out, holder)
			}
			c.kill(holder, true)
			heir = c.awaitSuccessor("web", holder)
			for len(c.executing("web")) == 0 && c.now < 10*time.Minute {
				c.leasedRun(c.tick)
			}
			c.logf("the machine of n%d boots", heir)
			c.start(holder)
			c.leasedRun(40 * time.Second)
			if out := c.executing("web"); len(out) != 1 || out[0] != holder || c.node(holder).vms["web-0"] != disk {
				c.violate("n%v execute it, not n%d, which has the data", out, holder)
			}
		}},
		{"fence-host-returns-when-the-other-serves", 4, func(c *cluster) {
			holder := ship(c)
			c.kill(holder, true)
			for c.holder("web", 0) == 0 && c.now < 10*time.Minute {
				c.leasedRun(c.tick)
			}
			heir := c.holder("web", 0)
			c.start(holder)
			c.leasedRun(40 * time.Second)
			if out := c.executing("web"); len(out) != 1 || out[0] != heir {
				c.violate("n%v execute it, not n%d, whose users have written to it", out, heir)
			}
		}},
		{"fence-daemon-restarts", 3, func(c *cluster) {
			holder := ship(c)
			c.kill(holder, false)
			c.leasedRun(4 * time.Second)
			c.start(holder)
			c.leasedRun(20 * time.Second)
			if vm := c.node(holder).vms["web-0"]; vm == nil || vm.boots != 1 {
				c.violate("a restart of the daemon rebooted the VM: %+v", vm)
			}
		}},
		{"fence-drain", 4, func(c *cluster) {
			holder := ship(c)
			c.logf("n%d drains", holder)
			c.node(holder).reg.Draining = true
			c.leasedRun(40 * time.Second)
		}},
		{"fence-without-majority", 3, func(c *cluster) {
			holder := ship(c)
			for _, id := range c.others(holder) {
				c.kill(id, true)
			}
			c.leasedRun(60 * time.Second)
			if out := c.executing("web"); len(out) != 0 {
				c.violate("n%v execute it without a majority", out)
			}
			c.change("web", "signs new voters", func(s *appspec.Spec) { s.Voters, s.Term = []stmt.Key{c.node(holder).key}, s.Term+1 })
			c.leasedRun(40 * time.Second)
			if out := c.executing("web"); len(out) != 1 {
				c.violate("n%v execute it by the new voters", out)
			}
		}},
		{"keep-becomes-fence", 3, func(c *cluster) {
			c.ship("web", 1, "p1")
			c.run(10 * time.Second)
			c.change("web", "fences it", func(s *appspec.Spec) {
				s.Partition, s.Term = appspec.PartitionFence, 1
				for _, n := range c.nodes {
					s.Voters = append(s.Voters, n.key)
				}
			})
			c.leasedRun(40 * time.Second)
		}},
	})
}

// In any history, a leased replica executes on at most one node. Once all nodes are back and
// connected, it is served.
func TestLeasedAnyHistory(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(3, 5).Draw(t, "nodes")
		c := newCluster(n)
		c.tick = 500 * time.Millisecond
		some := func() int { return rapid.IntRange(1, n).Draw(t, "node") }
		c.shipWithContract(appspec.PartitionFence, "web", 2, 1, 2, 3)
		t.Repeat(map[string]func(*rapid.T){
			"kill":  func(t *rapid.T) { c.kill(some(), rapid.Bool().Draw(t, "vms")) },
			"start": func(t *rapid.T) { c.start(some()) },
			"split": func(t *rapid.T) { c.node(some()).side = rapid.IntRange(0, 1).Draw(t, "side") },
			"heal":  func(t *rapid.T) { c.heal() },
			"drain": func(t *rapid.T) { x := c.node(some()); x.reg.Draining = !x.reg.Draining },
			"change": func(t *rapid.T) {
				c.change("web", "changes", func(s *appspec.Spec) {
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
				c.leasedRun(time.Duration(rapid.IntRange(1, 40).Draw(t, "halves")) * c.tick)
				if len(c.bad) > 0 {
					t.Fatalf("%s\n%s", fmt.Sprint(c.bad), c.log.String())
				}
			},
		})
		c.heal()
		for _, n := range c.nodes {
			c.start(n.id)
			n.reg.Draining = false
		}
		c.leasedRun(2 * time.Minute)
		if bad := append(c.bad, c.settled()...); len(bad) > 0 {
			t.Fatalf("%s\n%s", fmt.Sprint(bad), c.log.String())
		}
	})
}
