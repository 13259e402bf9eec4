package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

// The node that changes a replica reports the change once, with its reason.
func TestDecisionsHaveReasons(t *testing.T) {
	shipped := func(replicas int) func(*plantest.Cluster) {
		return func(c *plantest.Cluster) {
			c.Ship("web", replicas, "p1")
			c.Run(10 * time.Second)
		}
	}
	for _, tc := range []struct {
		name          string
		nodes         int
		before, event func(c *plantest.Cluster)
		want          []string // decisions after event; H is the first holder of web/0, O another node
	}{
		{"a new instance starts", 1, func(*plantest.Cluster) {}, shipped(1), []string{"H started web/0"}},
		{"nothing happens", 2, shipped(2), func(c *plantest.Cluster) { c.Run(time.Minute) }, nil},
		{"a node dies and returns with the data", 2, shipped(1), func(c *plantest.Cluster) {
			victim := c.Holder("web", 0)
			c.Kill(victim, true)
			c.Run(time.Minute)
			c.Start(victim)
			c.Run(time.Minute)
		}, []string{
			"O took over web/0: H had not answered for 10 s",
			"H took web/0 back from O: this node has the replica's data",
			"O gave web/0 back to H: that node has the replica's data",
		}},
		{"a node dies, returns, and is surplus", 3, shipped(2), func(c *plantest.Cluster) {
			victim := c.Holder("web", 0)
			c.Kill(victim, true)
			c.Run(time.Minute)
			c.Start(victim)
			c.Run(time.Minute)
		}, []string{
			"O took over web/0: H had not answered for 10 s",
			"H stopped a surplus replica web/0, which O runs",
		}},
		{"the holder drains", 2, shipped(1), func(c *plantest.Cluster) {
			c.Node(c.Holder("web", 0)).Reg.Draining = true
			c.Run(time.Minute)
		}, []string{
			"O took over web/0 from H: that node is draining",
			"H handed web/0 over to O",
		}},
		{"the owner stops, starts, changes and deletes the instance", 1, shipped(1), func(c *plantest.Cluster) {
			c.Change("web", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			c.Run(10 * time.Second)
			c.Change("web", "starts", func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning })
			c.Run(10 * time.Second)
			c.Change("web", "restarts", func(s *appspec.Spec) { s.Restart++ })
			c.Run(10 * time.Second)
			c.Remove("web")
			c.Run(10 * time.Second)
		}, []string{
			"H stopped web/0: its owner stopped it",
			"H started web/0 again",
			"H restarted web/0: its owner changed it",
			"H gave up web/0: the instance was deleted",
		}},
		{"delegates change the instance", 1, shipped(1), func(c *plantest.Cluster) {
			c.Change("web", "restarts", func(s *appspec.Spec) { s.Restart++; s.ChangedBy = stmt.Key{77} })
			c.Run(10 * time.Second)
			c.Change("web", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped; s.ChangedBy = stmt.Key{78} })
			c.Run(10 * time.Second)
		}, []string{
			"H restarted web/0: its owner's device ci changed it",
			"H stopped web/0: the delegate " + stmt.Key{78}.Short() + " stopped it",
		}},
		{"the owner is removed from the network", 1, shipped(1), func(c *plantest.Cluster) {
			c.OwnerOut = true
			c.Remove("web")
			c.Run(10 * time.Second)
		}, []string{"H gave up web/0: its owner was taken out of the network"}},
		{"the owner wants fewer replicas", 1, shipped(1), func(c *plantest.Cluster) {
			c.Change("web", "scales to 0", func(s *appspec.Spec) { s.Replicas = 0 })
			c.Run(10 * time.Second)
		}, []string{"H gave up web/0: scaled down"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := plantest.NewCluster(tc.nodes)
			tc.before(c)
			c.Did = nil
			holder := c.Holder("web", 0)
			tc.event(c)
			if holder == 0 {
				holder = c.Holder("web", 0)
			}
			var got []string
			for _, line := range c.Did {
				words := strings.Fields(line)
				for i, w := range words {
					if name := strings.TrimSuffix(w, ":"); name == c.Name(c.Node(holder).Key) {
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
	c := plantest.NewCluster(3)
	c.Ship("web", 1, "p1")
	c.Change("web", "must not run twice", func(s *appspec.Spec) {
		s.Partition = appspec.PartitionStopMinority
		for _, n := range c.Nodes {
			s.Voters = append(s.Voters, n.Key)
		}
	})
	c.Run(10 * time.Second)
	c.Did = nil
	alone := c.Holder("web", 0)
	c.Node(alone).Side = 1
	c.Run(time.Minute)
	if len(c.Did) != 2 || !strings.HasSuffix(c.Did[0], "stopped web/0: sees 1 of 3 voters") || !strings.Contains(c.Did[1], "took over web/0: ") {
		t.Errorf("got %q", c.Did)
	}
}
