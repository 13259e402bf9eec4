package plan

import (
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestExplainRanksNoNodeThatItExcludes(t *testing.T) {
	c := newCluster(3)
	c.node(1).setTerms(nodelabel.Terms{PerOwner: stmt.Quota{Memory: 1 << 20}})
	c.node(2).reg.Total.Memory = 1 << 20
	c.ship("web", 2, "p")
	c.run(time.Minute)
	spec := c.specs["web"]
	e := Explain(Input{Self: c.node(3).key, World: c.world(c.node(3))}, &spec)
	for _, slot := range e.Slots {
		if slices.Contains(slot.Rank, c.node(1).key) || slices.Contains(slot.Rank, c.node(2).key) || !slot.Keeper.IsZero() && len(slot.Rank) != 1 {
			t.Errorf("replica %d ranks %v, and the nodes are %+v", slot.Slot, slot.Rank, e.Nodes)
		}
	}
}
