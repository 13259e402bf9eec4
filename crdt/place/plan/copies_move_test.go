package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const handedToSecond = "n1: stopped hold standbys=23 voters=123 to=2; n2: hold"

func TestCopiedReplicaIsHandedOver(t *testing.T) {
	for name, cause := range map[string]func(c *plantest.CopySwarm){
		"move":  func(c *plantest.CopySwarm) { c.OrderMove("m1", stmt.Key{}) },
		"drain": func(c *plantest.CopySwarm) { c.Node(1).Draining = true },
		"another region": func(c *plantest.CopySwarm) {
			c.Node(2).Region, c.Node(3).Region = "west", "west"
			c.Change(func(s *appspec.Spec) { s.Region = "west" })
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 3)
			c.Start(2, 3)
			c.Hosts[2].Secrets = map[string]string{"db": crdt.AwaitsSecrets}
			cause(c)
			c.Expect(0, steady)
			c.ExpectStatus("SUCCESS moving: replica 0: it moves to n2 once that node is ready for it")
			c.Hosts[2].Secrets = nil
			c.Expect(0, handedToSecond)
			c.ExpectStatus("PENDING moving: 0 of 1 replicas ready: replica 0 is stopped on n1: it moves to n2")
			c.Record(plantest.Db0, 2, 2, 1, 3)
			c.Pass(0)
			c.ExpectStatus("SUCCESS ready: ")
			c.ExpectDecision("n1 handed db over to n2")
		})
	}
}

// A VM that its node has stopped would start on the next one.
func TestSwitchedOffServerIsHandedOverAsItIs(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.OrderMove("m1", c.Key(2))
	c.Pass(0)
	h, id := c.Hosts[1], appspec.VMID("db", 0)
	vm := h.Vms[id]
	vm.Why.Code = codes.SwitchedOff
	h.Vms[id] = vm
	c.Step(c.Key(1), h)
	if h.Out.Copies[0].HandTo != c.Key(2) || !h.Out.VMs[0].Run {
		t.Errorf("n1 wants %+v and %+v", h.Out.Copies, h.Out.VMs)
	}
}

func TestHandoverWaitsForTheCheckpoints(t *testing.T) {
	for _, tt := range []struct {
		name          string
		drains        bool
		problem, want string
	}{
		{"a move", false, "", handedToSecond},
		{"a drain", true, "", handedToSecond},
		{"a damaged one fails a move", false, "damaged", steady},
		{"a damaged one only delays a drain", true, "damaged", handedToSecond},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 3)
			c.Start(2, 3)
			lack := func(problem string, nodes ...stmt.Key) {
				s := c.Hosts[1].Copies[plantest.Db0]
				s.LackCheckpoints, s.Peers[0].Problem = nodes, problem
				c.Hosts[1].Copies[plantest.Db0] = s
			}
			lack("", c.Key(2))
			c.Node(1).Draining = tt.drains
			if !tt.drains {
				c.OrderMove("m1", c.Key(2))
			}
			c.Expect(0, steady)
			c.Expect(time.Hour, steady)
			lack("")
			if tt.problem != "" {
				lack(tt.problem, c.Key(2))
				c.Expect(0, steady)
				c.Now += plan.CheckpointsLimit
			}
			c.Expect(0, tt.want)
			if tt.want == steady {
				c.ExpectMove("failed: n2 lacks a checkpoint; free space there, or delete a damaged one with form checkpoint rm: damaged")
			}
		})
	}
}

func TestTargetBecomesAStandbyFirst(t *testing.T) {
	c := plantest.NewCopySwarm(t, 4)
	c.Start(2, 3)
	c.OrderMove("m1", c.Key(4))
	c.Expect(0, "n1: running hold standbys=234 voters=123")
	c.ExpectMove("pending")
	c.Record(plantest.Db0, 1, 1, 2, 3, 4)
	c.Expect(0, "n1: stopped hold standbys=234 voters=123 to=4; n4: hold")
	c.Record(plantest.Db0, 2, 4, 2, 3)
	c.Expect(0, "n4: running hold standbys=23 voters=234")
	c.ExpectMove("done")
	c.Kill(4)
	c.ExpectMove("done")
	c.Revive(4)

	c.Forget(4) // the move does not fire again after a takeover
	c.Pass(0)
	c.Record(plantest.Db0, 3, 2, 1, 3)
	c.Expect(time.Hour, "n2: running hold standbys=13 voters=123")
}

