package des

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim/regions"
)

// lossy is a network as bad as a real one on a bad day.
var lossy = NetConfig{Loss: 0.02, Duplicate: 0.01, Damage: 0.01}

// runTwice runs a scenario twice, and checks that the runs are equal and break no invariant. It
// returns the second.
func runTwice(t *testing.T, cfg Config, run func(*Sim)) *Sim {
	t.Helper()
	return runTimes(t, 2, cfg, run)
}

// longRuns is how often a long scenario runs. For every change, the short ones show that runs repeat themselves.
func longRuns() int {
	if testtier.All() {
		return 2
	}
	return 1
}

func runTimes(t *testing.T, runs int, cfg Config, run func(*Sim)) *Sim {
	t.Helper()
	var last *Sim
	var hash string
	for i := range runs {
		s := New(cfg)
		run(s)
		for _, b := range s.Bad {
			t.Errorf("seed %d: %s", cfg.Seed, b)
		}
		if i > 0 && s.Hash() != hash {
			t.Errorf("seed %d: two runs differ: %s and %s", cfg.Seed, hash, s.Hash())
		}
		last, hash = s, s.Hash()
	}
	t.Logf("seed=%d nodes=%d events=%d virtual=%v forks=%d hash=%s", cfg.Seed, last.Nodes(), last.Events(), last.Now(), last.Forks(), hash)
	return last
}

// Events come out in order, whenever they are pushed and for whatever time.
func TestEventsComeInOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var q eventQueue
		var want []event
		var now time.Duration
		for i := range rapid.IntRange(1, 300).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "push") {
				far := rapid.SampledFrom([]time.Duration{0, 3, 50 * time.Microsecond, time.Millisecond, time.Second, time.Hour}).Draw(t, "about")
				e := event{at: now + time.Duration(rapid.Int64Range(0, int64(far)).Draw(t, "after")), seq: uint64(i)}
				q.push(e)
				want = append(want, e)
				slices.SortStableFunc(want, func(a, b event) int { return cmp.Compare(a.at, b.at) })
			}
			at, some := q.nextTime()
			if some != (len(want) > 0) || some && at != want[0].at {
				t.Fatalf("nextTime = %v, %v, which does not match the %d queued events", at, some, len(want))
			}
			if some && rapid.Bool().Draw(t, "pop") {
				got := q.pop()
				now = got.at
				if got.at != want[0].at || got.seq != want[0].seq {
					t.Fatalf("got %v/%d, want %v/%d", got.at, got.seq, want[0].at, want[0].seq)
				}
				want = want[1:]
			}
		}
		for _, w := range want {
			if got := q.pop(); got.at != w.at || got.seq != w.seq {
				t.Fatalf("got %v/%d, want %v/%d", got.at, got.seq, w.at, w.seq)
			}
		}
		if at, some := q.nextTime(); some {
			t.Fatalf("the queue still has an event at %v", at)
		}
	})
}

func TestLinkCounter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var got linkCounter
		want := map[int32]uint32{}
		for _, i := range rapid.SliceOfN(rapid.Int32Range(0, 40), 1, 300).Draw(t, "of") {
			if want[i]++; got.increment(i) != want[i] {
				t.Fatalf("increment(%d) did not return %d", i, want[i])
			}
		}
	})
}

// Adding a node changes neither the other nodes' links nor their random draws.
func TestAddingANodeChangesNoRandomStream(t *testing.T) {
	a, b := New(Config{Seed: 7, Nodes: 20}), New(Config{Seed: 7, Nodes: 21})
	for i := range int32(20) {
		others := slices.DeleteFunc(slices.Clone(b.nodes[i].links), func(o int32) bool { return o == 20 })
		if !slices.Equal(a.nodes[i].links, others) {
			t.Errorf("node %d has the links %v, but %v after a node is added", i, a.nodes[i].links, others)
		}
		if a.nodes[i].key != b.nodes[i].key || a.nodes[i].rng.Uint64() != b.nodes[i].rng.Uint64() {
			t.Errorf("adding a node changed the key or random stream of node %d", i)
		}
		for o := range int32(20) {
			if a.net.drawDelay(i, o) != b.net.drawDelay(i, o) {
				t.Errorf("adding a node changed the delay of the link %d-%d", i, o)
			}
		}
	}
}

