package plan

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// newPair runs db on n1, with n2 as its standby.
func newPair(t *testing.T, written codes.Written) *copySwarm {
	c := newCopySwarm(t, 2)
	c.hosts[1].written = written
	c.start(2)
	return c
}

// report changes what a node's VM has written. The harness shows a VM's new state after the node's next step.
func (c *copySwarm) report(id int, written codes.Written) {
	c.hosts[id].written = written
	c.step(c.key(id), c.hosts[id])
}

// orderedEra returns the era that a node orders for itself, or 0.
func (c *copySwarm) orderedEra(id int) uint16 { return c.hosts[id].out.Copies[0].Override.Era }

func (c *copySwarm) expectOrder(id int, after time.Duration, era uint16) {
	c.t.Helper()
	c.pass(after)
	if c.orderedEra(id) != era {
		c.t.Fatalf("after %v, n%d orders era %d, want %d: %s", after, id, c.orderedEra(id), era, c)
	}
}

// loseSightOf makes the other node take this one for dead. Unlike kill, it leaves the node's own state alone.
func (c *copySwarm) loseSightOf(id int) { c.dead = map[stmt.Key]time.Duration{c.key(id): c.now} }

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
			for i := range c.nodes {
				maps.Copy(c.nodes[i].Labels, map[string]string{nodelabel.Volumes: nodelabel.VolumesKept})
			}
			if k.change != nil {
				c.change(k.change)
			}
			c.expectOrder(2, time.Hour, 0)
			r, _ := c.world().CopiesOf(&c.spec, 0, 0)
			if isAutomatic := k.era != 0; r.Automatic != isAutomatic || strings.Contains(r.Text, "would need the owner") == isAutomatic {
				t.Errorf("automatic: %v, %q", r.Automatic, r.Text)
			}
			c.kill(1)
			c.expectOrder(2, 0, 0)
			c.expectOrder(2, DefaultTakeoverDelay, k.era)
		})
	}
}

func TestThreeNodesVoteAlsoOnAReplicaWithoutData(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.hosts[1].written = codes.WrittenNothing
	c.start(2, 3)
	c.kill(1)
	c.pass(0)
	c.expect(DefaultTakeoverDelay, "n2: hold")
}

func TestFirstDataOfAHolderThatIsCutOffOutranksItsStandby(t *testing.T) {
	c := newPair(t, codes.WrittenNothing)
	c.loseSightOf(2)
	c.expectOrder(1, time.Hour, 0)
	c.report(1, codes.WrittenData)
	c.expectOrder(1, 0, 2)
	c.expectOrder(1, time.Hour, 2)
	c.edit(1, func(s *CopyStatus) { s.Epoch = 2 << 48 })
	c.expectOrder(1, 0, 0) // the order is spent
}

func TestHolderOutranksItsStandbyOnlyUntilThatKnowsOfTheData(t *testing.T) {
	for after, era := range map[time.Duration]uint16{newsTime - time.Second: 2, newsTime: 0} {
		c := newPair(t, codes.WrittenNothing)
		c.report(1, codes.WrittenData)
		c.expectOrder(1, 0, 0)
		c.expectOrder(1, after, 0)
		c.loseSightOf(2)
		c.expectOrder(1, 0, era)
	}
}

// The other side may have taken orders for days.
func TestCrashOfABlankVMOutranksNobody(t *testing.T) {
	for found, era := range map[codes.Written]uint16{codes.WrittenNothing: 0, codes.WrittenData: 2} {
		c := newPair(t, codes.WrittenNothing)
		c.loseSightOf(2)
		c.hosts[1].crashes = true
		c.report(1, codes.WrittenData)
		c.expectOrder(1, 0, 0)
		c.expectOrder(1, time.Hour, 0)
		c.hosts[1].crashes = false
		c.report(1, found)
		c.expectOrder(1, 0, era)
	}
}

func TestFirstDataAfterATakeoverOutranksTheFormerHolder(t *testing.T) {
	c := newPair(t, codes.WrittenNothing)
	c.hosts[2].written = codes.WrittenNothing
	c.kill(1)
	c.pass(0)
	c.expectOrder(2, DefaultTakeoverDelay, 1)
	c.record(db0, 1<<48, 2)
	c.expectOrder(2, 0, 0)
	c.report(2, codes.WrittenData)
	c.expectOrder(2, 0, 3)
}
