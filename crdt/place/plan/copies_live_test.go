package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
)

const movingLive = "n1: running hold standbys=23 voters=123 live-to=2; n2: live-from=1"

// newLiveSwarm runs db on n1, whose service can move it live.
func newLiveSwarm(t *testing.T, nodes int, standbys ...int) *copySwarm {
	c := newCopySwarm(t, nodes)
	c.start(standbys...)
	c.edit(1, func(s *CopyStatus) { s.MovesLive = true })
	return c
}

// endLiveMove reports a result, which the service forgets when the plan has reacted.
func (c *copySwarm) endLiveMove(result LiveMove) {
	c.edit(1, func(s *CopyStatus) { s.Move = result })
	c.pass(0)
	c.edit(1, func(s *CopyStatus) { s.Move = LiveMove{} })
}

func TestRunningReplicaMovesLive(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.node(2).Total.Memory = c.spec.MemoryBytes // the arriving VM must not stand in its own way
	c.orderMove("m1", c.key(2))
	c.expect(0, movingLive)
	c.expect(time.Hour, movingLive)
	if vms := c.hosts[2].out.VMs; len(vms) != 1 || !vms[0].Run || !vms[0].Copied {
		t.Fatalf("the target defines %+v", vms)
	}
	c.edit(1, func(s *CopyStatus) { s.Holds, s.Move = false, LiveMove{HandedOver: true} })
	c.edit(2, func(s *CopyStatus) { s.Holds = true })
	c.expect(0, movingLive)
	c.expectStatus("SUCCESS moving: replica 0: it moves to n2")
	c.record(db0, 2, 2, 1, 3)
	c.expect(0, "n2: running hold standbys=13 voters=123")
	c.expectMove("done")
	c.expectDecision("n2 took over db from n1: that node has moved it here with its memory")
}

func TestTargetKeepsAnArrivedVMWhenTheSourceDies(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.orderMove("m1", c.key(2))
	c.pass(0)
	c.edit(2, func(s *CopyStatus) { s.Holds = true })
	c.kill(1)
	c.pass(0)
	if len(c.hosts[2].out.VMs) != 1 {
		t.Fatal("the target has stopped the VM before the voters could accept its record")
	}
}

func TestMoveFallsBackToStopAndStart(t *testing.T) {
	for want, cause := range map[string]func(*copySwarm){
		"the processors differ": func(c *copySwarm) { c.endLiveMove(LiveMove{Impossible: true, Reason: "the processors differ"}) },
		"the connection broke": func(c *copySwarm) {
			c.edit(1, func(s *CopyStatus) { s.Holds = false })
			c.endLiveMove(LiveMove{HandedOver: true, Reason: "the connection broke"})
		},
		"": func(c *copySwarm) { // the target has lost the VM after it ran
			c.edit(1, func(s *CopyStatus) { s.Holds, s.Move = false, LiveMove{HandedOver: true} })
			c.pass(0)
			c.pass(switchLimit)
		},
	} {
		t.Run(want, func(t *testing.T) {
			c := newLiveSwarm(t, 3, 2, 3)
			c.orderMove("m1", c.key(2))
			c.expect(0, movingLive)
			cause(c)
			c.expect(0, handedToSecond)
			c.record(db0, 2, 2, 1, 3)
			c.pass(0)
			c.expectMove("done")
			if got := c.world().WhyMoveRestarted(&c.spec, 0); got != want {
				t.Errorf("the reason is %q", got)
			}
			if want != "" {
				c.expectDecision("n2 took over db from n1: that node has handed it over; it restarts, because " + want)
			}
		})
	}
}

func TestOwnerCanRepeatAFailedLiveMove(t *testing.T) {
	c := newLiveSwarm(t, 3, 2, 3)
	c.orderMove("m1", c.key(2))
	c.pass(0)
	c.endLiveMove(LiveMove{Reason: "the connection broke"})
	c.expect(0, steady)
	c.expectMove("failed: the live move to n2 failed: the connection broke")
	if vms := c.hosts[2].out.VMs; len(vms) > 0 {
		t.Errorf("the target still defines %+v", vms)
	}
	c.orderMove("m2", c.key(2))
	c.expect(0, movingLive)
}

func TestDrainRepeatsALiveMoveAndThenStopsTheVM(t *testing.T) {
	c := newLiveSwarm(t, 2, 2)
	c.node(1).Draining = true
	for range liveLimit / liveRetry {
		c.expect(0, "n1: running hold standbys=2 live-to=2; n2: live-from=1")
		c.endLiveMove(LiveMove{Reason: "the connection broke"})
		c.expect(liveRetry-time.Second, "n1: running hold standbys=2")
		c.now += time.Second
	}
	c.pass(0)
	if c.hosts[1].out.Claims[0].Copy.Handover != crdt.HandoverReleased {
		t.Errorf("the drain is at %s", c)
	}
}