// Nodes are placed like the fleet's, and adding one moves no other. A message takes half the round
// trip, plus up to a seventh.
func TestRegions(t *testing.T) {
	cfg := Config{Seed: 5, Nodes: 2000, Net: NetConfig{Regions: true}}
	s := New(cfg)
	cfg.Nodes++
	more := New(cfg)
	in := map[string]int{}
	for i := range s.Nodes() {
		in[s.Region(i)]++
		if s.Region(i) != more.Region(i) {
			t.Fatalf("n%d is in %s, but in %s after a node is added", i, s.Region(i), more.Region(i))
		}
	}
	for r := range regions.Count {
		where := regions.Of(r)
		if want := 2000 * where.Weight / 4453; in[where.Name] < want*3/4-10 || in[where.Name] > want*5/4+10 {
			t.Errorf("%d of 2000 nodes are in %s, want about %d", in[where.Name], where.Name, want)
		}
	}
	for i := range int32(200) {
		least := regions.RoundTrip(s.net.region[i], s.net.region[i+1]) / 2
		if got := s.net.drawDelay(i, i+1); got < least || got > least+least*15/100 {
			t.Errorf("a message from %s to %s takes %v, want %v plus at most 15 percent", s.Region(int(i)), s.Region(int(i+1)), got, least)
		}
	}
}

func TestSeedsDiffer(t *testing.T) {
	hash := func(seed uint64) string {
		s := New(Config{Seed: seed, Nodes: 5})
		s.Boot(Workload{Instances: 4, Replicas: 1})
		s.Run(5 * time.Second)
		return s.Hash()
	}
	if hash(1) == hash(2) {
		t.Error("two seeds give the same events")
	}
}

// moved are the slots that run elsewhere than before.
func moved(before, after map[plan.Slot][]int) (out []plan.Slot) {
	for slot, on := range before {
		if !slices.Equal(on, after[slot]) {
			out = append(out, slot)
		}
	}
	return out
}

func TestADeadNodeMovesOnlyItsReplicas(t *testing.T) {
	for seed := range uint64(3) {
		runTwice(t, Config{Seed: seed, Nodes: 10, Net: lossy}, func(s *Sim) {
			s.Boot(Workload{Instances: 15, Replicas: 2})
			s.Run(20 * time.Second)
			before, victim := s.Placement(), int(seed)
			own := 0
			for _, on := range before {
				if slices.Contains(on, victim) {
					own++
				}
			}
			s.Crash(victim, true)
			took, ok := s.RunUntil(2*time.Minute, time.Second, func() bool { return len(s.Unserved()) == 0 })
			if !ok {
				t.Fatalf("seed %d: slots are still unserved after %v: %v", seed, took, s.Unserved())
			}
			s.Run(time.Minute)
			for _, slot := range moved(before, s.Placement()) {
				if !slices.Contains(before[slot], victim) {
					t.Errorf("seed %d: %v moved from %v to %v, although only n%d died", seed, slot, before[slot], s.Placement()[slot], victim)
				}
			}
			t.Logf("seed %d: %d of %d replicas back after %v, no other moved", seed, own, len(before), took)
		})
	}
}

func TestARestartWithinTheDelayMovesNothing(t *testing.T) {
	for seed := range uint64(3) {
		for _, machine := range []bool{false, true} {
			runTwice(t, Config{Seed: seed, Nodes: 10, Net: lossy}, func(s *Sim) {
				s.Boot(Workload{Instances: 15, Replicas: 2})
				s.Run(20 * time.Second)
				before, victim := s.Placement(), int(seed)
				s.Crash(victim, machine)
				s.Run(plan.DefaultTakeoverDelay - time.Second)
				s.Start(victim)
				s.Run(2 * time.Minute)
				if m := moved(before, s.Placement()); len(m) > 0 {
					t.Errorf("seed %d: %v moved", seed, m)
				}
				all, _ := s.Takeovers()
				if all > 0 || len(s.Unserved()) > 0 || !s.Converged() {
					t.Errorf("seed %d: %d takeovers, %v unserved, converged: %v", seed, all, s.Unserved(), s.Converged())
				}
			})
		}
	}
}

