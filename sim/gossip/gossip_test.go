package gossip_test

import (
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	pubsub "github.com/libp2p/go-libp2p-pubsub"
	"pgregory.net/rapid"

	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/sim/gossip"
	"github.com/formthefog/formation/sim/regions"
)

// The model has the parameters that formd gives the library: its defaults, except for flood publish
// and the scores.
func TestParamsAreTheLibrarys(t *testing.T) {
	lib, ours := pubsub.DefaultGossipSubParams(), gossip.Production()
	for _, c := range []struct {
		name      string
		got, want any
	}{
		{"D", ours.D, lib.D}, {"Dlo", ours.Dlo, lib.Dlo}, {"Dhi", ours.Dhi, lib.Dhi}, {"Dscore", ours.Dscore, lib.Dscore},
		{"Dout", ours.Dout, lib.Dout}, {"Dlazy", ours.Dlazy, lib.Dlazy}, {"factor", ours.Factor, lib.GossipFactor},
		{"history", ours.History, lib.HistoryLength}, {"history told", ours.Gossip, lib.HistoryGossip},
		{"heartbeat", ours.Heartbeat, lib.HeartbeatInterval}, {"first", ours.First, lib.HeartbeatInitialDelay},
		{"back-off", ours.Backoff, lib.PruneBackoff}, {"retransmission", ours.Retransmit, lib.GossipRetransmission},
		{"IDONTWANT", ours.IDontWant, lib.IDontWantMessageThreshold},
		{"opportunistic ticks", uint64(ours.Opportunistic.Ticks), lib.OpportunisticGraftTicks},
		{"opportunistic grafts", ours.Opportunistic.Grafts, lib.OpportunisticGraftPeers},
		{"opportunistic threshold", ours.Opportunistic.Threshold, p2p.NearEnough},
	} {
		if c.got != c.want {
			t.Errorf("%s: the model has %v, production %v", c.name, c.got, c.want)
		}
	}
	for ms := range time.Duration(300) {
		if a, b := gossip.Nearness(ms*time.Millisecond), p2p.Nearness(2*ms*time.Millisecond); a != b {
			t.Errorf("at %d ms one way the model scores %v, production %v", ms, a, b)
		}
	}
}

// wan returns a swarm of n nodes across the regions. Each has dialled up to 16 older nodes, as in
// p2p.
func wan(n int, seed uint64) gossip.Trial {
	rng := rand.New(rand.NewPCG(seed, 1))
	at := make([]int, n)
	for i := range at {
		at[i] = regions.Pick(rng.Float64())
	}
	t := gossip.Trial{
		Params: gossip.Production(), Nodes: n, Jitter: regions.Jitter, Seed: seed,
		Delay:  func(a, b int32) time.Duration { return regions.RoundTrip(at[a], at[b]) / 2 },
		Settle: 10 * time.Minute, Rest: 10 * time.Second,
	}
	t.Score = func(a, b int32) float64 { return gossip.Nearness(t.Delay(a, b)) }
	for i := range int32(n) {
		var mine []int32
		for len(mine) < min(16, int(i)) {
			if o := rng.Int32N(i); !slices.Contains(mine, o) {
				mine = append(mine, o)
				t.Edges = append(t.Edges, [2]int32{i, o})
			}
		}
	}
	return t
}

// withMessages makes random nodes publish count messages of 500 bytes, at the given interval.
func withMessages(t gossip.Trial, count int, every time.Duration) gossip.Trial {
	rng := rand.New(rand.NewPCG(t.Seed, 2))
	for i := range count {
		t.Publish = append(t.Publish, gossip.Publication{At: time.Duration(i) * every, Node: rng.Int32N(int32(t.Nodes)), Size: 500})
	}
	return t
}

