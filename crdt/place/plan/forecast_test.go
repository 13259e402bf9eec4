package plan

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testtier"
)

// The swarms are so full that displaced replicas compete for room.
func TestForecastMatchesTheDeathOfANode(t *testing.T) {
	seen := map[string]int{}
	seeds := 8
	if testtier.All() {
		seeds = 200
	}
	for seed := range seeds {
		c := rapid.Custom(drawCrowdedCluster).Example(seed)
		c.run(5 * time.Second)
		for _, n := range c.nodes {
			n.reg.Holds = sortedKeys(n.packs)
		}
		witness, victim := c.node(1), c.node(2)
		w := c.world(witness)
		forecast := w.ForecastDeath(victim.key)
		if untouched := c.world(witness); !reflect.DeepEqual(w.Claims, untouched.Claims) || len(w.Dead) > 0 {
			t.Fatalf("seed %d: the forecast has changed its World", seed)
		}
		if len(forecast.Replicas) != len(victim.claims) {
			t.Errorf("seed %d: the forecast has %d replicas, and the node has %d", seed, len(forecast.Replicas), len(victim.claims))
		}
		c.kill(2, true)
		c.run(45 * time.Second)
		for _, r := range forecast.Replicas {
			var holder stmt.Key
			for _, n := range c.nodes {
				if _, has := n.claims[Slot{r.Instance, r.Slot}]; has && n.up {
					holder = n.key
				}
			}
			if holder != r.To || (r.Verdict == Restarts) == holder.IsZero() {
				t.Errorf("seed %d: %s/%d is on %s, but the forecast was %+v", seed, r.Instance, r.Slot, c.name(holder), r)
			}
			seen[string(r.Verdict)+" "+string(r.Obstacle)]++
		}
	}
	t.Logf("compared: %v", seen)
	for _, kind := range []string{"restarts ", "stopped ", "waits only-copy", "waits no-node", "waits no-majority"} {
		if seen[kind] == 0 {
			t.Errorf("no replica was of the kind %q", kind)
		}
	}
}

func drawCrowdedCluster(t *rapid.T) *cluster {
	c := newCluster(rapid.IntRange(3, 5).Draw(t, "nodes"))
	c.hysteresis, c.tick = -1, time.Second
	for _, n := range c.nodes {
		n.reg.Total.Memory, n.reg.Labels[VolumesLabel] = uint64(rapid.IntRange(2, 5).Draw(t, "memory"))<<30, VolumesKept
	}
	for i := range rapid.IntRange(5, 10).Draw(t, "apps") {
		id := fmt.Sprint("app", i)
		c.ship(id, rapid.IntRange(1, 2).Draw(t, "replicas"), "A")
		c.change(id, "configures", func(s *crdt.Spec) {
			s.MemoryBytes = uint64(rapid.IntRange(1, 3).Draw(t, "size")) << 29
			switch rapid.IntRange(0, 7).Draw(t, "kind") {
			case 3:
				s.Labels = map[string]string{VolumesLabel: VolumesKept}
			case 4:
				s.Operators = []stmt.Key{{2}, {3}}
			case 5:
				s.Partition, s.Voters = crdt.PartitionStopMinority, []stmt.Key{{1}, {2}, {3}}
			case 6:
				s.Partition, s.Voters = crdt.PartitionStopMinority, []stmt.Key{{1}, {2}}
			}
		})
	}
	c.run(20 * time.Second)
	c.change("app0", "stops", func(s *crdt.Spec) { s.Phase = crdt.PhaseStopped })
	return c
}

func TestForecastOfCopies(t *testing.T) {
	for _, test := range []struct {
		name     string
		nodes    int
		standbys []int
		prepare  func(*copySwarm)
		victim   int
		want     string
	}{
		{"the holder of three", 3, []int{2, 3}, nil, 1, "restarts on n2, with data, loses nothing"},
		{"the holder of two", 2, []int{2}, nil, 1, "needs-owner on n2, with data, loses nothing"},
		{"the only copy", 1, nil, nil, 1, "waits only-copy, loses everything"},
		{"an asynchronous holder", 3, []int{2, 3}, func(c *copySwarm) { c.spec.Replicate = crdt.ReplicateAsync }, 1, "restarts on n2, with data, loses last-seconds"},
		{"a small standby", 3, []int{2, 3}, func(c *copySwarm) { c.node(2).Total.Memory = 1 << 20 }, 1, "restarts on n3, with data, loses nothing"},
		{"no standby with room", 2, []int{2}, func(c *copySwarm) { c.node(2).Total.Memory = 1 << 20 }, 1, "waits no-node, loses nothing"},
		{"the holder after a standby", 3, []int{2, 3}, func(c *copySwarm) { c.kill(3) }, 1, "needs-owner on n2, with data, loses since, must accept loss"},
		{"a standby with a spare", 4, []int{2, 3}, nil, 2, "1 in step, new copy on n4, at once false, writes wait false; 2 of 3 voters, majority true"},
		{"a standby without a spare", 3, []int{2, 3}, nil, 2, "1 in step, new copy on n0, at once false, writes wait false; 2 of 3 voters, majority true"},
		{"the last strict standby", 4, []int{2, 3}, func(c *copySwarm) { c.spec.Replicate = crdt.ReplicateStrict; c.kill(3) }, 2,
			"0 in step, new copy on n4, at once true, writes wait true; 1 of 3 voters, majority false"},
	} {
		c := newCopySwarm(t, test.nodes)
		c.start(test.standbys...)
		if test.prepare != nil {
			test.prepare(c)
		}
		if got := describeForecast(c.world().ForecastDeath(c.key(test.victim))); got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", test.name, got, test.want)
		}
	}
}

func describeForecast(f Forecast) (text string) {
	for _, r := range f.Replicas {
		text += string(r.Verdict) + withSeparator(" ", string(r.Obstacle))
		if r.WithData {
			text += " on " + showKey(r.To) + ", with data"
		}
		if text += ", loses " + string(r.Loss); r.NeedsAcceptLoss {
			text += ", must accept loss"
		}
	}
	for _, c := range f.Copies {
		text += fmt.Sprintf("%d in step, new copy on %s, at once %v, writes wait %v", c.InStep, showKey(c.To), c.AtOnce, c.WritesWait)
	}
	for _, v := range f.Voters {
		text += fmt.Sprintf("; %d of %d voters, majority %v", v.Left, v.Voters, v.Majority)
	}
	return text
}
