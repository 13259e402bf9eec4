package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

const handedToSecond = "n1: stopped hold standbys=23 voters=123 to=2; n2: hold"

func TestCopiedReplicaIsHandedOver(t *testing.T) {
	for name, cause := range map[string]func(c *copySwarm){
		"move":  func(c *copySwarm) { c.orderMove("m1", stmt.Key{}) },
		"drain": func(c *copySwarm) { c.node(1).Draining = true },
		"another region": func(c *copySwarm) {
			c.node(2).Region, c.node(3).Region = "west", "west"
			c.change(func(s *appspec.Spec) { s.Region = "west" })
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCopySwarm(t, 3)
			c.start(2, 3)
			c.hosts[2].secrets = map[string]string{"db": crdt.AwaitsSecrets}
			cause(c)
			c.expect(0, steady)
			c.expectStatus("SUCCESS moving: replica 0: it moves to n2 once that node is ready for it")
			c.hosts[2].secrets = nil
			c.expect(0, handedToSecond)
			c.expectStatus("PENDING moving: 0 of 1 replicas ready: replica 0 is stopped on n1: it moves to n2")
			c.record(db0, 2, 2, 1, 3)
			c.pass(0)
			c.expectStatus("SUCCESS ready: ")
			c.expectDecision("n1 handed db over to n2")
		})
	}
}

// A VM that its node has stopped would start on the next one.
func TestSwitchedOffServerIsHandedOverAsItIs(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.orderMove("m1", c.key(2))
	c.pass(0)
	h, id := c.hosts[1], appspec.VMID("db", 0)
	vm := h.vms[id]
	vm.Why.Code = codes.SwitchedOff
	h.vms[id] = vm
	c.step(c.key(1), h)
	if h.out.Copies[0].HandTo != c.key(2) || !h.out.VMs[0].Run {
		t.Errorf("n1 wants %+v and %+v", h.out.Copies, h.out.VMs)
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
			c := newCopySwarm(t, 3)
			c.start(2, 3)
			lack := func(problem string, nodes ...stmt.Key) {
				s := c.hosts[1].copies[db0]
				s.LackCheckpoints, s.Peers[0].Problem = nodes, problem
				c.hosts[1].copies[db0] = s
			}
			lack("", c.key(2))
			c.node(1).Draining = tt.drains
			if !tt.drains {
				c.orderMove("m1", c.key(2))
			}
			c.expect(0, steady)
			c.expect(time.Hour, steady)
			lack("")
			if tt.problem != "" {
				lack(tt.problem, c.key(2))
				c.expect(0, steady)
				c.now += checkpointsLimit
			}
			c.expect(0, tt.want)
			if tt.want == steady {
				c.expectMove("failed: n2 lacks a checkpoint; free space there, or delete a damaged one with form checkpoint rm: damaged")
			}
		})
	}
}

func TestTargetBecomesAStandbyFirst(t *testing.T) {
	c := newCopySwarm(t, 4)
	c.start(2, 3)
	c.orderMove("m1", c.key(4))
	c.expect(0, "n1: running hold standbys=234 voters=123")
	c.expectMove("pending")
	c.record(db0, 1, 1, 2, 3, 4)
	c.expect(0, "n1: stopped hold standbys=234 voters=123 to=4; n4: hold")
	c.record(db0, 2, 4, 2, 3)
	c.expect(0, "n4: running hold standbys=23 voters=234")
	c.expectMove("done")
	c.kill(4)
	c.expectMove("done")
	c.revive(4)

	c.forget(4) // the move does not fire again after a takeover
	c.pass(0)
	c.record(db0, 3, 2, 1, 3)
	c.expect(time.Hour, "n2: running hold standbys=13 voters=123")
}

