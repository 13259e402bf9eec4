package plan

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The node that changes a replica reports the change once, with its reason.
func TestDecisionsHaveReasons(t *testing.T) {
	shipped := func(replicas int) func(*cluster) {
		return func(c *cluster) {
			c.ship("web", replicas, "p1")
			c.run(10 * time.Second)
		}
	}
	for _, tc := range []struct {
		name          string
		nodes         int
		before, event func(c *cluster)
		want          []string // decisions after event; H is the first holder of web/0, O another node
	}{
		{"a new instance starts", 1, func(*cluster) {}, shipped(1), []string{"H started web/0"}},
		{"nothing happens", 2, shipped(2), func(c *cluster) { c.run(time.Minute) }, nil},
		{"a node dies and returns with the data", 2, shipped(1), func(c *cluster) {
			victim := c.holder("web", 0)
			c.kill(victim, true)
			c.run(time.Minute)
			c.start(victim)
			c.run(time.Minute)
		}, []string{
			"O took over web/0: H had not answered for 10 s",
			"H took web/0 back from O: this node has the replica's data",
			"O gave web/0 back to H: that node has the replica's data",
		}},
		{"a node dies, returns, and is surplus", 3, shipped(2), func(c *cluster) {
			victim := c.holder("web", 0)
			c.kill(victim, true)
			c.run(time.Minute)
			c.start(victim)
			c.run(time.Minute)
		}, []string{
			"O took over web/0: H had not answered for 10 s",
			"H stopped a surplus replica web/0, which O runs",
		}},
		{"the holder drains", 2, shipped(1), func(c *cluster) {
			c.node(c.holder("web", 0)).reg.Draining = true
			c.run(time.Minute)
		}, []string{
			"O took over web/0 from H: that node is draining",
			"H handed web/0 over to O",
		}},
		{"the owner stops, starts, changes and deletes the instance", 1, shipped(1), func(c *cluster) {
			c.change("web", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			c.run(10 * time.Second)
			c.change("web", "starts", func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning })
			c.run(10 * time.Second)
			c.change("web", "restarts", func(s *appspec.Spec) { s.Restart++ })
			c.run(10 * time.Second)
			c.remove("web")
			c.run(10 * time.Second)
		}, []string{
			"H stopped web/0: its owner stopped it",
			"H started web/0 again",
			"H restarted web/0: its owner changed it",
			"H gave up web/0: the instance was deleted",
		}},
		{"delegates change the instance", 1, shipped(1), func(c *cluster) {
			c.change("web", "restarts", func(s *appspec.Spec) { s.Restart++; s.ChangedBy = stmt.Key{77} })
			c.run(10 * time.Second)
			c.change("web", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped; s.ChangedBy = stmt.Key{78} })
			c.run(10 * time.Second)
		}, []string{
			"H restarted web/0: its owner's device ci changed it",
			"H stopped web/0: the delegate " + stmt.Key{78}.Short() + " stopped it",
		}},
		{"the owner is removed from the network", 1, shipped(1), func(c *cluster) {
			c.ownerOut = true
			c.remove("web")
			c.run(10 * time.Second)
		}, []string{"H gave up web/0: its owner was taken out of the network"}},
		{"the owner wants fewer replicas", 1, shipped(1), func(c *cluster) {
			c.change("web", "scales to 0", func(s *appspec.Spec) { s.Replicas = 0 })
			c.run(10 * time.Second)
		}, []string{"H gave up web/0: scaled down"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := newCluster(tc.nodes)
			tc.before(c)
			c.did = nil
			holder := c.holder("web", 0)
			tc.event(c)
			if holder == 0 {
				holder = c.holder("web", 0)
			}
			var got []string
			for _, line := range c.did {
				words := strings.Fields(line)
				for i, w := range words {
					if name := strings.TrimSuffix(w, ":"); name == c.name(c.node(holder).key) {
						words[i] = "H" + w[len(name):]
					} else if len(name) == 2 && name[0] == 'n' {
						words[i] = "O" + w[len(name):]
					}
				}
				got = append(got, strings.Join(words, " "))
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("got\n  %s\nwant\n  %s", strings.Join(got, "\n  "), strings.Join(tc.want, "\n  "))
			}
		})
	}
}

// Both sides of a partition report it: the side that stops and the side that takes over.
func TestDecisionsOfAMinority(t *testing.T) {
	c := newCluster(3)
	c.ship("web", 1, "p1")
	c.change("web", "must not run twice", func(s *appspec.Spec) {
		s.Partition = appspec.PartitionStopMinority
		for _, n := range c.nodes {
			s.Voters = append(s.Voters, n.key)
		}
	})
	c.run(10 * time.Second)
	c.did = nil
	alone := c.holder("web", 0)
	c.node(alone).side = 1
	c.run(time.Minute)
	if len(c.did) != 2 || !strings.HasSuffix(c.did[0], "stopped web/0: sees 1 of 3 voters") || !strings.Contains(c.did[1], "took over web/0: ") {
		t.Errorf("got %q", c.did)
	}
}