// Across 19 regions, a statement reaches all nodes within 250 ms, with at most eight sends per
// node. With 2 % loss it still reaches all. FORMATION_LONG=1 uses a thousand nodes.
func TestAStatementIsEverywhereSoon(t *testing.T) {
	n, count := 200, 100
	if os.Getenv("FORMATION_LONG") != "" {
		n, count = 1000, 500
	}
	for _, loss := range []float64{0, 0.02} {
		swarm := withMessages(wan(n, 7), count, 2*time.Second)
		swarm.Loss = loss
		r := swarm.Run()
		f := r.Spread()
		t.Logf("seed=7 nodes=%d loss=%v: one node p50 %v p99 %v, all nodes p50 %v p99 %v; per node and statement %.2f payload, %.2f IHAVE, %.4f IWANT; mesh of %.1f",
			n, loss, f.One50, f.One99, f.All50, f.All99, r.PerNode(gossip.Payload), r.PerNode(gossip.IHave), r.PerNode(gossip.IWant), r.Degree)
		if f.Missing > 0 {
			t.Errorf("loss %v: %d of %d deliveries missing", loss, f.Missing, n*count)
		}
		if f.All99 > 250*time.Millisecond || r.PerNode(gossip.Payload) > 8 {
			t.Errorf("loss %v: reaching all nodes took %v (p99) and %.2f sends per node; want at most 250 ms and 8", loss, f.All99, r.PerNode(gossip.Payload))
		}
	}
}

// A gossip mesh that is chosen without scores is slower.
func TestNearnessMakesTheDifference(t *testing.T) {
	with := withMessages(wan(200, 7), 100, 2*time.Second)
	without := with
	without.Score, without.Opportunistic.Threshold = nil, 0
	a, b := with.Run().Spread(), without.Run().Spread()
	t.Logf("all nodes p99 %v with, %v without; one node p50 %v and %v", a.All99, b.All99, a.One50, b.One50)
	if a.All99 > b.All99*9/10 || a.One50 > b.One50*9/10 {
		t.Error("scoring by nearness made delivery less than 10 percent faster")
	}
}

// The cost of a message grows neither with the swarm nor with the message rate: one IHAVE per
// heartbeat covers all messages.
func TestSendsAreFlat(t *testing.T) {
	few, many := withMessages(wan(100, 3), 50, 2*time.Second).Run(), withMessages(wan(800, 3), 50, 2*time.Second).Run()
	if a, b := few.PerNode(gossip.Payload), many.PerNode(gossip.Payload); b > 1.5*a {
		t.Errorf("sends per node and message grow with the swarm: %.2f at 100 nodes, %.2f at 800", a, b)
	}
	busy := withMessages(wan(100, 3), 500, 100*time.Millisecond).Run()
	if a, b := few.PerNode(gossip.IHave), busy.PerNode(gossip.IHave); b > a/5 {
		t.Errorf("IHAVEs per node and message: %.2f at a low message rate, %.2f at twenty times that rate; want at most a fifth", a, b)
	}
}

// Peers request what their gossip mesh did not deliver. Two cliques are connected, but no gossip mesh spans them.
func TestIWantBringsWhatTheGossipMeshDoesNot(t *testing.T) {
	const half = 13 // over Dhi: a clique's gossip mesh is full
	swarm := gossip.Trial{
		Params: gossip.Production(), Nodes: 2 * half, Seed: 1, Settle: 5 * time.Minute, Rest: 10 * time.Second,
		Delay: func(a, b int32) time.Duration { return time.Millisecond },
		// Peers on the other side score too low to be grafted.
		Score: func(a, b int32) float64 {
			if a/half != b/half {
				return -1
			}
			return 1
		},
	}
	for i := range int32(2 * half) {
		for o := range i {
			if i/half == o/half || i == o+half {
				swarm.Edges = append(swarm.Edges, [2]int32{i, o})
			}
		}
	}
	// Flood publish would reach the other side at once.
	swarm.FloodPublish = false
	swarm.Publish = []gossip.Publication{{Node: 3, Size: 300}}
	r := swarm.Run()
	f := r.Spread()
	if f.Missing > 0 || r.Sends[gossip.IWant] == 0 {
		t.Errorf("%d nodes missed the message and %d IWANTs were sent; want none missed and some IWANTs", f.Missing, r.Sends[gossip.IWant])
	}
	if f.All99 < 50*time.Millisecond || f.All99 > 2*time.Second {
		t.Errorf("delivery took %v, want about one heartbeat", f.All99)
	}
}

