package des

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// long enables the tests that take many minutes of CPU.
var long = os.Getenv("FORMATION_LONG") != ""

// cheap reduces the number of nodes under the race detector, which is slow and has nothing to find
// in one goroutine. make test runs the tests without it.
func cheap(nodes int) int {
	if testtier.Raced {
		return min(nodes, 100)
	}
	return nodes
}

// killAndTimeDeaths kills one node a second, and returns the longest time that a successor took to
// confirm a death.
func killAndTimeDeaths(t *testing.T, s *Sim, victims ...int) time.Duration {
	t.Helper()
	ranked := map[int][]int{}
	s.Run(5 * time.Second)
	for _, v := range victims {
		for i, n := range s.nodes {
			if n.isUp && !slices.Contains(victims, i) && slices.Contains(n.interest, s.nodes[v].key) {
				ranked[v] = append(ranked[v], i)
			}
		}
		if len(ranked[v]) == 0 {
			t.Errorf("no live node is ranked to take over the slots of n%d", v)
		}
		s.Crash(v, true)
		s.Run(time.Second)
	}
	s.Run(10 * time.Second)
	var worst time.Duration
	for _, v := range victims {
		found := map[int]time.Duration{}
		for _, c := range s.Confirmations() {
			if c.Of == v {
				found[c.By] = c.After
			}
		}
		for _, i := range ranked[v] {
			after, ok := found[i]
			if !ok || after > 10*time.Second {
				t.Errorf("n%d, a successor of n%d, took %v to confirm the death (confirmed = %v), want at most 10 s", i, v, after, ok)
			}
			worst = max(worst, after)
		}
	}
	return worst
}

func TestADeathIsConfirmedWithinTenSeconds(t *testing.T) {
	testtier.NeedSlow(t)
	for _, c := range []struct{ nodes, instances int }{{100, 200}, {1000, 500}} {
		var worst time.Duration
		c.nodes = cheap(c.nodes)
		s := runTimes(t, longRuns(), Config{Seed: 11, Nodes: c.nodes, Net: lossy}, func(s *Sim) {
			s.Boot(Workload{Instances: c.instances, Replicas: 1})
			worst = killAndTimeDeaths(t, s, mostLoaded(s, 3)...)
		})
		_, wrong := s.Takeovers()
		t.Logf("seed=11 nodes=%d instances=%d: the slowest successor confirmed a death after %v", c.nodes, c.instances, worst)
		if wrong > 0 || s.FalseDeaths() > 0 {
			t.Errorf("%d nodes: %d false takeovers, %d false deaths", c.nodes, wrong, s.FalseDeaths())
		}
	}
}

func mostLoaded(s *Sim, k int) []int {
	var all []int
	for i := range s.nodes {
		all = append(all, i)
	}
	slices.SortStableFunc(all, func(a, b int) int { return len(s.nodes[b].vms) - len(s.nodes[a].vms) })
	return all[:k]
}

// No node is confirmed dead in a virtual hour with 2 % loss, in which every node stalls for half a
// second twice a minute.
func TestLossAndStallsKillNobody(t *testing.T) {
	testtier.NeedSlow(t)
	cases := []struct {
		nodes, instances int
		d                time.Duration
	}{{100, 200, time.Hour}, {1000, 500, time.Minute}}
	if long {
		cases[1].d = time.Hour
	}
	for _, c := range cases {
		c.nodes = cheap(c.nodes)
		if testtier.Raced {
			c.d = min(c.d, time.Minute)
		}
		s := runTimes(t, longRuns(), Config{Seed: 12, Nodes: c.nodes, Net: NetConfig{Loss: 0.02}}, func(s *Sim) {
			s.Boot(Workload{Instances: c.instances, Replicas: 1})
			s.Stalls(500*time.Millisecond, 30*time.Second)
			s.Run(c.d)
		})
		all, _ := s.Takeovers()
		t.Logf("seed=12 nodes=%d, %v of 2 %% loss: %d stalls, %d hints, %d false deaths, %d takeovers",
			c.nodes, c.d, s.Seen["stall"], s.Seen["a hint was told"], s.FalseDeaths(), all)
		if s.FalseDeaths() > 0 || all > 0 || s.Seen["stall"] == 0 {
			t.Errorf("%d nodes: %d false deaths, %d takeovers in %d stalls", c.nodes, s.FalseDeaths(), all, s.Seen["stall"])
		}
	}
}

// load is the workload while traffic is measured. Owners make changes at random intervals, or none
// if the mean is 0.
type load struct {
	Workload
	every, span time.Duration
}

// perNode returns what a node sends per second, after the start.
func perNode(t *testing.T, nodes int, w load) (messages, bytes float64) {
	var before, after [Classes]Traffic
	made := 0
	runs := 2
	if nodes > 100 {
		runs = 1 // other tests show that runs repeat
	}
	s := runTimes(t, runs, Config{Seed: 13, Nodes: nodes, Net: NetConfig{Loss: 0.02}}, func(s *Sim) {
		s.Boot(w.Workload)
		if w.every > 0 {
			s.Changes(w.every)
		}
		s.Run(30 * time.Second)
		before, made = s.Traffic(), s.Statements()
		s.Run(w.span)
		after, made = s.Traffic(), s.Statements()-made
	})
	span := w.span
	t.Logf("seed=13 nodes=%d: %.2f statements a second in all", nodes, float64(made)/span.Seconds())
	per := float64(s.Nodes()) * span.Seconds()
	for c := range Classes {
		m, b := float64(after[c].Messages-before[c].Messages)/per, float64(after[c].Bytes-before[c].Bytes)/per
		t.Logf("seed=13 nodes=%d instances=%d: %v: %.2f messages, %.0f bytes per node and second", nodes, w.Instances, c, m, b)
		messages, bytes = messages+m, bytes+b
	}
	return messages, bytes
}