// A switch takes a third of the fleet away for a while.
func TestASwitchRebootStaysWithinTheBudget(t *testing.T) {
	testtier.NeedSlow(t)
	const nodes = 15
	s := runTwice(t, Config{Seed: 3, Nodes: nodes, Net: lossy}, func(s *Sim) {
		s.Boot(Workload{Instances: 20, Replicas: 3})
		s.Run(20 * time.Second)
		var away, rest []int
		for i := range nodes {
			if i%3 == 0 {
				away = append(away, i)
			} else {
				rest = append(rest, i)
			}
		}
		s.Partition(rest, away)
		s.Run(45 * time.Second)
		s.Heal()
		took, ok := s.RunUntil(5*time.Minute, time.Second, func() bool { return len(s.Unserved()) == 0 && s.Converged() })
		if !ok {
			t.Fatalf("after %v: converged %v, %v", took, s.Converged(), s.Unserved())
		}
		s.CheckEqualViews()
		all, _ := s.Takeovers()
		t.Logf("%d takeovers, at most %d per node and minute; every replica ran once after %v", all, s.TakeoverPeak(), took)
	})
	if peak := s.TakeoverPeak(); peak > plan.TakeoverBudget {
		t.Errorf("one node made %d takeovers in a minute, the budget is %d", peak, plan.TakeoverBudget)
	}
}

// Statements are reordered, lost, duplicated and damaged, while nodes crash, sleep and are
// partitioned. In the end all views are equal, every replica runs once, and no acknowledged
// statement is lost.
func TestChaosEndsInEqualViews(t *testing.T) {
	testtier.NeedSlow(t)
	for seed := range uint64(4) {
		s := runTimes(t, longRuns(), Config{Seed: seed, Nodes: 12, Net: NetConfig{Loss: 0.2, Duplicate: 0.1, Damage: 0.05}}, func(s *Sim) {
			s.Boot(Workload{Instances: 8, Replicas: 2})
			rng := rand.New(rand.NewPCG(seed, 42))
			for range 40 {
				chaos(s, rng)
				s.Run(time.Duration(rng.IntN(6000)) * time.Millisecond)
			}
			s.Heal()
			s.Loss(0.02)
			for i := range s.Nodes() {
				s.Start(i)
			}
			took, ok := s.RunUntil(5*time.Minute, time.Second, func() bool { return len(s.Unserved()) == 0 && s.Converged() })
			if !ok {
				t.Errorf("seed %d: %v after healing: converged %v, unserved %v", seed, took, s.Converged(), s.Unserved())
			}
			s.CheckEqualViews()
			s.CheckAcknowledged()
			t.Logf("seed %d: finished %v after healing; %d statements acknowledged; seen %v", seed, took, s.Acknowledged(), s.Seen)
		})
		for _, what := range []string{"crash", "partition", "suspend", "a damaged message was refused", "statements repaired by anti-entropy"} {
			if s.Seen[what] == 0 {
				t.Errorf("seed %d: never: %s", seed, what)
			}
		}
	}
}

