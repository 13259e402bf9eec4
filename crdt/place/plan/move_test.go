package plan_test

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// serving are the nodes that serve an instance, by slot; 0 for none.
func serving(c *plantest.Cluster, id string) []int {
	out := make([]int, c.Specs[id].Replicas)
	for slot := range out {
		out[slot] = c.Holder(id, slot)
	}
	return out
}

// moved counts, over d in steps, how many replicas come to another node, and how
// many of them to each node.
func moved(c *plantest.Cluster, d, step time.Duration) (total int, to map[int]int) {
	to = map[int]int{}
	at := map[string][]int{}
	for id := range c.Specs {
		at[id] = serving(c, id)
	}
	for end := c.Now + d; c.Now < end; {
		c.Run(step)
		for id := range c.Specs {
			for slot, n := range serving(c, id) {
				if n != 0 && n != at[id][slot] {
					if at[id][slot] != 0 {
						total++
						to[n]++
					}
					at[id][slot] = n
				}
			}
		}
	}
	return total, to
}

// Nodes join and leave at random, with or without racks. After the last such event, each replica
// moves at most once, and at most MoveBudget replicas move to one node in a window. Every replica
// is served throughout, and ends where the ranking wants it. Then nothing moves.
func TestRebalancingEnds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := plantest.NewCluster(rapid.IntRange(1, 3).Draw(t, "nodes"))
		c.Tick, c.Hysteresis = time.Second, 12*time.Second
		ids := []string{"a", "b", "c", "d", "e", "f"}[:rapid.IntRange(1, 6).Draw(t, "instances")]
		for _, id := range ids {
			c.Ship(id, rapid.IntRange(1, 3).Draw(t, "replicas"), "p1")
		}
		for _, n := range c.Nodes {
			n.Reg.Total, n.Reg.Operator = crdt.Resources{CPUs: 64, Memory: 64 << 30, Disk: 1 << 40}, c.Specs["a"].Owner
		}
		for range rapid.IntRange(1, 6).Draw(t, "events") {
			id := rapid.IntRange(1, len(c.Nodes)).Draw(t, "node")
			switch rapid.IntRange(0, 3).Draw(t, "event") {
			case 0:
				n := c.Add(len(c.Nodes) + 1)
				n.Reg.Total = crdt.Resources{CPUs: 64, Memory: rapid.Uint64Range(8, 64).Draw(t, "GiB") << 30, Disk: 1 << 40}
				n.Reg.Operator = c.Specs["a"].Owner // who believes its size
				if rack := rapid.SampledFrom([]string{"", "r1", "r2"}).Draw(t, "rack"); rack != "" {
					n.Reg.Labels = map[string]string{place.DomainLabel: rack}
				}
			case 1:
				c.Kill(id, rapid.Bool().Draw(t, "vms"))
			case 2:
				c.Start(id)
			case 3:
				c.Node(id).Reg.Draining = !c.Node(id).Reg.Draining
			}
			c.Run(time.Duration(rapid.IntRange(1, 90).Draw(t, "seconds")) * time.Second)
		}
		for _, n := range c.Nodes {
			c.Start(n.ID)
			n.Reg.Draining = false
		}
		c.Run(25 * time.Second) // what was left empty is filled
		replicas := 0
		for _, id := range ids {
			replicas += len(serving(c, id))
		}
		// Each window brings MoveBudget replicas to their node, one of an instance.
		windows := replicas/plan.MoveBudget + 6
		total, to := moved(c, time.Duration(windows)*2*c.Hysteresis, time.Second)
		if total > replicas {
			t.Fatalf("%d moves for %d replicas, want at most one each\n%s", total, replicas, c.Log.String())
		}
		for n, k := range to {
			if k > plan.MoveBudget*2*windows {
				t.Fatalf("%d moves to n%d in %d windows exceed MoveBudget", k, n, 2*windows)
			}
		}
		if bad := append(c.Bad, c.Settled()...); len(bad) > 0 {
			t.Fatalf("%v\n%s", bad, c.Log.String())
		}
		w := c.World(c.Nodes[0])
		for i := range w.Instances {
			s := &w.Instances[i]
			if s.Replicas < 2 {
				continue // stays where it is
			}
			var got []stmt.Key
			for _, n := range serving(c, s.ID) {
				if n > 0 {
					got = append(got, c.Node(n).Key)
				}
			}
			want := place.Order(*s, w.CandidateNodes(s))
			want = want[:min(s.Replicas, len(want))]
			slices.SortFunc(got, stmt.Key.Compare)
			slices.SortFunc(want, stmt.Key.Compare)
			if !slices.Equal(got, want) {
				t.Fatalf("%s runs on %v, want %v\n%s", s.ID, got, want, c.Log.String())
			}
		}
		if again, _ := moved(c, 3*c.Hysteresis, time.Second); again > 0 {
			t.Fatalf("%d more moves after rebalancing should have ended\n%s", again, c.Log.String())
		}
	})
}

