package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
)

const movingLive = "n1: running hold standbys=23 voters=123 live-to=2; n2: live-from=1"

// newLiveSwarm runs db on n1, whose service can move it live.
func newLiveSwarm(t *testing.T, nodes int, standbys ...int) *plantest.CopySwarm {
	c := plantest.NewCopySwarm(t, nodes)
	c.Start(standbys...)
	c.Edit(1, func(s *plan.CopyStatus) { s.MovesLive = true })
	return c
}

// endLiveMove reports a result, which the service forgets when the plan has reacted.
func endLiveMove(c *plantest.CopySwarm, result plan.LiveMove) {
	c.Edit(1, func(s *plan.CopyStatus) { s.Move = result })
	c.Pass(0)
	c.Edit(1, func(s *plan.CopyStatus) { s.Move = plan.LiveMove{} })
}

func TestRunningReplicaMovesLive(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.Node(2).Total.Memory = c.Spec.MemoryBytes // the arriving VM must not stand in its own way
	c.OrderMove("m1", c.Key(2))
	c.Expect(0, movingLive)
	c.Expect(time.Hour, movingLive)
	if vms := c.Hosts[2].Out.VMs; len(vms) != 1 || !vms[0].Run || !vms[0].Copied {
		t.Fatalf("the target defines %+v", vms)
	}
	c.Edit(1, func(s *plan.CopyStatus) { s.Holds, s.Move = false, plan.LiveMove{HandedOver: true} })
	c.Edit(2, func(s *plan.CopyStatus) { s.Holds = true })
	c.Expect(0, movingLive)
	c.ExpectStatus("SUCCESS moving: replica 0: it moves to n2")
	c.Record(plantest.Db0, 2, 2, 1, 3)
	c.Expect(0, "n2: running hold standbys=13 voters=123")
	c.ExpectMove("done")
	c.ExpectDecision("n2 took over db from n1: that node has moved it here with its memory")
}

func TestTargetKeepsAnArrivedVMWhenTheSourceDies(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.OrderMove("m1", c.Key(2))
	c.Pass(0)
	c.Edit(2, func(s *plan.CopyStatus) { s.Holds = true })
	c.Kill(1)
	c.Pass(0)
	if len(c.Hosts[2].Out.VMs) != 1 {
		t.Fatal("the target has stopped the VM before the voters could accept its record")
	}
}

func TestMoveFallsBackToStopAndStart(t *testing.T) {
	for want, cause := range map[string]func(*plantest.CopySwarm){
		"the processors differ": func(c *plantest.CopySwarm) {
			endLiveMove(c, plan.LiveMove{Impossible: true, Reason: "the processors differ"})
		},
		"the connection broke": func(c *plantest.CopySwarm) {
			c.Edit(1, func(s *plan.CopyStatus) { s.Holds = false })
			endLiveMove(c, plan.LiveMove{HandedOver: true, Reason: "the connection broke"})
		},
		"": func(c *plantest.CopySwarm) { // the target has lost the VM after it ran
			c.Edit(1, func(s *plan.CopyStatus) { s.Holds, s.Move = false, plan.LiveMove{HandedOver: true} })
			c.Pass(0)
			c.Pass(plan.SwitchLimit)
		},
	} {
		t.Run(want, func(t *testing.T) {
			c := newLiveSwarm(t, 3, 2, 3)
			c.OrderMove("m1", c.Key(2))
			c.Expect(0, movingLive)
			cause(c)
			c.Expect(0, handedToSecond)
			c.Record(plantest.Db0, 2, 2, 1, 3)
			c.Pass(0)
			c.ExpectMove("done")
			if got := explain.WhyMoveRestarted(c.World(), &c.Spec, 0); got != want {
				t.Errorf("the reason is %q", got)
			}
			if want != "" {
				c.ExpectDecision("n2 took over db from n1: that node has handed it over; it restarts, because " + want)
			}
		})
	}
}

func TestOwnerCanRepeatAFailedLiveMove(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.OrderMove("m1", c.Key(2))
	c.Pass(0)
	endLiveMove(c, plan.LiveMove{Reason: "the connection broke"})
	c.Expect(0, steady)
	c.ExpectMove("failed: the live move to n2 failed: the connection broke")
	if vms := c.Hosts[2].Out.VMs; len(vms) > 0 {
		t.Errorf("the target still defines %+v", vms)
	}
	c.OrderMove("m2", c.Key(2))
	c.Expect(0, movingLive)
}

func TestDrainRepeatsALiveMoveAndThenStopsTheVM(t *testing.T) {
	c := newLiveSwarm(t, 2, 2)
	c.Node(1).Draining = true
	for range plan.LiveLimit / plan.LiveRetry {
		c.Expect(0, "n1: running hold standbys=2 live-to=2; n2: live-from=1")
		endLiveMove(c, plan.LiveMove{Reason: "the connection broke"})
		c.Expect(plan.LiveRetry-time.Second, "n1: running hold standbys=2")
		c.Now += time.Second
	}
	c.Pass(0)
	if c.Hosts[1].Out.Claims[0].Copy.Handover != crdt.HandoverReleased {
		t.Errorf("the drain is at %s", c)
	}
}