// chaos applies one random fault or change to a swarm.
func chaos(s *Sim, rng *rand.Rand) {
	up := s.Reachable()
	if len(up) == 0 {
		return
	}
	i := up[rng.IntN(len(up))]
	mine := s.Instances(0)
	switch rng.IntN(10) {
	case 0, 1:
		s.Crash(i, rng.IntN(2) == 0)
	case 2, 3:
		s.Start(rng.IntN(s.Nodes()))
	case 4:
		var a, b []int
		for n := range s.Nodes() {
			if rng.IntN(2) == 0 {
				a = append(a, n)
			} else {
				b = append(b, n)
			}
		}
		s.Partition(a, b)
	case 5:
		s.Heal()
	case 6:
		s.Suspend(i, time.Duration(rng.IntN(20000))*time.Millisecond)
	case 7:
		s.Ship(0, i, appspec.Spec{Name: fmt.Sprint("new-", len(mine)), Replicas: 1 + rng.IntN(3), Pack: PackName(900 + rng.IntN(9))})
	case 8:
		if len(mine) > 0 {
			s.Set(0, i, mine[rng.IntN(len(mine))].ID, func(spec *appspec.Spec) { spec.Replicas = 1 + rng.IntN(3) })
		}
	case 9:
		if len(mine) > 2 {
			s.Delete(0, i, mine[rng.IntN(len(mine))].ID, nil)
		}
	}
}

// The peers of a dead host time out and find others, and gossip still reaches all running nodes.
// The host becomes a peer again when it returns.
func TestConnectionsFollowTheNodes(t *testing.T) {
	const nodes, victim = 60, 7
	s := runTwice(t, Config{Seed: 21, Nodes: nodes, Net: NetConfig{Regions: true, Loss: 0.02}}, func(s *Sim) {
		s.Boot(Workload{Instances: 10, Replicas: 1})
		s.Run(10 * time.Second)
		peers := s.routers.Peers(victim)
		s.Crash(victim, true)
		s.Run(idleAfter - time.Second)
		for _, p := range peers {
			if !s.routers.Connected(p, victim) {
				t.Errorf("n%d dropped its connection to the crashed n%d before the idle timeout", p, victim)
			}
		}
		s.Run(10 * time.Second)
		for _, p := range peers {
			if s.routers.Connected(p, victim) || s.routers.Degree(p) < wantPeers {
				t.Errorf("n%d has %d peers, still connected to the dead node = %v; want enough peers, all alive", p, s.routers.Degree(p), s.routers.Connected(p, victim))
			}
		}
		s.Start(victim)
		s.Run(5 * time.Second)
		if s.routers.Degree(victim) < wantPeers || len(s.routers.GossipMeshOf(victim)) == 0 {
			t.Errorf("the restarted node has too few peers: %d connected, %d in its gossip mesh", s.routers.Degree(victim), len(s.routers.GossipMeshOf(victim)))
		}
	})
	for i := range int32(nodes) {
		for _, p := range s.routers.GossipMeshOf(i) {
			if !s.routers.Connected(i, p) || !s.routers.Connected(p, i) {
				t.Errorf("n%d has n%d in its gossip mesh without a connection", i, p)
			}
		}
	}
}

// Connections across a split end after the idle timeout, and a heal restores some.
func TestASplitEndsConnections(t *testing.T) {
	testtier.NeedSlow(t)
	over := func(s *Sim) (n int) {
		for i := range int32(40) {
			for _, p := range s.routers.Peers(i) {
				if i < 20 && p >= 20 {
					n++
				}
			}
		}
		return n
	}
	var left, right []int
	for i := range 20 {
		left, right = append(left, i), append(right, i+20)
	}
	runTwice(t, Config{Seed: 22, Nodes: 40, Net: lossy}, func(s *Sim) {
		s.Boot(Workload{Instances: 5, Replicas: 1})
		s.Run(5 * time.Second)
		s.Partition(left, right)
		s.Run(idleAfter - time.Second)
		during := over(s)
		s.Run(2 * time.Second)
		after := over(s)
		s.Run(20 * time.Second)
		few := 0
		for i := range int32(40) {
			if s.routers.Degree(i) < wantPeers {
				few++
			}
		}
		s.Heal()
		s.Run(redial + 5*time.Second)
		if during == 0 || after != 0 || few > 0 || over(s) == 0 {
			t.Errorf("connections across the partition: %d before the idle timeout (want some), %d after it (want 0), %d after healing (want some); %d nodes had too few peers", during, after, over(s), few)
		}
	})
}