func TestFailedMoveLeavesTheReplicaRunning(t *testing.T) {
	for _, tt := range []struct {
		name   string
		before func(c *copySwarm)
		then   func(c *copySwarm)
		want   string
	}{
		{"the target drains", func(c *copySwarm) { c.node(2).Draining = true }, nil, "n2 is draining"},
		{"the target lacks the pack", func(c *copySwarm) { c.hosts[2].packs["A"] = PackStatus{State: Failed} }, func(c *copySwarm) { c.now += prepareLimit },
			"n2 did not get the pack, the secrets or room in time"},
		{"the target dies", nil, func(c *copySwarm) { c.kill(2) }, "n2 does not answer"},
		{"the target does not take over", nil, func(c *copySwarm) { c.now += handoverLimit }, "n2 did not take over within 60 s"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCopySwarm(t, 3)
			c.start(2, 3)
			if tt.before != nil {
				tt.before(c)
			}
			c.orderMove("m1", c.key(2))
			c.pass(0)
			if tt.then != nil {
				c.expectMove("pending")
				tt.then(c)
			}
			c.expect(0, steady)
			c.expectMove("failed: " + tt.want)
			c.revive(2)
			c.node(2).Draining, c.hosts[2].packs["A"] = false, PackStatus{State: Complete}
			c.expect(time.Hour, steady)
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
			c := newCopySwarm(t, 3)
			c.start(2, 3)
			if tt.stopped {
				c.change(func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			}
			for _, id := range tt.leaving {
				c.node(id).Labels[nodelabel.Leaving] = nodelabel.LeavingNow
			}
			c.pass(0)
			out := c.hosts[1].out
			if to := out.Copies[0].HandTo; int(to[0]) != tt.target || out.Moving != min(tt.target, 1) {
				t.Errorf("the holder hands over to n%d and counts %d moves, want n%d", to[0], out.Moving, tt.target)
			}
		})
	}
}

func TestDrainTriesAnotherTarget(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.node(1).Draining = true
	c.expect(0, handedToSecond)
	c.expect(handoverLimit, "n1: stopped hold standbys=23 voters=123 to=3; n3: hold")
	c.expect(handoverLimit, steady)
	c.expect(handoverPause, handedToSecond)
}

func TestFailedHolderHandsOverOnce(t *testing.T) {
	c := newCopySwarm(t, 2)
	c.start(2)
	fail := func(id int) {
		clear(c.hosts[id].vms)
		c.hosts[id].packs["A"] = PackStatus{State: Failed, Attempts: fetchAttempts}
	}
	fail(1)
	c.expect(0, "n1: failed hold standbys=2")
	c.expect(DefaultTakeoverDelay, "n1: stopped hold standbys=2 to=2; n2: hold")
	c.record(db0, 2, 2, 1)
	c.pass(0)
	fail(2)
	c.hosts[1].packs["A"] = PackStatus{State: Complete}
	c.pass(0)
	c.expect(time.Hour, "n2: failed hold standbys=1")
}

func TestMoveWithoutCopies(t *testing.T) {
	for _, tt := range []struct {
		name       string
		setUp      func(c *copySwarm)
		runs, move string
	}{
		{"to the named node", func(*copySwarm) {}, "n3: running", "done"},
		{"to any node", func(c *copySwarm) { c.orderMove("m1", stmt.Key{}) }, "n2: running", "done"},
		{"to its own node", func(c *copySwarm) { c.orderMove("m1", c.key(1)) }, "n1: running", "done"},
		{"to a dead node", func(c *copySwarm) { c.kill(3) }, "n1: running", "failed: n3 does not answer"},
		{"with volumes", func(c *copySwarm) {
			c.node(1).Labels[nodelabel.Volumes], c.spec.Labels[nodelabel.Volumes] = nodelabel.VolumesKept, nodelabel.VolumesKept
		}, "n1: running", "failed: its volumes have no copies"},
		{"to a node where it fails", func(c *copySwarm) { c.hosts[3].packs["A"] = PackStatus{State: Failed, Attempts: fetchAttempts} },
			"n1: running", "failed: it did not become ready on n3"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCopySwarm(t, 3)
			c.spec.Replicate = ""
			c.pass(0)
			c.orderMove("m1", c.key(3))
			tt.setUp(c)
			c.expect(0, tt.runs)
			c.revive(3)
			c.expect(time.Hour, tt.runs)
			c.expectMove(tt.move)
		})
	}
}