// sizes returns the swarm sizes across which a node's traffic must stay flat.
func sizes() []int {
	if long {
		return []int{100, cheap(1000), cheap(10_000)}
	}
	return []int{100, cheap(1000)}
}

// checkFlat checks that a node in a larger swarm sends at most 1.5 times the messages and bytes.
func checkFlat(t *testing.T, what string, of func(nodes int) load) {
	var m1, b1 float64
	for _, nodes := range sizes() {
		m, b := perNode(t, nodes, of(nodes))
		if m1 == 0 {
			m1, b1 = m, b
		}
		t.Logf("%s: at %d nodes messages × %.2f, bytes × %.2f", what, nodes, m/m1, b/b1)
		if m/m1 > 1.5 || b/b1 > 1.5 {
			t.Errorf("%s grows with the swarm: at %d nodes messages × %.2f, bytes × %.2f; want at most 1.5", what, nodes, m/m1, b/b1)
		}
	}
}

func TestBackgroundIsFlat(t *testing.T) {
	testtier.NeedSlow(t)
	checkFlat(t, "background traffic without instances", func(int) load { return load{span: 2 * time.Minute} })
	if long { // the ranking of as many instances takes a while
		checkFlat(t, "background traffic with one replica per node", func(nodes int) load {
			return load{Instances: nodes, Replicas: 1, span: time.Minute}
		})
	}
}

// A node's traffic depends on the rate of changes in the swarm, not on the number of nodes.
func TestWorkIsFlat(t *testing.T) {
	testtier.NeedSlow(t)
	checkFlat(t, "work", func(int) load {
		return load{Instances: 50, Replicas: 1, every: 2 * time.Second, span: 30 * time.Second}
	})
}

// A large swarm loses its busiest node. Then another node is cut off for a while, and takes over
// what it may. Each time, every replica ends up running once. FORMATION_LONG=1 uses a thousand
// nodes.
func TestALargeSwarmHeals(t *testing.T) {
	testtier.NeedSlow(t)
	nodes := 100
	if long {
		nodes = cheap(1000)
	}
	s := New(Config{Seed: 14, Nodes: nodes, Net: lossy})
	s.Boot(Workload{Instances: 100, Replicas: 1})
	s.Run(5 * time.Second)
	served := func(what string) {
		took, ok := s.RunUntil(2*time.Minute, time.Second, func() bool { return len(s.Unserved()) == 0 && s.Converged() })
		t.Logf("seed=14: %s: served and converged after %v", what, took)
		if !ok {
			t.Errorf("seed=14: %s: after %v: converged %v, unserved %v", what, took, s.Converged(), s.Unserved())
		}
	}
	most := mostLoaded(s, 2)
	s.Crash(most[0], true)
	s.Run(5 * time.Second)
	served("a death")
	var rest []int
	for i := range s.nodes {
		if !slices.Contains(most[1:], i) {
			rest = append(rest, i)
		}
	}
	s.Partition(rest, most[1:])
	s.Run(40 * time.Second)
	s.Heal()
	served("a split")
	s.CheckEqualViews()
	all, _ := s.Takeovers()
	for _, b := range s.Bad {
		t.Errorf("seed=14: %s", b)
	}
	t.Logf("seed=14 nodes=%d: %d takeovers, %d events, %d forks", s.Nodes(), all, s.Events(), s.Forks())
	if all == 0 {
		t.Error("seed=14: nothing was taken over")
	}
}

// BenchmarkSwarm measures one virtual second of a swarm: one instance of two replicas per ten
// nodes, the regions of a real fleet, 2 % loss, and a restart every other second. The largest size
// needs FORMATION_LONG=1.
func BenchmarkSwarm(b *testing.B) {
	for _, nodes := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprint(nodes), func(b *testing.B) {
			if nodes > 1000 && !long {
				b.Skip("takes minutes and gigabytes: FORMATION_LONG=1")
			}
			s := New(Config{Seed: 13, Nodes: nodes, Net: NetConfig{Regions: true, Loss: 0.02}})
			s.Boot(Workload{Instances: nodes / 10, Replicas: 2})
			s.Changes(2 * time.Second)
			s.Run(5 * time.Second)
			before, events, said := s.Traffic(), s.Events(), s.Statements()
			n := 0
			for b.Loop() {
				s.Run(time.Second)
				n++
			}
			per := float64(nodes) * float64(n)
			after := s.Traffic()
			for c := range Classes {
				b.ReportMetric(float64(after[c].Messages-before[c].Messages)/per, strings.ReplaceAll(c.String(), " ", "-")+"/node/s")
			}
			b.ReportMetric(float64(s.Events()-events)/float64(n), "events/s")
			b.ReportMetric(float64(s.Statements()-said)/float64(n), "statements/s")
			if len(s.Bad) > 0 {
				b.Errorf("%v", s.Bad)
			}
		})
	}
}
