package plan_test

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// newPair runs db on n1, with n2 as its standby.
func newPair(t *testing.T, written codes.Written) *plantest.CopySwarm {
	c := plantest.NewCopySwarm(t, 2)
	c.Hosts[1].Written = written
	c.Start(2)
	return c
}

// report changes what a node's VM has written. The harness shows a VM's new state after the node's next step.
func report(c *plantest.CopySwarm, id int, written codes.Written) {
	c.Hosts[id].Written = written
	c.Step(c.Key(id), c.Hosts[id])
}

// orderedEra returns the era that a node orders for itself, or 0.
func orderedEra(c *plantest.CopySwarm, id int) uint16 { return c.Hosts[id].Out.Copies[0].Override.Era }

func expectOrder(c *plantest.CopySwarm, id int, after time.Duration, era uint16) {
	c.T.Helper()
	c.Pass(after)
	if orderedEra(c, id) != era {
		c.T.Fatalf("after %v, n%d orders era %d, want %d: %s", after, id, orderedEra(c, id), era, c)
	}
}

// loseSightOf makes the other node take this one for dead. Unlike kill, it leaves the node's own state alone.
func loseSightOf(c *plantest.CopySwarm, id int) {
	c.Dead = map[stmt.Key]time.Duration{c.Key(id): c.Now}
}

func TestSurvivorOfTwoTakesOverOnlyAReplicaWithoutData(t *testing.T) {
	for name, k := range map[string]struct {
		written codes.Written
		change  func(*appspec.Spec)
		era     uint16
	}{
		"nothing":  {written: codes.WrittenNothing, era: 1},
		"start-up": {written: codes.WrittenAtStartUp, era: 1},
		"data":     {written: codes.WrittenData},
		"unknown":  {},
		"volumes":  {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Labels[nodelabel.Volumes] = nodelabel.VolumesKept }},
		"strict":   {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Replicate = appspec.ReplicateStrict }},
		"stopped":  {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }},
		"restored": {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r"}} }},
	} {
		t.Run(name, func(t *testing.T) {
			c := newPair(t, k.written)
			for i := range c.Nodes {
				maps.Copy(c.Nodes[i].Labels, map[string]string{nodelabel.Volumes: nodelabel.VolumesKept})
			}
			if k.change != nil {
				c.Change(k.change)
			}
			expectOrder(c, 2, time.Hour, 0)
			r, _ := c.World().CopiesOf(&c.Spec, 0, 0)
			if isAutomatic := k.era != 0; r.Automatic != isAutomatic || strings.Contains(r.Text, "would need the owner") == isAutomatic {
				t.Errorf("automatic: %v, %q", r.Automatic, r.Text)
			}
			c.Kill(1)
			expectOrder(c, 2, 0, 0)
			expectOrder(c, 2, plan.DefaultTakeoverDelay, k.era)
		})
	}
}

func TestThreeNodesVoteAlsoOnAReplicaWithoutData(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Hosts[1].Written = codes.WrittenNothing
	c.Start(2, 3)
	c.Kill(1)
	c.Pass(0)
	c.Expect(plan.DefaultTakeoverDelay, "n2: hold")
}

func TestFirstDataOfAHolderThatIsCutOffOutranksItsStandby(t *testing.T) {
	c := newPair(t, codes.WrittenNothing)
	loseSightOf(c, 2)
	expectOrder(c, 1, time.Hour, 0)
	report(c, 1, codes.WrittenData)
	expectOrder(c, 1, 0, 2)
	expectOrder(c, 1, time.Hour, 2)
	c.Edit(1, func(s *plan.CopyStatus) { s.Epoch = 2 << 48 })
	expectOrder(c, 1, 0, 0) // the order is spent
}

func TestHolderOutranksItsStandbyOnlyUntilThatKnowsOfTheData(t *testing.T) {
	for after, era := range map[time.Duration]uint16{plan.NewsTime - time.Second: 2, plan.NewsTime: 0} {
		c := newPair(t, codes.WrittenNothing)
		report(c, 1, codes.WrittenData)
		expectOrder(c, 1, 0, 0)
		expectOrder(c, 1, after, 0)
		loseSightOf(c, 2)
		expectOrder(c, 1, 0, era)
	}
}

// The other side may have taken orders for days.
func TestCrashOfABlankVMOutranksNobody(t *testing.T) {
	for found, era := range map[codes.Written]uint16{codes.WrittenNothing: 0, codes.WrittenData: 2} {
		c := newPair(t, codes.WrittenNothing)
		loseSightOf(c, 2)
		c.Hosts[1].Crashes = true
		report(c, 1, codes.WrittenData)
		expectOrder(c, 1, 0, 0)
		expectOrder(c, 1, time.Hour, 0)
		c.Hosts[1].Crashes = false
		report(c, 1, found)
		expectOrder(c, 1, 0, era)
	}
}

func TestFirstDataAfterATakeoverOutranksTheFormerHolder(t *testing.T) {
	c := newPair(t, codes.WrittenNothing)
	c.Hosts[2].Written = codes.WrittenNothing
	c.Kill(1)
	c.Pass(0)
	expectOrder(c, 2, plan.DefaultTakeoverDelay, 1)
	c.Record(plantest.Db0, 1<<48, 2)
	expectOrder(c, 2, 0, 0)
	report(c, 2, codes.WrittenData)
	expectOrder(c, 2, 0, 3)
}
