package explain_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestExplain(t *testing.T) {
	for _, sc := range []struct {
		name  string
		nodes int
		run   func(c *plantest.Cluster) string
	}{
		{"explain-death", 4, func(c *plantest.Cluster) string {
			c.Node(4).Reg.Labels = map[string]string{place.DomainLabel: "attic"}
			c.Ship("wiki", 2, "p1")
			c.Run(10 * time.Second)
			victim := c.Holder("wiki", 0)
			c.Kill(victim, true)
			c.Run(8 * time.Second)
			before := c.Explain(1, "wiki")
			c.Run(15 * time.Second)
			return before + c.Explain(1, "wiki")
		}},
		{"explain-hysteresis", 2, func(c *plantest.Cluster) string {
			c.Ship("wiki", 2, "p1")
			c.Run(10 * time.Second)
			c.Add(3)
			c.Run(time.Minute)
			out := c.Explain(3, "wiki") + c.Explain(1, "wiki")
			c.Run(242 * time.Second)
			return out + c.Explain(3, "wiki")
		}},
		{"explain-drain", 4, func(c *plantest.Cluster) string {
			c.Ship("mail", 2, "p1")
			c.Ship("chat", 2, "p1")
			c.Run(10 * time.Second)
			c.Node(c.Holder("chat", 0)).Reg.Draining = true
			c.Run(time.Second)
			return c.Explain(2, "chat") + c.Explain(2, "mail")
		}},
		{"explain-refusals", 2, func(c *plantest.Cluster) string {
			c.Quota = &stmt.Quota{Replicas: 1}
			c.Ship("wiki", 2, "p1")
			c.Run(10 * time.Second)
			out := c.Explain(1, "wiki")
			c.Quota = nil
			c.Change("wiki", "wants the moon", func(s *appspec.Spec) { s.Region = "moon" })
			c.Run(time.Second)
			out += c.Explain(1, "wiki")
			c.Change("wiki", "stops", func(s *appspec.Spec) { s.Region, s.Phase = "", appspec.PhaseStopped })
			c.Run(2 * time.Second)
			return out + c.Explain(1, "wiki")
		}},
		{"explain-failures", 2, func(c *plantest.Cluster) string {
			c.Fails["p1"] = true
			c.Ship("wiki", 1, "p1")
			c.Run(15 * time.Second)
			return c.Explain(1, "wiki")
		}},
	} {
		t.Run(sc.name, func(t *testing.T) {
			plantest.CheckTranscript(t, sc.name, sc.run(plantest.NewCluster(sc.nodes)))
		})
	}
}

// Plan returns the same before and after Explain.
func TestExplainChangesNothing(t *testing.T) {
	c := plantest.NewCluster(4)
	c.Ship("wiki", 2, "p1")
	c.Run(10 * time.Second)
	c.Kill(c.Holder("wiki", 0), true)
	c.Run(5 * time.Second)
	for _, n := range c.Nodes {
		in := plan.Input{Now: plantest.Epoch + c.Now, Self: n.Key, World: c.World(n), Timers: n.Timers}
		before := fmt.Sprint(plan.Plan(in))
		spec := c.Specs["wiki"]
		first := fmt.Sprint(explain.Placement(in, &spec))
		if again := fmt.Sprint(explain.Placement(in, &spec)); again != first {
			t.Errorf("n%d says\n%s\nthen\n%s", n.ID, first, again)
		}
		if after := fmt.Sprint(plan.Plan(in)); after != before {
			t.Errorf("Explain changed the plan of n%d from\n%s\nto\n%s", n.ID, before, after)
		}
	}
}

func TestExplainRanksNoNodeThatItExcludes(t *testing.T) {
	c := plantest.NewCluster(3)
	c.Node(1).SetTerms(nodelabel.Terms{PerOwner: stmt.Quota{Memory: 1 << 20}})
	c.Node(2).Reg.Total.Memory = 1 << 20
	c.Ship("web", 2, "p")
	c.Run(time.Minute)
	spec := c.Specs["web"]
	e := explain.Placement(plan.Input{Self: c.Node(3).Key, World: c.World(c.Node(3))}, &spec)
	for _, slot := range e.Slots {
		if slices.Contains(slot.Rank, c.Node(1).Key) || slices.Contains(slot.Rank, c.Node(2).Key) || !slot.Keeper.IsZero() && len(slot.Rank) != 1 {
			t.Errorf("replica %d ranks %v, and the nodes are %+v", slot.Slot, slot.Rank, e.Nodes)
		}
	}
}