func TestFailedMoveLeavesTheReplicaRunning(t *testing.T) {
	for _, tt := range []struct {
		name   string
		before func(c *plantest.CopySwarm)
		then   func(c *plantest.CopySwarm)
		want   string
	}{
		{"the target drains", func(c *plantest.CopySwarm) { c.Node(2).Draining = true }, nil, "n2 is draining"},
		{"the target lacks the pack", func(c *plantest.CopySwarm) { c.Hosts[2].Packs["A"] = plan.PackStatus{State: plan.Failed} }, func(c *plantest.CopySwarm) { c.Now += plan.PrepareLimit },
			"n2 did not get the pack, the secrets or room in time"},
		{"the target dies", nil, func(c *plantest.CopySwarm) { c.Kill(2) }, "n2 does not answer"},
		{"the target does not take over", nil, func(c *plantest.CopySwarm) { c.Now += plan.HandoverLimit }, "n2 did not take over within 60 s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 3)
			c.Start(2, 3)
			if tt.before != nil {
				tt.before(c)
			}
			c.OrderMove("m1", c.Key(2))
			c.Pass(0)
			if tt.then != nil {
				c.ExpectMove("pending")
				tt.then(c)
			}
			c.Expect(0, steady)
			c.ExpectMove("failed: " + tt.want)
			c.Revive(2)
			c.Node(2).Draining, c.Hosts[2].Packs["A"] = false, plan.PackStatus{State: plan.Complete}
			c.Expect(time.Hour, steady)
		})
	}
}

func TestHostThatShutsDownHandsRunningReplicasOver(t *testing.T) {
	for name, tt := range map[string]struct {
		leaving []int
		stopped bool
		target  int // 0: none
	}{
		"one host":           {leaving: []int{1}, target: 2},
		"its standby too":    {leaving: []int{1, 2}, target: 3},
		"all hosts":          {leaving: []int{1, 2, 3}},
		"only the standbys":  {leaving: []int{2, 3}},
		"a stopped instance": {leaving: []int{1}, stopped: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 3)
			c.Start(2, 3)
			if tt.stopped {
				c.Change(func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			}
			for _, id := range tt.leaving {
				c.Node(id).Labels[nodelabel.Leaving] = nodelabel.LeavingNow
			}
			c.Pass(0)
			out := c.Hosts[1].Out
			if to := out.Copies[0].HandTo; int(to[0]) != tt.target || out.Moving != min(tt.target, 1) {
				t.Errorf("the holder hands over to n%d and counts %d moves, want n%d", to[0], out.Moving, tt.target)
			}
		})
	}
}

func TestDrainTriesAnotherTarget(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Node(1).Draining = true
	c.Expect(0, handedToSecond)
	c.Expect(plan.HandoverLimit, "n1: stopped hold standbys=23 voters=123 to=3; n3: hold")
	c.Expect(plan.HandoverLimit, steady)
	c.Expect(plan.HandoverPause, handedToSecond)
}

func TestFailedHolderHandsOverOnce(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start(2)
	fail := func(id int) {
		clear(c.Hosts[id].Vms)
		c.Hosts[id].Packs["A"] = plan.PackStatus{State: plan.Failed, Attempts: plan.FetchAttempts}
	}
	fail(1)
	c.Expect(0, "n1: failed hold standbys=2")
	c.Expect(plan.DefaultTakeoverDelay, "n1: stopped hold standbys=2 to=2; n2: hold")
	c.Record(plantest.Db0, 2, 2, 1)
	c.Pass(0)
	fail(2)
	c.Hosts[1].Packs["A"] = plan.PackStatus{State: plan.Complete}
	c.Pass(0)
	c.Expect(time.Hour, "n2: failed hold standbys=1")
}

func TestMoveWithoutCopies(t *testing.T) {
	for _, tt := range []struct {
		name       string
		setUp      func(c *plantest.CopySwarm)
		runs, move string
	}{
		{"to the named node", func(*plantest.CopySwarm) {}, "n3: running", "done"},
		{"to any node", func(c *plantest.CopySwarm) { c.OrderMove("m1", stmt.Key{}) }, "n2: running", "done"},
		{"to its own node", func(c *plantest.CopySwarm) { c.OrderMove("m1", c.Key(1)) }, "n1: running", "done"},
		{"to a dead node", func(c *plantest.CopySwarm) { c.Kill(3) }, "n1: running", "failed: n3 does not answer"},
		{"with volumes", func(c *plantest.CopySwarm) {
			c.Node(1).Labels[nodelabel.Volumes], c.Spec.Labels[nodelabel.Volumes] = nodelabel.VolumesKept, nodelabel.VolumesKept
		}, "n1: running", "failed: its volumes have no copies"},
		{"to a node where it fails", func(c *plantest.CopySwarm) {
			c.Hosts[3].Packs["A"] = plan.PackStatus{State: plan.Failed, Attempts: plan.FetchAttempts}
		},
			"n1: running", "failed: it did not become ready on n3"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 3)
			c.Spec.Replicate = ""
			c.Pass(0)
			c.OrderMove("m1", c.Key(3))
			tt.setUp(c)
			c.Expect(0, tt.runs)
			c.Revive(3)
			c.Expect(time.Hour, tt.runs)
			c.ExpectMove(tt.move)
		})
	}
}