// A node that has a large message sends IDONTWANT, and is spared copies.
func TestIDontWantSparesCopies(t *testing.T) {
	swarm := withMessages(wan(100, 5), 50, 2*time.Second)
	for i := range swarm.Publish {
		swarm.Publish[i].Size = 20_000
	}
	with := swarm.Run()
	swarm.IDontWant = 0
	without := swarm.Run()
	if a, b := with.PerNode(gossip.Payload), without.PerNode(gossip.Payload); a >= b || with.Sends[gossip.IDontWant] == 0 || without.Sends[gossip.IDontWant] > 0 {
		t.Errorf("%.2f copies with IDONTWANT, %.2f without", a, b)
	}
	if a, b := with.Spread(), without.Spread(); a.All99 > b.All99*11/10 {
		t.Errorf("reaching all nodes took %v with IDONTWANT, %v without", a.All99, b.All99)
	}
}

// For any graph and loss, gossip meshes contain only connected peers and not too many, and two runs are
// equal. A message reaches all nodes, unless some node has so many peers that it prunes them. (A
// pruned peer without other peers then depends on random IHAVEs, as in the library.)
func TestGossipMeshesHold(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		swarm := gossip.Trial{
			Params: gossip.Production(), Nodes: rapid.IntRange(2, 40).Draw(t, "nodes"), Seed: rapid.Uint64().Draw(t, "seed"),
			Loss: rapid.Float64Range(0, 0.2).Draw(t, "loss"), Settle: time.Minute, Rest: time.Minute,
			Delay:  func(a, b int32) time.Duration { return time.Duration(1+(a^b)%50) * time.Millisecond },
			Jitter: 0.5,
		}
		if rapid.Bool().Draw(t, "scores") {
			swarm.Score = func(a, b int32) float64 { return gossip.Nearness(swarm.Delay(a, b)) }
		}
		linked, degree := map[[2]int32]bool{}, make([]int, swarm.Nodes)
		for i := int32(1); i < int32(swarm.Nodes); i++ {
			for range rapid.IntRange(1, 8).Draw(t, "dials") {
				o := rapid.Int32Range(0, i-1).Draw(t, "to")
				if !linked[[2]int32{i, o}] {
					linked[[2]int32{i, o}] = true
					degree[i], degree[o] = degree[i]+1, degree[o]+1
					swarm.Edges = append(swarm.Edges, [2]int32{i, o})
				}
			}
		}
		for k := range 5 {
			swarm.Publish = append(swarm.Publish, gossip.Publication{
				At: time.Duration(k) * 300 * time.Millisecond, Node: rapid.Int32Range(0, int32(swarm.Nodes)-1).Draw(t, "who"), Size: 100,
			})
		}
		r := swarm.Run()
		if f := r.Spread(); f.Missing > 0 && slices.Max(degree) <= swarm.Dhi {
			t.Fatalf("%d deliveries missing", f.Missing)
		}
		for i := range int32(swarm.Nodes) {
			for _, p := range r.GossipMeshes[i] {
				if !linked[[2]int32{i, p}] && !linked[[2]int32{p, i}] {
					t.Fatalf("node %d has node %d in its gossip mesh without a connection", i, p)
				}
			}
			if len(r.GossipMeshes[i]) > swarm.Dhi+8 { // more outbound peers may graft within a heartbeat
				t.Fatalf("%d has in its gossip mesh %d", i, len(r.GossipMeshes[i]))
			}
		}
		if again := swarm.Run(); again.Sends != r.Sends {
			t.Fatalf("two runs differ: %v and %v", r.Sends, again.Sends)
		}
	})
}
