package explain_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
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
		c.Run(5 * time.Second)
		for _, n := range c.Nodes {
			n.Reg.Holds = slices.Sorted(maps.Keys(n.Packs))
		}
		witness, victim := c.Node(1), c.Node(2)
		w := c.World(witness)
		forecast := explain.ForecastDeath(w, victim.Key)
		if untouched := c.World(witness); !reflect.DeepEqual(w.Claims, untouched.Claims) || len(w.Dead) > 0 {
			t.Fatalf("seed %d: the forecast has changed its World", seed)
		}
		if len(forecast.Replicas) != len(victim.Claims) {
			t.Errorf("seed %d: the forecast has %d replicas, and the node has %d", seed, len(forecast.Replicas), len(victim.Claims))
		}
		c.Kill(2, true)
		c.Run(45 * time.Second)
		for _, r := range forecast.Replicas {
			var holder stmt.Key
			for _, n := range c.Nodes {
				if _, has := n.Claims[plan.Slot{Instance: r.Instance, Slot: r.Slot}]; has && n.Up {
					holder = n.Key
				}
			}
			if holder != r.To || (r.Verdict == explain.Restarts) == holder.IsZero() {
				t.Errorf("seed %d: %s/%d is on %s, but the forecast was %+v", seed, r.Instance, r.Slot, c.Name(holder), r)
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

func drawCrowdedCluster(t *rapid.T) *plantest.Cluster {
	c := plantest.NewCluster(rapid.IntRange(3, 5).Draw(t, "nodes"))
	c.Hysteresis, c.Tick = -1, time.Second
	for _, n := range c.Nodes {
		n.Reg.Total.Memory, n.Reg.Labels[nodelabel.Volumes] = uint64(rapid.IntRange(2, 5).Draw(t, "memory"))<<30, nodelabel.VolumesKept
	}
	for i := range rapid.IntRange(5, 10).Draw(t, "apps") {
		id := fmt.Sprint("app", i)
		c.Ship(id, rapid.IntRange(1, 2).Draw(t, "replicas"), "A")
		c.Change(id, "configures", func(s *appspec.Spec) {
			s.MemoryBytes = uint64(rapid.IntRange(1, 3).Draw(t, "size")) << 29
			switch rapid.IntRange(0, 7).Draw(t, "kind") {
			case 3:
				s.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}
			case 4:
				s.Operators = []stmt.Key{{2}, {3}}
			case 5:
				s.Partition, s.Voters = appspec.PartitionStopMinority, []stmt.Key{{1}, {2}, {3}}
			case 6:
				s.Partition, s.Voters = appspec.PartitionStopMinority, []stmt.Key{{1}, {2}}
			}
		})
	}
	c.Run(20 * time.Second)
	c.Change("app0", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	return c
}

func TestForecastOfSecrets(t *testing.T) {
	for _, test := range []struct {
		name            string
		nodes, replicas int
		otherIsDead     bool
		secret          string
		want            string
	}{
		{"a spare has them", 3, 1, false, "TOKEN", "restarts  false"},
		{"another replica has them", 3, 2, false, "TOKEN", "restarts  false"},
		{"the other replica has just died", 4, 2, true, "TOKEN", "waits no-secrets true"},
		{"guests need no settings of backups", 4, 2, true, appspec.BackupsSecret, "restarts  false"},
		{"the only node", 1, 1, false, "TOKEN", "waits no-node true"},
	} {
		c := plantest.NewCluster(test.nodes)
		c.Ship("web", test.replicas, "A")
		c.Run(20 * time.Second)
		w := c.World(c.Node(1))
		claims := w.Claims["web"]
		w.Secrets = func(string) []crdt.Secret { return []crdt.Secret{{Name: test.secret, To: []stmt.Key{claims[0].Node}}} }
		if test.otherIsDead {
			w.Dead = map[stmt.Key]time.Duration{claims[1].Node: time.Second}
		}
		r := explain.ForecastDeath(w, claims[0].Node).Replicas[0]
		if got := fmt.Sprintf("%s %s %v", r.Verdict, r.Obstacle, r.LacksSecrets); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

func TestForecastOfCopies(t *testing.T) {
	const (
		oneLeft  = "1 in step, new copy on n0, at once false, writes wait false; 2 of 3 voters, majority true"
		noneLeft = "0 in step, new copy on n0, at once false, writes wait false"
	)
	for _, test := range []struct {
		name     string
		nodes    int
		standbys []int
		prepare  func(*plantest.CopySwarm)
		victim   int
		want     string
	}{
		{"the holder of three", 3, []int{2, 3}, nil, 1, "restarts on n2, with data, loses nothing; " + oneLeft},
		{"the holder of three, with a spare", 4, []int{2, 3}, nil, 1,
			"restarts on n2, with data, loses nothing; 1 in step, new copy on n4, at once false, writes wait false; 2 of 3 voters, majority true"},
		{"the holder of five", 5, []int{2, 3, 4, 5}, func(c *plantest.CopySwarm) { c.Spec.Copies = 5 }, 1,
			"restarts on n2, with data, loses nothing; 3 in step, automatic, new copy on n0, at once false, writes wait false; 4 of 5 voters, majority true"},
		{"the holder of two", 2, []int{2}, nil, 1, "needs-owner on n2, with data, loses nothing; " + noneLeft},
		{"the only copy", 1, nil, nil, 1, "waits only-copy, loses everything"},
		{"an asynchronous holder", 3, []int{2, 3}, func(c *plantest.CopySwarm) { c.Spec.Replicate = appspec.ReplicateAsync }, 1, "restarts on n2, with data, loses last-seconds; " + oneLeft},
		{"a small standby", 3, []int{2, 3}, func(c *plantest.CopySwarm) { c.Node(2).Total.Memory = 1 << 20 }, 1, "restarts on n3, with data, loses nothing; " + oneLeft},
		{"no standby with room", 2, []int{2}, func(c *plantest.CopySwarm) { c.Node(2).Total.Memory = 1 << 20 }, 1, "waits no-node, loses nothing"},
		{"the holder after a standby", 3, []int{2, 3}, func(c *plantest.CopySwarm) { c.Kill(3) }, 1, "needs-owner on n2, with data, loses since, must accept loss; " + noneLeft},
		{"a standby with a spare", 4, []int{2, 3}, nil, 2, "1 in step, new copy on n4, at once false, writes wait false; 2 of 3 voters, majority true"},
		{"a standby without a spare", 3, []int{2, 3}, nil, 2, "1 in step, new copy on n0, at once false, writes wait false; 2 of 3 voters, majority true"},
		{"the only standby of a dead holder", 2, []int{2}, func(c *plantest.CopySwarm) { c.Kill(1) }, 2,
			"0 in step, no holder, the last true, new copy on n0, at once false, writes wait false"},
		{"a standby of a dead holder", 3, []int{2, 3}, func(c *plantest.CopySwarm) { c.Kill(1) }, 2,
			"1 in step, no holder, the last false, new copy on n0, at once false, writes wait false; 1 of 3 voters, majority false"},
		{"the last strict standby", 4, []int{2, 3}, func(c *plantest.CopySwarm) { c.Spec.Replicate = appspec.ReplicateStrict; c.Kill(3) }, 2,
			"0 in step, new copy on n4, at once true, writes wait true; 1 of 3 voters, majority false"},
	} {
		c := plantest.NewCopySwarm(t, test.nodes)
		c.Start(test.standbys...)
		if test.prepare != nil {
			test.prepare(c)
		}
		if got := describeForecast(explain.ForecastDeath(c.World(), c.Key(test.victim))); got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", test.name, got, test.want)
		}
	}
}

func describeForecast(f explain.Forecast) (text string) {
	for _, r := range f.Replicas {
		text += string(r.Verdict) + wording.WithSeparator(" ", string(r.Obstacle))
		if r.WithData {
			text += " on " + plantest.ShowKey(r.To) + ", with data"
		}
		text += ", loses " + string(r.Loss)
		if r.NeedsAcceptLoss {
			text += ", must accept loss"
		}
	}
	for _, c := range f.Copies {
		if text != "" {
			text += "; "
		}
		text += fmt.Sprintf("%d in step", c.InStep)
		if c.Automatic {
			text += ", automatic"
		}
		if c.HolderAbsent {
			text += fmt.Sprint(", no holder, the last ", c.IsLast)
		}
		text += fmt.Sprintf(", new copy on %s, at once %v, writes wait %v", plantest.ShowKey(c.To), c.AtOnce, c.WritesWait)
	}
	for _, v := range f.Voters {
		text += fmt.Sprintf("; %d of %d voters, majority %v", v.Left, v.Voters, v.Majority)
	}
	return text
}