// A node that joins takes at most MoveBudget replicas in any window, and every replica is served
// throughout.
func TestMoveBudget(t *testing.T) {
	testtier.NeedSlow(t)
	c := plantest.NewCluster(2)
	c.Tick, c.Hysteresis = time.Second, time.Minute
	for i := range 40 {
		c.Ship("app"+string(rune('A'+i)), 2, "p1")
	}
	for _, n := range c.Nodes {
		n.Reg.Total = crdt.Resources{CPUs: 64, Memory: 64 << 30, Disk: 1 << 40}
	}
	c.Run(20 * time.Second)
	c.Add(3).Reg.Total = c.Nodes[0].Reg.Total
	if k, _ := moved(c, 55*time.Second, time.Second); k != 0 {
		t.Fatalf("%d replicas moved before the first window ended", k)
	}
	total := 0
	for range 6 {
		k, to := moved(c, time.Minute, time.Second)
		if k > plan.MoveBudget || k != to[3] {
			t.Fatalf("%d moves in one window, by node %v; want at most MoveBudget, all to n3", k, to)
		}
		total += k
		for id := range c.Specs {
			if slices.Contains(serving(c, id), 0) {
				t.Fatalf("no node serves one replica of %s\n%s", id, c.Log.String())
			}
		}
	}
	if total < 10 {
		t.Fatalf("only %d of 80 replicas moved to n3, want at least 10", total)
	}
}

// A replica moves only if moves are on, its instance is steady, and its contract allows two copies.
func TestMovesOnlyWhatIsSteady(t *testing.T) {
	const window = time.Minute
	for _, tc := range []struct {
		name   string
		change func(in *plan.Input, s *appspec.Spec)
		moves  bool
	}{
		{"steady", func(*plan.Input, *appspec.Spec) {}, true},
		{"the holder is not ready", func(in *plan.Input, s *appspec.Spec) { in.World.Claims["web"][0].Ready = false }, false},
		{"a rollout", func(in *plan.Input, s *appspec.Spec) { s.Generation++ }, false},
		{"another claim", func(in *plan.Input, s *appspec.Spec) {
			in.World.Claims["web"] = append(in.World.Claims["web"], plantest.ClaimOf(4, 0, crdt.ClaimDraining, false))
		}, false},
		{"a dead node's claim", func(in *plan.Input, s *appspec.Spec) {
			in.World.Claims["web"] = append(in.World.Claims["web"], plantest.ClaimOf(4, 0, crdt.ClaimRunning, true))
			in.World.Dead[stmt.Key{4}] = 1
		}, true},
		{"the only replica", func(in *plan.Input, s *appspec.Spec) {
			s.Replicas, in.World.Claims["web"] = 1, in.World.Claims["web"][:1]
		}, false},
		{"fence", func(in *plan.Input, s *appspec.Spec) { s.Partition = "fence" }, false},
		{"stopped", func(in *plan.Input, s *appspec.Spec) { s.Phase = appspec.PhaseStopped }, false},
		{"no room", func(in *plan.Input, s *appspec.Spec) {
			in.World.Nodes[0].Total.Memory = s.MemoryBytes
			o := in.World.Instances[0]
			o.ID, o.Replicas = "other", 1
			in.World.Instances = append([]appspec.Spec{o}, in.World.Instances...)
			in.World.Claims["other"] = []crdt.Claim{{Node: in.Self, Instance: "other", Generation: 1, Phase: crdt.ClaimRunning, Ready: true}}
		}, false},
		{"no consent", func(in *plan.Input, s *appspec.Spec) { in.Accepts = func(stmt.Key) bool { return false } }, false},
		{"switched off", func(in *plan.Input, s *appspec.Spec) { in.Hysteresis = -1 }, false},
		{"draining", func(in *plan.Input, s *appspec.Spec) { in.World.Nodes[0].Draining = true }, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w, _ := plantest.World3()
			in := plan.Input{Now: 0, Self: stmt.Key{1}, World: w, Hysteresis: window}
			s := &in.World.Instances[0]
			s.Replicas = 2
			// The last two in the ranking serve.
			order := place.Order(*s, w.CandidateNodes(s))
			in.Self = order[0]
			w.Claims["web"] = []crdt.Claim{
				plantest.ClaimOf(order[2][0], 0, crdt.ClaimRunning, true), plantest.ClaimOf(order[1][0], 1, crdt.ClaimRunning, true),
			}
			if in.Self != (stmt.Key{1}) {
				t.Fatal("the test cases assume that node 1 ranks first")
			}
			tc.change(&in, s)
			out := plan.Plan(in)
			in.Timers, in.Now = out.Timers, window
			out = plan.Plan(in)
			moved := slices.ContainsFunc(out.Claims, func(c crdt.Claim) bool { return c.Instance == "web" && c.Generation == 2 })
			if moved != tc.moves {
				t.Errorf("moved: %v, want %v (%+v)", moved, tc.moves, out.Claims)
			}
		})
	}
}
